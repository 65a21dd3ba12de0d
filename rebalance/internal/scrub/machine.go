package scrub

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// maxDifferences bounds the size of a record.
const maxDifferences = 4096

// record decides which vbucket of a bucket is compared next, and has the results. It is stored as
// it is, since 0.9.
type record struct {
	UUID string `json:"uuid"`
	// Since is when the record was created.
	Since time.Time `json:"since"`
	// Next is the next vbucket of the pass, and Stepped is when the previous one had its turn.
	Next    int       `json:"next"`
	Stepped time.Time `json:"stepped"`
	// Urgent are the vbuckets that don't wait for their turn. WasUrgent means that the last
	// vbucket was one of them.
	Urgent    []uint16 `json:"urgent,omitempty"`
	WasUrgent bool     `json:"was_urgent,omitempty"`
	// Skipped could not be compared, most recently because of Problem.
	Skipped []uint16 `json:"skipped,omitempty"`
	Problem string   `json:"problem,omitempty"`
	// Ended is when a pass last reached its end. It becomes Completed once Skipped is empty.
	Ended     time.Time `json:"ended,omitzero"`
	Completed time.Time `json:"completed,omitzero"`
	// Differences has the oldest results first.
	Differences []cluster.DifferingCopies `json:"differences,omitempty"`

	// Limits and Servers are as last observed. Away are the former servers that may return with
	// their old copies. Epoch is the bucket's, and is only updated while there are differences.
	Limits  maxttl.Limits `json:"limits,omitzero"`
	Servers []string      `json:"servers"`
	Away    []string      `json:"away,omitempty"`
	Epoch   uint64        `json:"epoch,omitempty"`
}

// departure is a copy that has left its chain.
type departure struct {
	vb   uint16
	node string
}

// facts is what the manager knows about a bucket.
type facts struct {
	now     time.Time
	doc     store.BucketDoc
	limits  maxttl.Limits
	members []string
	// idle means that no operation is changing the map.
	idle bool
}

// observe marks the vbuckets as urgent whose copies are in doubt.
func (r *record) observe(f facts) {
	if r.UUID != f.doc.UUID || r.Since.IsZero() {
		*r = record{UUID: f.doc.UUID, Since: f.now, Stepped: f.now, Limits: f.limits}
	}
	if r.Stepped.After(f.now) { // the previous manager's clock was ahead
		r.Stepped = f.now
	}
	r.Away = lists.Intersect(lists.Union(r.Away, lists.Exclude(r.Servers, f.doc.Servers...)), f.members)
	r.Servers = f.doc.Servers
	var returned []string
	if f.idle {
		returned = lists.Intersect(r.Away, f.doc.Servers)
		r.Away = lists.Exclude(r.Away, returned...)
	}
	raised := f.limits.Exceed(r.Limits)
	r.Limits = f.limits
	for vb, chain := range f.doc.Map {
		if raised || slices.ContainsFunc(returned, chain.Contains) {
			r.hurry(uint16(vb))
		}
	}
	if f.idle && len(r.Differences) > 0 && r.Epoch != f.doc.Epoch { // copies may have been moved, rebuilt or flushed
		r.Epoch = f.doc.Epoch
		for _, d := range r.Differences {
			r.Urgent = slices.Insert(without(r.Urgent, d.VB), 0, d.VB)
		}
	}
}

// handleDepartures forgets the differences of copies that have left their chains. A later copy on
// the same node is usually a new one, but it is compared soon in case it isn't.
func (r *record) handleDepartures(departures []departure) {
	for _, left := range departures {
		isAffected := func(d cluster.DifferingCopies) bool { return d.VB == left.vb && slices.Contains(d.Nodes, left.node) }
		if slices.ContainsFunc(r.Differences, isAffected) {
			r.Differences = slices.DeleteFunc(r.Differences, isAffected)
			r.hurry(left.vb)
		}
	}
}

func (r *record) hurry(vb uint16) {
	if !slices.Contains(r.Urgent, vb) {
		r.Urgent = append(r.Urgent, vb)
	}
}

func without(vbs []uint16, vb uint16) []uint16 {
	return slices.DeleteFunc(vbs, func(other uint16) bool { return other == vb })
}

// take returns the vbucket to compare now, if one is due. gap is the time between two turns.
//
// With each turn, one skipped vbucket is retried, and one difference is checked again: clients may
// have overwritten the documents. Turns that are due alternate with urgent vbuckets, so that
// neither can hold up the other.
func (r *record) take(now time.Time, gap time.Duration, vbuckets int) (vb uint16, due bool) {
	waited := now.Sub(r.Stepped)
	if len(r.Urgent) > 0 && (waited < gap || !r.WasUrgent) {
		r.WasUrgent = true
		return r.Urgent[0], true
	}
	if waited < gap {
		return 0, false
	}
	if len(r.Skipped) > 0 {
		r.hurry(r.Skipped[0])
	}
	if len(r.Differences) > 0 {
		r.hurry(r.Differences[0].VB)
	}
	vb = uint16(r.Next)
	r.WasUrgent = false
	r.Stepped = now
	r.Next = (r.Next + 1) % vbuckets
	if r.Next == 0 {
		r.Ended = now
	}
	return vb, true
}

// handleCompared records the result for a vbucket that was taken. A known difference stays until
// its vbucket is found equal, or other differences replace it.
func (r *record) handleCompared(vb uint16, epoch uint64, result []cluster.ReplicaDifference) {
	var found []cluster.DifferingCopies
	isComplete := true
	for _, d := range result {
		switch {
		case d.Documents > 0:
			found = append(found, cluster.DifferingCopies{
				VB: vb, Nodes: []string{d.Active, d.Replica}, Kind: d.Kind, Documents: d.Documents, Keep: d.Keep,
			})
		case d.Kind != cluster.DiffersMissing || d.Replica != "": // an empty slot has nothing to compare
			isComplete = false
			r.Problem = fmt.Sprintf("vb %d: %s", vb, d.Text)
		}
	}
	if len(r.Differences) == 0 {
		r.Epoch = epoch
	}
	if isComplete || found != nil {
		r.Differences = append(slices.DeleteFunc(r.Differences, func(d cluster.DifferingCopies) bool { return d.VB == vb }), found...)
		r.Differences = r.Differences[:min(len(r.Differences), maxDifferences)]
	}
	r.Urgent = without(r.Urgent, vb)
	r.Skipped = without(r.Skipped, vb)
	if !isComplete {
		r.Skipped = append(r.Skipped, vb)
	}
	if len(r.Skipped) == 0 {
		r.Problem = ""
		r.Completed = r.Ended
	}
}

// status leaves out the differences of copies that are no longer in the map.
func (r *record) status(doc store.BucketDoc, now time.Time, interval time.Duration) *cluster.Comparison {
	c := &cluster.Comparison{Completed: r.Completed, Problem: r.Problem, Overdue: now.Sub(cmp.Or(r.Completed, r.Since))/2 > interval}
	for _, d := range r.Differences {
		if int(d.VB) >= len(doc.Map) || len(lists.Exclude(d.Nodes, doc.Map[d.VB]...)) > 0 {
			continue
		}
		if !doc.Map[d.VB].Contains(d.Keep) {
			d.Keep = ""
		}
		c.Differences = append(c.Differences, d)
	}
	slices.SortStableFunc(c.Differences, func(a, b cluster.DifferingCopies) int { return cmp.Compare(a.VB, b.VB) })
	return c
}
