package healing

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// This file decides what happens to a node whose disk is bad while its engine still serves clients.
// A failover alone would lose the writes that the engine accepts meanwhile, so a [diskStep] first
// moves the node's actives away. The failover follows as for any node that is down.

const (
	// evacuationTimeout is how long a failover waits for an [evacuation] that makes no progress.
	evacuationTimeout = 30 * time.Second
	// nearlyFull is the share of a disk that may be free while the disk counts as about to fill up.
	nearlyFull = 0.05
)

// servesWithBadDisk reports whether the node's disk is bad, and its engine still serves clients.
func (n node) servesWithBadDisk() bool {
	return n.BadDisk && n.State == cluster.NodeUp && n.Refuses == ""
}

// hasDiskTrouble reports whether there is any sign that the node's disk is full or failing, even if
// the disk doesn't count as bad yet.
func (n node) hasDiskTrouble() bool {
	return n.hasBadDisk() || n.DiskFails || n.HadDiskErrors || n.cannotFlush() || n.Problem == cluster.NodeDiskFailing
}

// cannotFlush reports whether the node's engine is unable to write its changes to disk.
func (n node) cannotFlush() bool {
	return n.DiskWasFull || n.Problem == cluster.NodeNotPersisting
}

// isExpendable reports whether a node that has left all its buckets has no change that the other
// nodes lack. That is so if its actives were moved away. After any other failover, the engine may
// have the only copy of its last writes in memory, and they can be saved if its disk recovers.
// That holds until a rebalance has dealt with its old copies, even if it has been added back.
func (f *facts) isExpendable(name string) bool {
	wasEmptied := f.Return(name).Planned || f.Return(name).Evacuated
	return wasEmptied && slices.Contains(f.FailedOver, name) && !slices.Contains(f.WithOldCopies, name)
}

func (n node) isNearlyFull() bool {
	disk, _ := n.DiskSpace()
	return float64(disk.Free) < nearlyFull*float64(disk.Size)
}

// sharedDiskTrouble refuses the failover of nodes that still serve clients, if most nodes have
// trouble with their disks. The cause is then probably one that they share, such as a storage
// system or the growth of the data, and fewer nodes would cope with it even worse.
func (f *facts) sharedDiskTrouble(nodes []string) error {
	nodes = lists.Exclude(nodes, f.FailedOver...)
	if len(nodes) == 0 || len(lists.Exclude(nodes, f.names(node.servesWithBadDisk)...)) > 0 {
		return nil
	}
	isFillingUp := slices.ContainsFunc(nodes, func(name string) bool { return f.member(name).isNearlyFull() })
	troubled := f.names(func(n node) bool {
		return n.hasDiskTrouble() || n.DiskWaits >= f.Frozen || (isFillingUp && n.isNearlyFull())
	})
	if 2*len(troubled) <= len(f.Nodes) {
		return nil
	}
	return refuse(cluster.RefusedOther, "the disks of %s are all failing or nearly full, so a failover wouldn't help", advice.And(troubled))
}

// offerDiskHandover proposes to move the actives off a node whose disk is bad. That loses no write
// and takes no copy away, so the limit max_nodes doesn't apply.
func (d *decision) offerDiskHandover() {
	if d.Settings.Mode != cluster.AutoFailoverOn {
		return
	}
	for _, name := range lists.Exclude(d.names(node.servesWithBadDisk), d.FailedOver...) {
		n := d.member(name)
		canMove := n.Connected && n.Machine.Unwritable == "" // an agent on a read-only disk only takes part in a failover
		if canMove && d.sharedDiskTrouble([]string{name}) == nil {
			d.offerEvacuation(diskStep, name, "because the disk of "+name+" is bad")
		}
	}
}

// evacuation follows a node with a bad disk while its vbuckets may be moving away. That is the work
// of a [diskStep], or of an operator's rebalance, as when the machine is being replaced.
type evacuation struct {
	node string
	// load is the number of the node's copies, in which its actives count twice. progressed is when
	// that number last fell.
	load       int
	progressed time.Time
}

func (e *evacuation) observe(f *facts) {
	bad := lists.Exclude(f.names(node.servesWithBadDisk), f.FailedOver...)
	if len(bad) == 0 || (f.Run == "" && !f.Evacuates) {
		*e = evacuation{}
		return
	}
	name, load := bad[0], 0
	for _, doc := range f.Buckets {
		load += len(activesOn(doc, name))
		for _, chain := range doc.Map {
			if chain.Contains(name) {
				load++
			}
		}
	}
	if name != e.node || load < e.load {
		*e = evacuation{name, load, f.At}
	}
}

// delaysUntil returns the time until which the node's failover waits for its vbuckets to move. That
// is the zero time if there is nothing to wait for.
func (e *evacuation) delaysUntil(name string) time.Time {
	if name != e.node {
		return time.Time{}
	}
	return e.progressed.Add(evacuationTimeout)
}
