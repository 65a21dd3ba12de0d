package layout

import (
	"cmp"
	"crypto/rand"
	"errors"
	"slices"
)

// Recovery is the first part of a [Change] in which only one manager's machine is left. That
// machine starts a new etcd by itself, and takes the lost nodes out of the cluster. The rest is an
// ordinary replacement.
//
// Three things lock the lost machines out. The engines get a new password, which stops the lost
// machines' agents and streams. etcd gets a new CA, which stops the lost etcd members, and keeps
// the lost managers from the store. And the cluster gets a new identity, so that agents refuse the
// lost managers.
type Recovery struct {
	// ID names the files that record the progress on the surviving manager's machine.
	ID string `json:"id"`
	// Backup is the path of a store backup on the surviving manager's machine, or empty.
	Backup string `json:"backup,omitempty"`
	// Rekeyed means that the folder has the new password and CA.
	Rekeyed bool `json:"rekeyed,omitempty"`
	// Lost is the number of hosts that were leaving when the recovery began. The recovery removes
	// their nodes, but not the nodes of hosts that are retired later.
	Lost int `json:"lost,omitempty"`
}

// AllLost reports whether the change is a recovery, and every host that leaves is one of the lost
// hosts. The recovery removes those nodes itself, so no node is left to retire.
func (ch *Change) AllLost() bool { return ch.Recovery != nil && ch.Recovery.Lost == len(ch.Leaving) }

// DeclareLost is like [Cluster.Alter], for machines whose loss has cost etcd its quorum. It reports
// whether the call begins a new recovery, rather than repeating one.
func (c *Cluster) DeclareLost(dir string, lost []string, hosts []Host, backup string) (begins bool, err error) {
	if c.Managers == 1 || (c.unfinished && c.Change.IntoEtcd) {
		return false, errors.New(`this cluster has only one manager: see the runbook "The only manager is lost"`)
	}
	// etcd may lose its quorum again if a new machine fails before the change is finished.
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
