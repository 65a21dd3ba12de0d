// Package layout describes a cluster's machines, the changes to them, and the paths in the
// operator's folder. The packages below it each do one job with that description:
//
//   - authority issues certificates and replaces CAs.
//   - configs writes and edits the machines' configurations, and prometheus those of Prometheus.
//   - folder puts these files together, and keeps copies of the folder.
//   - deploy plans and runs the work on the machines.
package layout

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/daemon"
)

// Cluster describes all machines. It is stored in the folder for later commands.
type Cluster struct {
	Format int    `json:"format"`
	Hosts  []Host `json:"hosts"`
	// Managers is the number of hosts that also run a manager: 1, or 3 with etcd. Those hosts come
	// first in Hosts. After hosts have been retired, the cluster may have fewer hosts than this
	// number.
	Managers int `json:"managers"`
	// Daemon is the path of the engine's executable on the machines, and Bucket the name of the
	// first bucket.
	Daemon string `json:"daemon"`
	Bucket string `json:"bucket"`
	// BucketSettings are only used for the configurations of new managers. Releases before 0.6
	// ignore them.
	BucketSettings BucketSettings `json:"bucket_settings,omitzero"`
	// User is the login of managers and agents on all engines.
	User string `json:"user"`
	// SystemPort is the engines' port for managers and replication, 0 if they have none.
	SystemPort int `json:"system_port,omitempty"`
	// Addresses maps host names to their additional addresses, which are only used in certificates.
	Addresses map[string][]string `json:"addresses,omitempty"`
	// AddsBack means that managers are configured to add nodes back automatically. It is false in
	// folders from earlier releases, so that adding a manager doesn't change how an existing
	// cluster behaves.
	AddsBack bool `json:"adds_back,omitempty"`
	// HandsOver means that the managers are configured to fail a node over gracefully before its
	// engine stops cleanly, which is called a handover. The field was added in 0.9. Like AddsBack,
	// it is false in folders from earlier releases.
	HandsOver bool `json:"hands_over,omitempty"`

	// Change is the latest change other than simply adding nodes, or nil.
	Change *Change `json:"change,omitempty"`

	// The field stored is true if the cluster was read from an existing folder. The field
	// unfinished is true if the script that applies Change to the machines has not run to its end.
	stored, unfinished bool
	// recovering lets [Cluster.Alter] retire the machines of several managers at once.
	recovering bool
	// Request is set by [Cluster.Alter] and [Cluster.Add].
	Request Request `json:"-"`
}

// Request describes how the current command relates to the stored cluster.
type Request struct {
	// Added names the hosts that are new.
	Added []string
	// Resumes means that an earlier change was still unfinished when this command began, so this
	// command's plan also carries out the rest of that change.
	Resumes bool
	// Extends is the command line of the unfinished change, if this command adds work to it.
	Extends string
	// Follows is the command line of the previous change, which has finished. It is only set if
	// this command begins a new change.
	Follows string
	// PresumedDown lists the hosts that this command retires in the middle of another, unfinished
	// change. That is only allowed for hosts that are down, so the plan checks that they are.
	PresumedDown []Host
}

// New returns a cluster without hosts. Its login on the engines is @ns_server, because that is the
// only user who may open streams when a bucket is nearly out of memory.
func New(managers int, daemon, bucket string) *Cluster {
	return &Cluster{
		Format: format, Managers: managers, Daemon: daemon, Bucket: bucket, User: "@ns_server", SystemPort: SystemPort,
		AddsBack: true, HandsOver: true,
	}
}

// Private is the folder with everything that stays on the operator's machine. No host can have the
// same name.
const (
	Private     = "_private"
	Description = "cluster.json"
	// format is the newest version of the folder's format. Format 1 lacks the fields User and
	// SystemPort.
	//
	// A folder in format 1 is left in that format for as long as possible, so that the release that
	// created the folder can still use it. It is only converted when the cluster gets Addresses or
	// a Change, because those fields require format 3.
	format = 3
)

// Read returns the cluster that a folder was written for, or nil if there is none.
func Read(dir string) (*Cluster, error) {
	path := filepath.Join(dir, Private, Description)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil // a new cluster
	} else if err != nil {
		return nil, err
	}
	c := Cluster{stored: true, User: "@shearpin"} // the user of format 1
	if err := json.Unmarshal(text, &c); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if c.Format < 1 || c.Format > format {
		return nil, fmt.Errorf("%s has format version %d, but this program only supports versions up to %d", path, c.Format, format)
	}
	return &c, c.readFinished(dir)
}

// Add adds the hosts that are new, and returns them.
func (c *Cluster) Add(hosts []Host) (added []Host, err error) {
	for _, h := range hosts {
		i := slices.IndexFunc(c.Hosts, func(known Host) bool {
			return strings.EqualFold(known.Name, h.Name) || canonical(known.Address) == canonical(h.Address)
		})
		switch {
		case slices.Contains(c.Hosts, h):
		case i < 0:
			if err := cmp.Or(checkAddress(h.Address), checkSuspectSettings(h, c.Hosts)); err != nil {
				return nil, fmt.Errorf("%s=%s: %w", h.Name, h.Address, err)
			}
			c.Hosts, added = append(c.Hosts, h), append(added, h)
		default:
			return nil, fmt.Errorf("%s=%s conflicts with %s=%s: host names and addresses must be unique; "+
				"to replace a machine, use machines replace %[3]s %[1]s=%[2]s",
				h.Name, h.Address, c.Hosts[i].Name, c.Hosts[i].Address)
		}
	}
	c.Request.Added = Names(added)
	if len(added) > 0 && !c.unfinished {
		c.Change = nil // the last change's script would mistake a new host that reuses a name for the retired host
	}
	return added, nil
}

