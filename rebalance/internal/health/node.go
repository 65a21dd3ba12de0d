// Package health finds out which KV nodes are up, and why the others are not.
package health

import (
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Node is the state of a node.
type Node struct {
	Name  string
	State cluster.NodeState
	// Since is when the node entered State. For an unresponsive node, this is when the node last
	// sent something.
	Since time.Time
	// LastHeard is when the node last sent something. It is zero unless the node has gone directly
	// from being up to being [Node.Gone].
	LastHeard time.Time
	// interrupted is the result of [Monitor.Interrupted]: roughly when the node's most recent
	// outage or loss of connection began.
	interrupted time.Time
	// Problem is why the node is down, or a problem of a node that is up. Reason describes it in a
	// sentence.
	Problem cluster.NodeProblem
	Reason  string
	// WasShutDown means that the node is down, and that its outage began with an orderly shutdown
	// of its engine.
	WasShutDown bool
	// WasRefused means that the engine refused connections when the node was last reached, and that
	// there has been no sign of it since.
	WasRefused bool
	// Exited means that the node is down, and that its agent has proof that the engine's process
	// has ended.
	Exited bool
	// FullBuckets is a space-separated list of the buckets that are out of memory on the node. It
	// is only set if Problem is [cluster.NodeFull] and has no other cause, such as a full disk. It
	// is a string so that Node values are comparable.
	FullBuckets string
	// unserved is a space-separated list of the buckets that a starting node lacks or is still
	// loading.
	unserved string
	// DiskWasFull means that the node's disk writes were failing when last observed. On a node
	// without buckets there are no writes to observe, so the flag stays set until an agent measures
	// the disk.
	DiskWasFull bool
	// Refuses is the reason why a bucket can't admit clients until it is reloaded, or "".
	Refuses string
	// Stalled is how long a bucket on the node has had unpersisted changes without writing any of
	// them to disk. It is 0 until that has lasted for a minute.
	Stalled time.Duration
	// stalledBuckets is a space-separated list of the buckets that have stalled, and haven't yet
	// written the changes of that time.
	stalledBuckets string
	// CrashingSince is the time of the engine's first crash while it is in a crash loop, or zero.
	CrashingSince time.Time
	// WrongClock is how far the engine's clock is ahead of the others if it counts as wrong, and
	// otherwise 0: see package clocks.
	WrongClock time.Duration
	// IsFlapping means that the node has gone down repeatedly, whether or not it is down now.
	IsFlapping bool
	// withoutTraffic is a space-separated list of the buckets that have refused all writes for a
	// while.
	withoutTraffic string
	// lookups describes a problem with resolving the node's host name, or is empty. It is the last
	// result of [Options].Lookups.
	lookups string
	Facts
}

// Facts are what a node reports about itself.
type Facts struct {
	// Version is the engine's version.
	Version string
	Resources
	Machine Machine
}

// Change is published when a node's State or Problem changes.
type Change struct{ Before, After Node }

// Silent reports whether a node can't be expected to answer, although connections to it may still
// be open. Requests to nodes that are down for other reasons fail immediately.
func (n Node) Silent() bool {
	return n.State == cluster.NodeDown && Trouble{Problem: n.Problem}.isSilent()
}

// Gone reports whether the node serves no connections at all. Nodes that are down for other reasons
// may still serve existing connections.
func (n Node) Gone() bool {
	return n.Silent() || (n.State == cluster.NodeDown && n.Problem == cluster.NodeRefused)
}

// Starting reports whether the node is about to serve its buckets.
func (n Node) Starting() bool {
	return n.State == cluster.NodeDown && (n.Problem == cluster.NodeWarmingUp || n.Problem == cluster.NodeNoBucket)
}

// HasNotLoaded reports whether the node's engine runs, but lacks a bucket or is still loading it.
func (n Node) HasNotLoaded(bucket string) bool {
	return slices.Contains(strings.Fields(n.unserved), bucket)
}

// RefusesTraffic reports whether the node is up, but has had a bucket's traffic disabled for longer
// than a flush or a failover needs.
func (n Node) RefusesTraffic(bucket string) bool {
	return n.State == cluster.NodeUp && slices.Contains(strings.Fields(n.withoutTraffic), bucket)
}

// OnlyLacksMemoryFor reports whether the given bucket is out of memory on the node, while the
// node's disk works.
func (n Node) OnlyLacksMemoryFor(bucket string) bool {
	return slices.Contains(strings.Fields(n.FullBuckets), bucket)
}

// IsFullFor reports whether the node takes no more data for a bucket. Each bucket has its own
// memory quota, but all share the disk.
func (n Node) IsFullFor(bucket string) bool {
	if n.Problem == cluster.NodeNotPersisting {
		return true // its memory will fill up, and it can't confirm that it has anything on disk
	}
	return n.Problem == cluster.NodeFull && (n.FullBuckets == "" || n.OnlyLacksMemoryFor(bucket))
}

// HasExited reports whether a node refuses connections, which means that its engine isn't running.
func (m *Monitor) HasExited(node string) bool { return m.Node(node).Problem == cluster.NodeRefused }
