// Package layout describes a cluster's machines, the changes to them, and the layout of the
// operator's folder, which holds the machines' configurations, certificates and secrets. Its
// subpackages work with that description:
//
//   - authority issues certificates and replaces CAs.
//   - configs writes and edits the machines' configuration files.
//   - prometheus writes the configuration files for Prometheus.
//   - folder assembles these files in the operator's folder, and keeps copies of the folder.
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
	// BucketSettings are the first bucket's settings. They are only used when a configuration file
	// is generated for a new manager.
	BucketSettings BucketSettings `json:"bucket_settings,omitzero"`
	// User is the login of managers and agents on all engines.
	User string `json:"user"`
	// SystemPort is a separate port on the engines that is reserved for managers and replication.
	// It is 0 if the engines have no such port.
	SystemPort int `json:"system_port,omitempty"`
	// Addresses maps a host's name to further addresses at which clients may reach it. The host's
	// certificates cover them, but no configuration file uses them.
	Addresses map[string][]string `json:"addresses,omitempty"`
	// AddsBack means that the generated manager configurations turn on automatic add-back of
	// failed-over nodes. It is false for a cluster whose managers were set up without it, so that a
	// manager that is added later behaves like the existing ones.
	AddsBack bool `json:"adds_back,omitempty"`
	// HandsOver means that the generated manager configurations turn on handovers: a node is failed
	// over gracefully before its engine shuts down. Like AddsBack, it is false for a cluster whose
	// managers were set up without them.
	HandsOver bool `json:"hands_over,omitempty"`
	// WatchesDisks means that the generated manager configurations have a disk_period, and Retries
	// that they turn on the retry of failed rebalances. Both are false for clusters that were
	// created before 1.4.
	WatchesDisks bool `json:"watches_disks,omitempty"`
	Retries      bool `json:"retries,omitempty"`
	// FailsOverGroups means that max_nodes in the managers' configurations follows the size of the
	// server groups: see [MaxNodesFor]. It is false for clusters that were created before 1.5.
	FailsOverGroups bool `json:"fails_over_groups,omitempty"`

	// Change is the latest change to the machines, such as retiring or replacing a host, or nil.
	// Merely adding nodes doesn't count. A finished change is kept until nodes are added or the CAs
	// are replaced.
	Change *Change `json:"change,omitempty"`

	// The field stored is true if this value was loaded from an existing folder. The field
	// unfinished is true if the latest [Change] has not been fully applied to the machines.
	stored, unfinished bool
	// recovering is set by [Cluster.DeclareLost]. It lifts the rule in [Cluster.Alter] that only
	// one manager's machine may be retired at a time.
	recovering bool
	// Request describes what the current command has asked for. [Cluster.Alter] and [Cluster.Add]
	// fill it in.
	Request Request `json:"-"`
}

// Request describes what the current command asks for, compared with the cluster as it was saved in
// the operator's folder: which hosts are new, and how the command relates to the previous [Change].
type Request struct {
	// Added names the hosts that are new.
	Added []string
	// Resumes is true if the previous [Change] was still unfinished when this command started. This
	// command's plan then finishes that change too.
	Resumes bool
	// Extends is set if this command adds more work to an unfinished [Change]. It is the command
	// line of the interrupted work, for use in messages to the operator.
	Extends string
	// Follows is the command line of the most recent finished [Change]. It is set when a new Change
	// begins, so that an operator who repeats a finished command can be warned.
	Follows string
	// PresumedDown lists the hosts that this command retires while an earlier retirement or
	// recovery is still unfinished, except those that were still being added. The listed hosts must
	// be down, so the plan verifies that they don't respond.
	PresumedDown []Host
}

// New returns a cluster without hosts. Its managers and agents log in to the engines as the user
// @ns_server, because the engine lets no other user open DCP streams when a bucket is nearly out of
// memory.
func New(managers int, daemon, bucket string) *Cluster {
	return &Cluster{
		Format: format, Managers: managers, Daemon: daemon, Bucket: bucket, User: "@ns_server", SystemPort: SystemPort,
		AddsBack: true, HandsOver: true, WatchesDisks: true, Retries: true, FailsOverGroups: true,
	}
}

// Private is the subfolder of the operator's folder for files such as the CAs' keys and
// cluster.json. Its name begins with an underscore, so it can't clash with a host's subfolder.
const (
	Private     = "_private"
	Description = "cluster.json"
	// format is the newest version of the format of cluster.json. Version 1 lacks the fields User
	// and SystemPort.
	//
	// An existing file keeps its version for as long as possible, so that the release that created
	// it can still read it. It is only upgraded when the Addresses or Change field is set, since
	// those need version 3.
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

// Add adds the hosts that are new, and returns them. If they are the first, it also chooses those
// that run the managers.
func (c *Cluster) Add(hosts []Host) (added []Host, err error) {
	isNew := len(c.Hosts) == 0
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
	if isNew {
		c.spreadManagers(0)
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

// CheckIntact returns an error if the operator's folder belongs to an existing cluster, but has
// lost a CA, a secret or cluster.json. The missing files must not simply be generated again,
// because the machines wouldn't accept a new CA or password.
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
	// cluster.json is written last, so it is also missing if the command that creates the folder
	// was interrupted. Allow that command to be repeated. But a configuration for a host that c
	// doesn't list shows that this is no repeat, so the file is required then.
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

// etcdIsNew reports whether etcd's files have yet to be generated, because the cluster is only now
// going from one manager to several.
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

// Without splits the cluster's hosts into the ones with the given names, which the operator wants a
// plan to skip, and the rest. It fails if a name is unknown, or unless the rest includes a majority
// of the managers.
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
