package layout

import (
	"cmp"
	"crypto/rand"
	"errors"
	"slices"
)

// Recovery describes how a [Change] begins if only one manager's machine has survived, so that etcd
// has lost its quorum. The surviving machine starts a new etcd with itself as the only member, and
// takes the lost nodes out of the cluster. After that, the change continues like an ordinary
// replacement of machines.
//
// In case the lost machines come back, the recovery locks them out in three ways:
//
//   - The engines get a new password, so the lost machines' agents and replication streams can't
//     log in.
//   - etcd gets a new CA, so neither the lost etcd members nor the lost managers can connect to it.
//   - The cluster gets a new identity, so agents refuse the lost managers.
type Recovery struct {
	// ID names the files that record the progress on the surviving manager's machine.
	ID string `json:"id"`
	// Backup is the path of a store backup on the surviving manager's machine, or empty.
	Backup string `json:"backup,omitempty"`
	// Rekeyed means that the engines' new password and etcd's new CA have been generated in the
	// operator's folder, so they must not be generated again.
	Rekeyed bool `json:"rekeyed,omitempty"`
	// Lost is the number of hosts that were in [Change].Leaving when the recovery began. The
	// recovery itself removes the nodes of those hosts from the cluster. If the operator retires
	// more hosts later, their nodes have to be retired in the usual way.
	Lost int `json:"lost,omitempty"`
}

// AllLost reports whether the change is a recovery, and no host has been retired since the recovery
// began. In that case the recovery itself removes all the nodes that are leaving, and the plan
// needs no separate step to retire them.
func (ch *Change) AllLost() bool { return ch.Recovery != nil && ch.Recovery.Lost == len(ch.Leaving) }

// DeclareLost is like [Cluster.Alter], but for the case that so many machines are lost that etcd
// has no quorum. It retires the hosts named in lost, and gives the change a [Recovery]. It returns
// true if it begins a new recovery, and false if it continues one that an earlier call began.
func (c *Cluster) DeclareLost(dir string, lost []string, hosts []Host, backup string) (begins bool, err error) {
	if c.Managers == 1 || (c.unfinished && c.Change.IntoEtcd) {
		return false, errors.New(`this cluster has only one manager: see the runbook "The only manager is lost"`)
	}
	// An unfinished change may need a second recovery: after the first one has given the cluster a
	// leader, a new machine may fail, and etcd may lose its quorum again.
	again := !c.repeats(lost, hosts, 0) && Exists(dir, Private, SoleMember, Finished)
	c.recovering = true
	if _, err := c.Alter(dir, lost, hosts, 0); err != nil {
		return false, err
	}
	if begins = c.Change.Recovery == nil || again; begins {
		if !c.unfinished || len(c.StayingManagers()) != 1 ||
			!slices.ContainsFunc(c.Change.Leaving, func(l Leaving) bool { return l.Manager }) {
			return false, errors.New("etcd keeps its quorum without these machines: name all that are lost, or use " +
				CommandLine("replace"))
		}
		c.Change.ID, c.Change.Recovery = rand.Text(), &Recovery{ID: rand.Text(), Lost: len(c.Change.Leaving)}
	}
	c.Change.Recovery.Backup = cmp.Or(backup, c.Change.Recovery.Backup)
	return begins, nil
}

// Survivors returns the hosts that are neither lost nor new. The first of them runs the
// surviving manager.
func (c *Cluster) Survivors() []Host {
	return slices.DeleteFunc(slices.Clone(c.Hosts), func(h Host) bool { return slices.Contains(c.Change.Joining, h.Name) })
}

// IsRecovering reports whether the change is an unfinished recovery.
func (c *Cluster) IsRecovering() bool { return c.unfinished && c.Change.Recovery != nil }
