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
	// evacuationTimeout is how long a failover waits for a [diskStep] that moves no active.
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

// evacuating returns the value for [facts].Evacuating.
func (m *memory) evacuating() []string {
	if s := m.running[diskStep]; s != nil {
		return s.nodes
	}
	return nil
}

// evacuation follows the progress of a running [diskStep].
type evacuation struct {
	node string
	// actives is how many actives the node has left, and progressed is when that number last
	// changed.
	actives    int
	progressed time.Time
}

func (e *evacuation) observe(f *facts) {
	if len(f.Evacuating) == 0 {
		*e = evacuation{}
		return
	}
	name, actives := f.Evacuating[0], 0
	for _, doc := range f.Buckets {
		actives += len(activesOn(doc, name))
	}
	if name != e.node || actives != e.actives {
		*e = evacuation{name, actives, f.At}
	}
}

// delaysUntil returns the time until which the node's failover waits for its actives to move. That
// is the zero time if there is nothing to wait for.
func (e *evacuation) delaysUntil(n node) time.Time {
	if n.Name != e.node || !n.servesWithBadDisk() {
		return time.Time{}
	}
	return e.progressed.Add(evacuationTimeout)
}
