package scrub

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// record decides which vbucket of a bucket is compared next. Since release 0.9, the struct is
// written to the store in this form.
//
// If the store is restored from an older copy, the outdated record does little harm: some
// comparisons are repeated, and the last pass looks older than it is.
type record struct {
	UUID string `json:"uuid"`
	// Since is when the record was created.
	Since time.Time `json:"since"`
	// Next is the next vbucket of the pass, and Stepped is when the pass reached the previous one.
	Next    int       `json:"next"`
	Stepped time.Time `json:"stepped"`
	// Urgent are the vbuckets that don't wait for the pass to reach them. WasUrgent means that the
	// last vbucket was one of them.
	Urgent    []uint16 `json:"urgent,omitempty"`
	WasUrgent bool     `json:"was_urgent,omitempty"`
	// Skipped lists the vbuckets that could not be compared. Problem is the most recent reason.
	Skipped []uint16 `json:"skipped,omitempty"`
	Problem string   `json:"problem,omitempty"`
	// Ended is when a pass last reached its end. That time is copied to the field Completed once no
	// vbuckets remain in Skipped.
	Ended     time.Time `json:"ended,omitzero"`
	Completed time.Time `json:"completed,omitzero"`
	// Differences repeats the findings for a manager of release 0.9.
	Differences []cluster.DifferingCopies `json:"differences,omitempty"`

	// Limits and Servers are the bucket's maximum TTLs and servers when it was last observed. Away
	// lists the former servers that may return with their old copies. Epoch is the bucket's epoch,
	// and is only updated while the bucket has findings.
	Limits  maxttl.Limits `json:"limits,omitzero"`
	Servers []string      `json:"servers"`
	Away    []string      `json:"away,omitempty"`
	Epoch   uint64        `json:"epoch,omitempty"`
}

// facts is what the manager knows about a bucket.
type facts struct {
	now     time.Time
	doc     store.BucketDoc
	limits  maxttl.Limits
	members []string
	found   findings.Bucket
	// idle means that no operation is changing the map.
	idle bool
}

// restPeriod is the pause after a comparison, and the interval that it was calculated for.
type restPeriod struct {
	until    time.Time
	interval time.Duration
}

// isOver reports whether the next comparison may begin, given the current interval.
func (r restPeriod) isOver(now time.Time, interval time.Duration) bool {
	return interval < r.interval || !now.Before(r.until)
}

// mayRead reports whether a node is fit for a comparison. A node that reports failed disk reads
// still counts as fit. Comparing a damaged copy causes such failures itself, so the comparison
// would otherwise never reach its result.
func mayRead(state cluster.NodeState, problem cluster.NodeProblem) bool {
	return state == cluster.NodeUp && (problem == "" || problem == cluster.NodeDiskFailing)
}

// observe updates the record from the facts. If a vbucket's copies are in doubt, it marks that
// vbucket as urgent.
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
	r.Differences, _ = f.found.Describe(f.doc.Map)
	if open := f.found.Open(); f.idle && len(open) > 0 && r.Epoch != f.doc.Epoch { // copies may have been moved or rebuilt
		r.Epoch = f.doc.Epoch
		for _, vb := range open {
			// A vbucket with an unreadable copy isn't made urgent, and waits for the regular pass.
			// Reading that copy again and again could make its disk seem to keep failing.
			if !slices.ContainsFunc(f.doc.Map[vb], f.found[vb].IsUnreadable) {
				r.Urgent = slices.Insert(without(r.Urgent, vb), 0, vb)
			}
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

// take returns the vbucket to compare now, if one is due. gap is the time between two steps of the
// pass.
//
// With each step of the pass, one skipped vbucket is also retried. If a step is due while there are
// urgent vbuckets, the two take turns, so that neither can hold up the other.
func (r *record) take(f facts, gap time.Duration) (vb uint16, due bool) {
	now := f.now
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
	vb = uint16(r.Next)
	r.WasUrgent = false
	r.Stepped = now
	r.Next = (r.Next + 1) % len(f.doc.Map)
	if r.Next == 0 {
		r.Ended = now
	}
	return vb, true
}

// isSkipped reports whether d is about a replica whose documents were not compared.
func isSkipped(d cluster.ReplicaDifference) bool {
	isEmptySlot := d.Kind == cluster.DiffersMissing && d.Replica == ""
	return d.Documents == 0 && !isEmptySlot
}

// handleCompared records the result for a vbucket that was taken.
func (r *record) handleCompared(vb uint16, result []cluster.ReplicaDifference) {
	isComplete := true
	for _, d := range result {
		if isSkipped(d) {
			isComplete = false
			r.Problem = fmt.Sprintf("vb %d: %s", vb, d.Text)
		}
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

func (r *record) status(now time.Time, interval time.Duration) *cluster.Comparison {
	return &cluster.Comparison{Completed: r.Completed, Problem: r.Problem, Overdue: now.Sub(cmp.Or(r.Completed, r.Since))/2 > interval}
}
