// Package layout writes the files of a whole cluster: a folder for each machine, with its configurations, certificates and secrets.
package layout

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/daemon"
)

// Host is a machine with a KV node.
type Host struct {
	Name string `json:"name"`
	// Address is a host name or an IP address, under which clients and all other machines reach it.
	Address string `json:"address"`
	Group   string `json:"group,omitempty"`
}

// Cluster describes all machines. It is kept in the folder, for later calls.
type Cluster struct {
	Format int    `json:"format"`
	Hosts  []Host `json:"hosts"`
	// Managers is how many of the first hosts also run a manager: 1, or 3 with etcd.
	Managers int `json:"managers"`
	// Daemon is the engine's program on the machines, and Bucket the first bucket.
	Daemon string `json:"daemon"`
	Bucket string `json:"bucket"`
	// User is the login of managers and agents on all engines.
	User string `json:"user"`
	// SystemPort is the engines' port for managers and replication, 0 if they have none.
	SystemPort int `json:"system_port,omitempty"`
}

// New returns a cluster without hosts. Its user has the only name to which engines give streams when a bucket is nearly out of memory.
func New(managers int, daemon, bucket string) *Cluster {
	return &Cluster{Format: format, Managers: managers, Daemon: daemon, Bucket: bucket, User: "@ns_server", SystemPort: systemPort}
}

// private is the folder with everything that stays on the operator's machine. No host can have its name.
const (
	private     = "_private"
	description = "cluster.json"
	// format 1 has neither User nor SystemPort. Such a folder keeps its format, so that the release that made it can still use it.
	format = 2
)

// IsHost reports whether a text is a host name or an IP address.
func IsHost(text string) bool {
	return net.ParseIP(text) != nil || regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9.-]{0,252}$`).MatchString(text)
}

// ParseHost parses NAME=ADDRESS[,GROUP]. Names become folders, and both end up in shell commands, so they are restricted.
func ParseHost(text string) (Host, error) {
	name, rest, _ := strings.Cut(text, "=")
	address, group, _ := strings.Cut(rest, ",")
	word := regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)
	switch {
	case !IsHost(address):
		return Host{}, errors.New("must be NAME=ADDRESS or NAME=ADDRESS,GROUP, with a host name or IP address and no port")
	case !word.MatchString(name), group != "" && !word.MatchString(group):
		return Host{}, errors.New("names and groups may only have letters, digits, dots, hyphens and underscores")
	}
	return Host{name, address, group}, nil
}

// Read returns the cluster that a folder was written for, or nil if there is none.
func Read(dir string) (*Cluster, error) {
	path := filepath.Join(dir, private, description)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil //nolint:nilnil // a new cluster
	} else if err != nil {
		return nil, err
	}
	c := Cluster{User: "@shearpin"} // the user of format 1
	if err := json.Unmarshal(text, &c); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if c.Format < 1 || c.Format > format {
		return nil, fmt.Errorf("%s has format version %d, but this program only supports versions up to %d", path, c.Format, format)
	}
	return &c, nil
}

// Add adds the hosts that are new, and returns them.
func (c *Cluster) Add(hosts []Host) (added []Host, err error) {
	for _, h := range hosts {
		i := slices.IndexFunc(c.Hosts, func(known Host) bool {
			return strings.EqualFold(known.Name, h.Name) || strings.EqualFold(known.Address, h.Address)
		})
		switch {
		case i < 0:
			c.Hosts, added = append(c.Hosts, h), append(added, h)
		case c.Hosts[i] != h:
			return nil, fmt.Errorf("%s=%s conflicts with %s=%s: host names and addresses must be unique, and cannot be changed", h.Name, h.Address, c.Hosts[i].Name, c.Hosts[i].Address)
		}
	}
	return added, nil
}

func (c *Cluster) check() error {
	switch {
	case len(c.Hosts) == 0:
		return errors.New("a cluster needs at least one host")
	case c.Managers != 1 && c.Managers != 3:
		return fmt.Errorf("there can be 1 or 3 managers, not %d", c.Managers)
	case c.Managers > len(c.Hosts):
		return fmt.Errorf("%d managers need as many hosts", c.Managers)
	case !strings.HasPrefix(c.Daemon, "/") && c.Daemon != daemon.Embedded:
		return fmt.Errorf("--daemon must be an absolute path or \"embedded\", not %q", c.Daemon)
	}
	return nil
}

func (c *Cluster) managers() []Host { return c.Hosts[:c.Managers] }

func (c *Cluster) manages(h Host) bool { return slices.Contains(c.managers(), h) }

func (c *Cluster) hasEtcd(h Host) bool { return c.Managers > 1 && c.manages(h) }
