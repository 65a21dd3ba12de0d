package layout

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// Change is the work that remains to be done on the machines so that they match cluster.json, such
// as retiring or replacing hosts. A generated shell script does that work.
//
// If the operator alters the cluster again before the script has finished, the new work is added to
// the same Change. The next script then does both the old and the new work.
type Change struct {
	// ID identifies the latest script that was generated for this change. Each script checks that
	// its own ID is still the one in cluster.json, so an earlier script refuses to run.
	ID      string    `json:"id"`
	Leaving []Leaving `json:"leaving,omitempty"`
	// Joining names the hosts that get a node, and Promoted those that get a manager.
	Joining  []string `json:"joining,omitempty"`
	Promoted []string `json:"promoted,omitempty"`
	// IntoEtcd means that the only manager's store moves into a new etcd.
	IntoEtcd bool `json:"into_etcd,omitempty"`
	// Recovery is nil unless etcd has lost its quorum permanently. It was added in 0.6.
	Recovery *Recovery `json:"recovery,omitempty"`
}

// Leaving is a host that was retired.
type Leaving struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	Manager bool   `json:"manager,omitempty"`
	// Key is the SHA-256 of the host's agent key, which distinguishes the host from a successor at
	// the same address.
	Key string `json:"key"`
	// Cleared means that the host's folder and keys have been removed, so that a successor can
	// reuse the name.
	Cleared bool `json:"cleared,omitempty"`
}

const (
	// Finished is the file to which a script writes its ID when it is done.
	Finished = "finished"
	// Retired contains the folders of retired hosts, which may include the operator's edits.
	Retired = "retired"
)

// readFinished notes whether the script of the latest change has run to its end.
func (c *Cluster) readFinished(dir string) error {
	id, err := os.ReadFile(filepath.Join(dir, Private, Finished))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	c.unfinished = c.Change != nil && strings.TrimSpace(string(id)) != c.Change.ID
	return nil
}

// IsUnfinished reports whether the script of the latest change has yet to finish.
func (c *Cluster) IsUnfinished() bool { return c.unfinished }

// ChangedLists reports which parts of the managers' existing configuration files are out of date.
// It returns the names of the nodes that must be added to or removed from the list of nodes. The
// result managers is true if the lists of managers and etcd members must be updated too.
func (c *Cluster) ChangedLists() (nodes []string, managers bool) {
	switch {
	case !c.stored:
		return nil, false
	case c.unfinished:
		return c.Change.Nodes(), c.Change.ChangesManagers()
	}
	return c.Request.Added, false
}

// CheckFinished fails while the script of a change is unfinished, because the machines' files must
// not be replaced until then.
func (c *Cluster) CheckFinished() error {
	if c.unfinished {
		return FinishFirst(c.ChangeCommand())
	}
	return nil
}

// FinishFirst returns the error for a command that is refused because an earlier change is
// unfinished. The argument is the command line that finishes that earlier change.
func FinishFirst(command string) error {
	return errors.New("machines are being replaced: finish that first, with: " + command)
}

// ChangeCommand returns a single "shearpin machines" command line that requests all the work in
// c.Change, even if several commands have contributed to that work.
func (c *Cluster) ChangeCommand() string {
	leaving := lists.Union(Texts(c.Change.Leaving, Leaving.name))
	joining := Arguments(c.Named(c.Change.Joining))
	switch {
	case c.Change.Recovery != nil:
		return CommandLine("recover "+strings.Join(leaving, ","), joining...)
	case len(leaving) > 0 && len(joining) > 0:
		return CommandLine("replace "+strings.Join(leaving, ","), joining...)
	case len(leaving) > 0:
		return CommandLine("retire", leaving...)
	case c.Change.IntoEtcd:
		return CommandLine("add --managers 3", joining...)
	}
	return CommandLine("add", joining...)
}

