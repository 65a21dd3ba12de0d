package repair

import (
	"slices"
	"sync"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// reservations keep repairs from deleting the old copies on nodes that join a bucket, so that moves
// can resume from those copies. No chain names these copies yet, so a repair would take them for
// leftovers.
//
// Reservations belong to the [Repairer], and not to one run, because a run may already be in
// progress when a node joins. They are not stored. If they are lost, the copies merely have to be
// rebuilt from scratch.
type reservations struct {
	mu       sync.Mutex
	byBucket map[string]reservation
}

// reservation says which old copies of one bucket are reserved.
type reservation struct {
	// nodes are the joining nodes.
	nodes []string
	// target is the map that the rebalance is going to move to. Only the copies that it names stay
	// reserved. It is nil until the rebalance has chosen its map, and all copies on the joining
	// nodes are reserved until then.
	target vbmap.Map
	// stale has the nodes whose copies the last repair has found stale, by vbucket.
	stale map[uint16][]string
	// marked lists the nodes whose old copies all count as stale: see [reservations.MarkStale].
	marked []string
}

// Reserve keeps repairs from deleting the reusable old copies on the joining nodes, until
// [reservations.EndReservations] is called. The nodes are added to those that earlier calls have
// reserved.
//
// The argument target is the rebalance's target map, or nil if that isn't known yet. If it is set,
// a copy is only kept if that map assigns its vbucket to its node. That also applies to the nodes
// from earlier calls.
func (r *reservations) Reserve(bucket string, joining []string, target vbmap.Map) {
	r.change(bucket, func(reserved *reservation) {
		reserved.nodes = lists.Union(reserved.nodes, joining)
		reserved.target = target
	})
}

// MarkStale makes all old copies on the given joining nodes count as stale, whatever their seqnos
// are. It is for nodes that have been away since before the last raise of a maximum TTL.
func (r *reservations) MarkStale(bucket string, joining []string) {
	r.change(bucket, func(reserved *reservation) { reserved.marked = lists.Union(reserved.marked, joining) })
}

func (r *reservations) change(bucket string, edit func(*reservation)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byBucket == nil {
		r.byBucket = map[string]reservation{}
	}
	reserved := r.byBucket[bucket]
	edit(&reserved)
	r.byBucket[bucket] = reserved
}

func (r *reservations) isMarkedStale(bucket, node string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Contains(r.byBucket[bucket].marked, node)
}

// Reserved returns the nodes whose copies of a bucket are reserved.
func (r *reservations) Reserved(bucket string) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.byBucket[bucket].nodes)
}

// EndReservations lets the next repair delete the copies that no move has used.
func (r *reservations) EndReservations() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.byBucket = nil
}

func (r *reservations) reservedNodes(bucket string, vb uint16) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	reserved := r.byBucket[bucket]
	if int(vb) >= len(reserved.target) {
		return slices.Clone(reserved.nodes)
	}
	return lists.Intersect(reserved.nodes, reserved.target[vb])
}

// Stale returns the nodes whose copies a move has to delete instead of reusing them, according to
// the last repair.
func (r *reservations) Stale(bucket string, vb uint16) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byBucket[bucket].stale[vb]
}

func (r *reservations) noteStale(bucket string, decisions []Decision) {
	r.mu.Lock()
	defer r.mu.Unlock()
	reserved, ok := r.byBucket[bucket]
	if !ok {
		return
	}
	reserved.stale = map[uint16][]string{}
	for _, d := range decisions {
		reserved.stale[d.VB] = d.Stale
	}
	r.byBucket[bucket] = reserved
}
