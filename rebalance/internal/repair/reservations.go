package repair

import (
	"slices"
	"sync"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// reservations protects the old copies on nodes that are joining a bucket, so that moves can resume
// from them instead of starting from scratch. These copies are in no chain yet, so a repair would
// otherwise delete them as leftovers.
//
// Reservations apply to all repairs of a [Repairer], including one that is already running when a
// node joins. They are only kept in memory. If they are lost, the copies merely have to be rebuilt.
type reservations struct {
	mu       sync.Mutex
	byBucket map[string]reservation
}

// reservation says which of a bucket's copies on joining nodes a repair must not delete, because a
// rebalance may reuse them.
type reservation struct {
	// nodes are the joining nodes.
	nodes []string
	// target is the rebalance's target map, or nil if none has been chosen yet. Once it is set, a
	// repair may delete those copies on the joining nodes that the map doesn't need.
	target vbmap.Map
	// stale has the nodes whose copies the last repair has found stale, by vbucket.
	stale map[uint16][]string
	// marked lists the nodes whose old copies all count as stale: see [reservations.MarkStale].
	marked []string
}

// Reserve keeps repairs from deleting the reusable copies on the joining nodes, until
// [reservations.EndReservations] is called. Each call adds nodes, and replaces the rebalance's
// target map.
//
// A copy is only kept if the target map assigns its vbucket to its node. Pass nil to keep all
// reusable copies while that map isn't known yet.
func (r *reservations) Reserve(bucket string, joining []string, target vbmap.Map) {
	r.change(bucket, func(reserved *reservation) {
		reserved.nodes = lists.Union(reserved.nodes, joining)
		reserved.target = target
	})
}

// MarkStale forces all old copies on the given joining nodes to be rebuilt. It is for nodes that
// may have missed an increase of a maximum TTL, and whose documents may therefore expire too early.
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

// EndReservations undoes all calls of [reservations.Reserve]. The next repair may then delete the
// old copies that the rebalance hasn't reused.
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

// Stale returns the nodes whose old copies of a vbucket can't safely catch up, as the last repair
// has found. A move must delete such a copy instead of reusing it.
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