// Check refuses a cluster that cannot work.
func (c *Cluster) Check() error {
	switch {
	case len(c.Hosts) == 0:
		return errors.New("a cluster needs at least one host")
	case c.Managers != 1 && c.Managers != 3:
		return fmt.Errorf("there can be 1 or 3 managers, not %d", c.Managers)
	case c.Managers > len(c.Hosts) && !c.stored:
		return fmt.Errorf("%d managers need as many hosts", c.Managers)
	case !strings.HasPrefix(c.Daemon, "/") && c.Daemon != daemon.Embedded:
		return fmt.Errorf("--daemon must be an absolute path or \"embedded\", not %q", c.Daemon)
	}
	return nil
}

// ManagerHosts returns the hosts that run a manager.
func (c *Cluster) ManagerHosts() []Host { return c.Hosts[:min(c.Managers, len(c.Hosts))] }

// HasManager reports whether a host runs a manager.
func (c *Cluster) HasManager(h Host) bool { return slices.Contains(c.ManagerHosts(), h) }

// HasEtcd reports whether a host runs a member of etcd.
func (c *Cluster) HasEtcd(h Host) bool { return c.Managers > 1 && c.HasManager(h) }

// CheckIntact refuses a folder that has machines' files, but lacks a CA, a secret or cluster.json.
// Generating a new CA or password would lock the machines out of their own cluster.
func (c *Cluster) CheckIntact(dir string) error {
	configurations, err := fs.Glob(os.DirFS(dir), "*/agent.yaml")
	if err != nil {
		return err
	}
	if len(configurations) == 0 && !c.stored {
		return nil
	}
	needed := []string{"ca.pem", "ca.key", "password", "admin.token"}
	if c.Managers > 1 && !c.etcdIsNew(dir) {
		needed = append(needed, "etcd/ca.pem", "etcd/ca.key")
	}
	// The command that creates a folder writes cluster.json last, so the file is missing if that
	// command was interrupted. Repeating the command must work. So only require cluster.json if dir
	// has a folder for a host that c doesn't list.
	if slices.ContainsFunc(configurations, func(path string) bool {
		return !slices.ContainsFunc(c.Hosts, func(h Host) bool { return h.Name == filepath.Dir(path) })
	}) {
		needed = append(needed, Description)
	}
	var missing []string
	for _, name := range needed {
		switch file, err := os.Stat(filepath.Join(dir, Private, name)); {
		case errors.Is(err, fs.ErrNotExist), err == nil && file.Size() == 0:
			missing = append(missing, name)
		case err != nil:
			return err
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("%s belongs to an existing cluster, but %s lacks %s: "+
			"put the files back, see the runbook \"The private folder is lost\", "+
			"or use another --folder for a new cluster",
			dir, filepath.Join(dir, Private), strings.Join(missing, ", "))
	}
	return nil
}

// etcdIsNew reports whether the cluster is growing to several managers, and no machine has files
// for etcd yet.
func (c *Cluster) etcdIsNew(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, c.Hosts[0].Name, "etcd-ca.pem"))
	return c.unfinished && c.Change.IntoEtcd && errors.Is(err, fs.ErrNotExist)
}

// Store writes cluster.json.
func (c *Cluster) Store(privateDir string) error {
	text, err := json.MarshalIndent(c, "", "  ")
	if err != nil {
		return err
	}
	return WriteFile(filepath.Join(privateDir, Description), text, 0o600)
}

// Without splits the hosts into those named in leftOut, which a plan skips, and the rest.
func (c *Cluster) Without(leftOut []string) (out, rest []Host, err error) {
	for _, name := range leftOut {
		if !slices.Contains(Names(c.Hosts), name) {
			return nil, nil, fmt.Errorf("cannot leave out %q: the hosts are %s", name, strings.Join(Names(c.Hosts), ", "))
		}
	}
	rest = slices.DeleteFunc(slices.Clone(c.Hosts), func(h Host) bool { return slices.Contains(leftOut, h.Name) })
	if 2*len(c.ManagersAmong(rest)) <= len(c.ManagerHosts()) {
		return nil, nil, errors.New("more than half of the managers' machines must take part")
	}
	return c.Named(leftOut), rest, nil
}

// ManagersAmong returns those of the hosts that run a manager.
func (c *Cluster) ManagersAmong(hosts []Host) []Host {
	return slices.DeleteFunc(slices.Clone(hosts), func(h Host) bool { return !c.HasManager(h) })
}

// Named returns the hosts with these names, each once.
func (c *Cluster) Named(wanted []string) (hosts []Host) {
	for i, name := range wanted {
		if at := slices.Index(Names(c.Hosts), name); at >= 0 && !slices.Contains(wanted[:i], name) {
			hosts = append(hosts, c.Hosts[at])
		}
	}
	return hosts
}