// checkIntent keeps a request from continuing an unfinished recovery or retirement by accident. Any
// new plan would also carry out the unfinished work, so checkIntent refuses a request that doesn't
// ask for that work.
//
// It makes an exception for a request to retire another machine, because that machine's failure may
// be what blocks the unfinished work. It adds that machine to [Request].PresumedDown, so that the
// plan checks that the machine really is down. A machine that the unfinished change was still
// adding is not checked, and may be retired even if it is up.
func (c *Cluster) checkIntent(retire []string, repeats bool) error {
	if !c.unfinished || c.recovering || len(c.Change.Leaving) == 0 {
		return nil
	}
	change, failed := c.Change, c.Named(retire)
	switch {
	case change.Recovery == nil && !slices.ContainsFunc(change.Leaving, func(l Leaving) bool { return !slices.Contains(retire, l.Name) }):
		return nil
	case repeats && !change.AllLost() && slices.Contains(retire, change.Leaving[len(change.Leaving)-1].Name):
		return nil // this request was the last to extend the change
	case repeats || len(failed) == 0:
		return c.CheckFinished()
	}
	c.Request.PresumedDown = slices.DeleteFunc(failed, func(h Host) bool { return slices.Contains(change.Joining, h.Name) })
	return nil
}

// Alter removes the hosts named in retire from the cluster's description, and adds the given hosts.
// It also sets the number of managers, unless the argument managers is 0.
//
// It reports whether the request needs a [Change]. A request that simply adds nodes does not. In
// that case Alter leaves the description as it was, and the caller should use [Cluster.Add].
func (c *Cluster) Alter(dir string, retire []string, hosts []Host, managers int) (bool, error) {
	grows := managers > c.Managers
	repeats := !grows && c.repeats(retire, hosts, managers)
	if err := c.checkIntent(retire, repeats); err != nil {
		return false, err
	}
	c.Request.Resumes = c.unfinished
	switch {
	case managers != 0 && managers < c.Managers:
		return false, fmt.Errorf("the cluster has %d managers, and that number cannot be reduced", c.Managers)
	case repeats:
		return true, nil
	case !grows && !c.unfinished && len(retire) == 0 && (len(c.Hosts) >= c.Managers || !slices.ContainsFunc(hosts, c.lacks)):
		return false, nil
	case grows && c.unfinished && len(c.Change.Promoted) > 0:
		return false, c.CheckFinished()
	}
	if err := c.CheckIntact(dir); err != nil {
		return false, err
	}
	if c.unfinished {
		c.Request.Extends = c.ChangeCommand()
	} else {
		if c.Change != nil {
			c.Request.Follows = c.ChangeCommand()
		}
		c.Change = &Change{}
	}
	change, before := c.Change, Names(c.ManagerHosts())
	change.ID, change.IntoEtcd = rand.Text(), change.IntoEtcd || grows
	c.Format = format
	c.Managers = max(c.Managers, managers)
	c.unfinished = true
	for _, name := range retire {
		if err := c.retire(dir, name, slices.Contains(before, name)); err != nil {
			return false, err
		}
	}
	staying := lists.Exclude(before, retire...)
	if len(before)-len(staying) > 1 && !c.recovering {
		return false, fmt.Errorf("retire one manager's machine at a time, so that etcd keeps its quorum. %s",
			advice.MajorityLost(retire...))
	}
	others := len(c.Hosts)
	added, err := c.Add(hosts)
	if err != nil {
		return false, err
	}
	change.Joining = append(change.Joining, Names(added)...)
	// The first hosts in c.Hosts run the managers. Put the new hosts right after the managers that
	// stay, so that any vacant manager role goes to a new host rather than an existing one.
	c.Hosts = slices.Concat(c.Hosts[:len(staying)], c.Hosts[others:], c.Hosts[len(staying):others])
	change.Promoted = append(change.Promoted, Names(c.ManagerHosts())[len(staying):]...)
	return true, c.checkChange(grows)
}

