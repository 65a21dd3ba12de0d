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
	// ID identifies this recovery. It is part of the names of the files that track the recovery's
	// progress on the surviving manager's machine.
	ID string `json:"id"`
	// Backup is the path of a store backup on the surviving manager's machine, or empty.
	Backup string `json:"backup,omitempty"`
	// Rekeyed means that the engines' new password and etcd's new CA have been generated in the
	// operator's folder, so they must not be generated again.
	Rekeyed bool `json:"rekeyed,omitempty"`
	// Lost is the number of hosts that were declared lost. They are the first entries of
	// [Change].Leaving. Any further entries were added after the recovery began, and are retired in
	// the normal way.
	Lost int `json:"lost,omitempty"`
}

// AllLost reports whether ch has a [Recovery] that declared every host in ch.Leaving lost. If so,
// the recovery itself removes them all from the cluster.
func (ch *Change) AllLost() bool { return ch.Recovery != nil && ch.Recovery.Lost == len(ch.Leaving) }

// DeclareLost updates the cluster's description after so many machines were lost that etcd has no
// quorum. Like [Cluster.Alter], it retires the named hosts and adds the new ones. It also attaches
// a [Recovery] to the resulting change.
//
// It returns true if this starts a new recovery, and false if it resumes an unfinished one.
func (c *Cluster) DeclareLost(dir string, lost []string, hosts []Host, backup string) (begins bool, err error) {
	if c.Managers == 1 || (c.unfinished && c.Change.IntoEtcd) {
		return false, errors.New(`this cluster has only one manager: see the runbook "The only manager is lost"`)
	}
	// Start a new [Recovery] if etcd has lost its quorum a second time. That can happen if one of
	// the new machines fails after the first recovery has restored a leader.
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

// Survivors returns the hosts that were not lost, excluding those that are being added. A
// [Recovery] requires that exactly one manager has survived, and its host comes first.
func (c *Cluster) Survivors() []Host {
	return slices.DeleteFunc(slices.Clone(c.Hosts), func(h Host) bool { return slices.Contains(c.Change.Joining, h.Name) })
}

// IsRecovering reports whether the change is an unfinished recovery.
func (c *Cluster) IsRecovering() bool { return c.unfinished && c.Change.Recovery != nil }
