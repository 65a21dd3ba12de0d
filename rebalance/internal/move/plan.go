package move

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Plan describes the move of one vbucket: its old and new chain, and the part that each node plays
// in the move.
type Plan struct {
	VB       uint16
	Old, New vbmap.Chain
	// From is the old active, empty if no node has a copy; To is the new active.
	From, To string
	// Build lists the nodes that must catch up with the old active before the new chain is used.
	// These are all other members of the new chain, even those that already have a copy.
	Build vbmap.Chain
	// Fed lists the nodes whose streams from the old active the move must close when it switches to
	// the new chain.
	Fed vbmap.Chain
	// Follow lists the replicas of the new chain, which replicate from the new active after the
	// switch.
	Follow vbmap.Chain
	// Drop are the nodes that lose their copy.
	Drop vbmap.Chain
	// Stale lists the nodes that get a new copy, but still have an old copy that must be deleted
	// first.
	Stale []string
	// Files lists the nodes that build their new copy by downloading the old active's data file,
	// rather than by streaming all documents. NoFiles maps each other node with a new copy to the
	// reason why it can't do that. It is only set if the bucket is configured to copy files.
	Files   []string
	NoFiles map[string]string
	// ChecksSource tells the move's owner to check, when the move reports [Ready], that the old
	// active has sent all its documents.
	ChecksSource bool
	// PersistsActive makes the move wait until the old active has its writes on disk too, and not
	// only the copies that the move builds. Otherwise a move that drops the last replica could
	// leave durable writes in the memory of a single node.
	PersistsActive bool

	// Items is the number of documents in the old active, or nil if that is unknown.
	Items *uint64

	// The field urgent is true if the move started after [Mover.Hurry], and so may skip the wait in
	// [cluster.StepPersist].
	//
	// The field earlier is the old active's state as passed to [Mover.ShareWait], or zero. It lets
	// the move wait for an older seqno to be persisted: see [Machine.seqnoToPersist].
	urgent  bool
	earlier workercmd.Copy
}

// NewPlan plans the move of vb from the old chain to the new one. It returns false if the new chain
// has no active, or if the old chain has copies but no active: no copy may become active while
// another node has the data.
func NewPlan(vb uint16, old, new vbmap.Chain) (p Plan, ok bool) {
	p = Plan{VB: vb, Old: old, New: new, From: old.Active(), To: new.Active()}
	if p.To == "" || (p.From == "" && len(old.Members()) > 0) {
		return Plan{}, false
	}
	p.Follow = exclude(new, p.To)
	p.Drop = exclude(old, new...)
	if p.Creates() {
		return p, true
	}
	p.Build = exclude(new, p.From)
	p.Fed = p.Drop
	if p.MovesActive() {
		p.Fed = exclude(slices.Concat(old, exclude(new, old...)), p.From, p.To)
	}
	return p, true
}

// MovesActive reports whether the vbucket gets another active. If not, only its replicas change.
func (p Plan) MovesActive() bool { return p.From != p.To }

// Creates reports whether the move creates the vbucket, so that there is no data to move.
func (p Plan) Creates() bool { return p.From == "" }

func (p Plan) hasOldMajority() bool { return len(p.Old.Members()) > len(p.Old)/2 }

// isSwap reports whether both chains have the same nodes, and the same number of slots.
func (p Plan) isSwap() bool {
	return !p.Creates() && len(p.Old) == len(p.New) && len(p.Drop)+len(p.NewCopies()) == 0
}

// swapsTwoCopies reports whether the vbucket has exactly two copies, and the move only exchanges
// their roles. Every durable write then needs both copies, in the old chain as in the new one. So
// the move can skip the steps "topology" and "barrier", which protect durable writes while the
// chain changes.
func (p Plan) swapsTwoCopies() bool { return p.isSwap() && len(p.Old.Members()) == 2 }

// backfilling returns the nodes whose backfills the move tracks. An existing replica may lag too,
// but the waits for its disk cover that. The exception is a new active for which no barrier
// follows: after a single long wait, its takeover could take long too.
//
// Even a tiny backfill is tracked. The seqno to persist must be read after the producer has taken
// its snapshot, or the copy could reach that seqno with only a part of the snapshot.
func (p Plan) backfilling() []string {
	if p.swapsTwoCopies() {
		return p.Build
	}
	return p.NewCopies()
}

// Persisting returns the nodes whose disks the move waits for before it switches to the new chain.
func (p Plan) Persisting() vbmap.Chain {
	if p.PersistsActive {
		return append(vbmap.Chain{p.From}, p.Build...)
	}
	return p.Build
}

// NewCopies are the nodes that have no copy yet.
func (p Plan) NewCopies() []string { return exclude(p.Build, p.Old...) }

// Destination returns the node that reports and errors name as the move's destination. That is the
// new active if the active moves, and otherwise preferably the first new replica.
func (p Plan) Destination() string {
	if p.MovesActive() {
		return p.To
	}
	if added := exclude(p.Follow, p.Old...); len(added) > 0 {
		return added[0]
	}
	if len(p.Follow) > 0 {
		return p.Follow[0]
	}
	return p.To
}

// Uses reports whether the move depends on the replication from producer to consumer. That covers
// the streams from the old active while the move runs, and the streams from the new active to the
// replicas of the new chain.
func (p Plan) Uses(producer, consumer string) bool {
	if producer == p.From && (p.Build.Contains(consumer) || p.Fed.Contains(consumer)) {
		return true
	}
	return producer == p.To && p.Follow.Contains(consumer)
}

// exclude returns the members of a chain that are not in nodes.
func exclude(chain vbmap.Chain, nodes ...string) vbmap.Chain {
	return slices.DeleteFunc(chain.Members(), func(node string) bool { return slices.Contains(nodes, node) })
}