// repeats reports whether a request asks for nothing beyond the latest change.
//
// A change may replace a host with a new host of the same name. Once that change has finished, a
// request to retire that name refers to the new host, so it does not count as a repeat.
func (c *Cluster) repeats(retire []string, hosts []Host, managers int) bool {
	if c.Change == nil || (len(retire) == 0 && (managers == 0 || !c.Change.IntoEtcd)) {
		return false
	}
	for _, name := range retire {
		reused := slices.Contains(Names(c.Hosts), name)
		if !slices.ContainsFunc(c.Change.Leaving, func(l Leaving) bool { return l.Name == name }) ||
			(reused && (!c.unfinished || !slices.Contains(Names(hosts), name))) {
			return false
		}
	}
	return !slices.ContainsFunc(hosts, c.lacks)
}

// lacks reports whether the cluster has no host with this name, address and group.
func (c *Cluster) lacks(h Host) bool { return !slices.Contains(c.Hosts, h) }

func (c *Cluster) retire(dir, name string, manager bool) error {
	i := slices.Index(Names(c.Hosts), name)
	if i < 0 {
		if slices.ContainsFunc(c.Change.Leaving, func(l Leaving) bool { return l.Name == name }) {
			return nil
		}
		return fmt.Errorf("cannot retire %q: the hosts are %s", name, strings.Join(Names(c.Hosts), ", "))
	}
	key, err := AgentKey(filepath.Join(dir, Private), name)
	if err != nil {
		return err
	}
	retires := func(other string) bool { return other == name }
	c.Change.Leaving = append(c.Change.Leaving, Leaving{Name: name, Address: c.Hosts[i].Address, Manager: manager, Key: key})
	c.Change.Joining, c.Change.Promoted = slices.DeleteFunc(c.Change.Joining, retires), slices.DeleteFunc(c.Change.Promoted, retires)
	c.Hosts = slices.Delete(c.Hosts, i, i+1)
	delete(c.Addresses, name)
	return nil
}

func (c *Cluster) checkChange(grows bool) error {
	reuses := slices.ContainsFunc(c.Change.Leaving, func(l Leaving) bool { return len(c.Successors(l)) > 0 })
	switch {
	case len(c.Hosts) == 0:
		return errors.New("the last host cannot be retired without a new one")
	case grows && len(c.Hosts) < c.Managers:
		return fmt.Errorf("%d managers need as many hosts", c.Managers)
	case c.Managers > 1 && len(c.StayingManagers()) == 0:
		return errors.New("none of the running managers would be left: finish adding managers first")
	case len(c.StayingManagers()) == 0 && reuses:
		return errors.New("the only manager's successor needs a name and an address of its own")
	}
	return c.Check()
}

// Successors returns the hosts that reuse the name or address of a retired host. They can only
// start once the retired host is gone.
func (c *Cluster) Successors(l Leaving) []Host {
	return slices.DeleteFunc(slices.Clone(c.Hosts), func(h Host) bool {
		return h.Name != l.Name && canonical(h.Address) != canonical(l.Address)
	})
}

// StayingManagers returns the hosts that run a manager both before and after the change.
func (c *Cluster) StayingManagers() []Host {
	return slices.DeleteFunc(slices.Clone(c.ManagerHosts()), func(h Host) bool { return slices.Contains(c.Change.Promoted, h.Name) })
}

// ChangesManagers reports whether the list of managers changes.
func (ch *Change) ChangesManagers() bool {
	return len(ch.Promoted) > 0 || slices.ContainsFunc(ch.Leaving, func(l Leaving) bool { return l.Manager })
}

// Nodes returns the names of the nodes that leave or join.
func (ch *Change) Nodes() []string {
	return slices.Sorted(slices.Values(lists.Union(ch.Joining, Texts(ch.Leaving, Leaving.name))))
}

func (l Leaving) name() string { return l.Name }

// Host returns the retired host, without its group.
func (l Leaving) Host() Host { return Host{Name: l.Name, Address: l.Address} }

// WithoutSuccessor returns the retired hosts whose names and addresses are not reused.
func (c *Cluster) WithoutSuccessor() []Leaving {
	return slices.DeleteFunc(slices.Clone(c.Change.Leaving), func(l Leaving) bool { return len(c.Successors(l)) > 0 })
}
