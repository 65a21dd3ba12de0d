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
	// Joining names the hosts that this change adds to the cluster as nodes. Promoted names the
	// hosts on which it starts a manager.
	Joining  []string `json:"joining,omitempty"`
	Promoted []string `json:"promoted,omitempty"`
	// IntoEtcd means that the only manager's store moves into a new etcd.
	IntoEtcd bool `json:"into_etcd,omitempty"`
	// Recovery is nil unless etcd has lost its quorum permanently.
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
	// Cleared means that the host's subfolder has been moved to [Retired], and the other copies of
	// its keys have been deleted. A new host can then reuse the name.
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

// ChangedLists reports which lists in the managers' existing configuration files need updating. The
// first result names the nodes to add to the list of nodes, or to remove from it. The second is
// true if the lists of managers and etcd members have changed too.
func (c *Cluster) ChangedLists() (nodes []string, managers bool) {
	switch {
	case !c.stored:
		return nil, false
	case c.unfinished:
		return c.Change.Nodes(), c.Change.ChangesManagers()
	}
	return c.Request.Added, false
}

// CheckFinished returns an error if the latest [Change] has not been fully applied to the machines.
// Commands that replace files on the machines must wait until it has.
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

// ChangeCommand returns a "shearpin machines" command line that carries out all of c.Change. The
// result is a single command even if the operator requested the work in several steps.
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

// checkIntent keeps an operator from resuming an unfinished recovery or retirement by accident, as
// any new plan would do. It accepts a command that asks for the unfinished work, or that retires a
// failed machine.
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
	// The unfinished change may be stuck because another machine has failed, so let the operator
	// retire that machine too. The plan verifies that it is down, unless it was still being added.
	c.Request.PresumedDown = slices.DeleteFunc(failed, func(h Host) bool { return slices.Contains(change.Joining, h.Name) })
	return nil
}

// Alter updates the cluster's description for a command that retires hosts, adds hosts or sets the
// number of managers. A number of 0 leaves the number of managers as it is.
//
// It returns true if the command needs a [Change]. Adding hosts that won't run a manager normally
// needs none. In that case Alter modifies nothing and returns false, and the caller should call
// [Cluster.Add] instead.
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
	// Managers run on the first c.Managers hosts in c.Hosts. Insert the new hosts right after the
	// remaining managers. If the cluster needs another manager, it then runs on a new host rather
	// than on an existing node, unless that node's server group has fewer managers.
	c.Hosts = slices.Concat(c.Hosts[:len(staying)], c.Hosts[others:], c.Hosts[len(staying):others])
	c.spreadManagers(len(staying))
	change.Promoted = append(change.Promoted, Names(c.ManagerHosts())[len(staying):]...)
	return true, c.checkChange(grows)
}

// repeats reports whether the latest [Change] already covers everything that a command asks for:
// the hosts to retire, the hosts to add, and the number of managers. A command that only adds hosts
// never counts as a repeat.
func (c *Cluster) repeats(retire []string, hosts []Host, managers int) bool {
	if c.Change == nil || (len(retire) == 0 && (managers == 0 || !c.Change.IntoEtcd)) {
		return false
	}
	for _, name := range retire {
		// A new host may have taken the retired host's name. Once the change has finished, the name
		// refers to the new host, so retiring it is a new request.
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

// Successors returns the current hosts that have taken over the name or the address of the given
// retired host. They can't be started until the retired host has been removed.
func (c *Cluster) Successors(l Leaving) []Host {
	return slices.DeleteFunc(slices.Clone(c.Hosts), func(h Host) bool {
		return h.Name != l.Name && canonical(h.Address) != canonical(l.Address)
	})
}

// StayingManagers returns the hosts that run a manager both before and after the change.
func (c *Cluster) StayingManagers() []Host {
	return slices.DeleteFunc(slices.Clone(c.ManagerHosts()), func(h Host) bool { return slices.Contains(c.Change.Promoted, h.Name) })
}

// OutgoingManagers returns the retired hosts whose managers may still lead, because the change is
// unfinished. A host that was declared lost doesn't count: it may have the store of the old quorum.
func (c *Cluster) OutgoingManagers() (hosts []Host) {
	if !c.unfinished || c.Change.Recovery != nil {
		return nil
	}
	for _, l := range c.Change.Leaving {
		if l.Manager {
			hosts = append(hosts, l.Host())
		}
	}
	return hosts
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

// Host returns the name and address of the retired host as a [Host].
func (l Leaving) Host() Host { return Host{Name: l.Name, Address: l.Address} }

// WithoutSuccessor returns the hosts that the latest change retires, except those whose name or
// address has been given to a new host.
func (c *Cluster) WithoutSuccessor() []Leaving {
	return slices.DeleteFunc(slices.Clone(c.Change.Leaving), func(l Leaving) bool { return len(c.Successors(l)) > 0 })
}
