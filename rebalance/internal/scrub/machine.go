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
	// A pass compares all vbuckets of the bucket in order. Next is the vbucket that the pass
	// compares next, and Stepped is when it got to the vbucket before that one.
	Next    int       `json:"next"`
	Stepped time.Time `json:"stepped"`
	// Urgent lists the vbuckets that are compared out of turn, without waiting for the regular pass
	// over the bucket. WasUrgent means that the most recently compared vbucket came from this list.
	Urgent    []uint16 `json:"urgent,omitempty"`
	WasUrgent bool     `json:"was_urgent,omitempty"`
	// Skipped lists the vbuckets that could not be compared. Problem is the most recent reason.
	Skipped []uint16 `json:"skipped,omitempty"`
	Problem string   `json:"problem,omitempty"`
	// Ended is when the regular pass last reached the bucket's final vbucket. The pass only counts
	// as complete once the vbuckets in Skipped have been compared too. Completed is then set to the
	// time in Ended.
	Ended     time.Time `json:"ended,omitzero"`
	Completed time.Time `json:"completed,omitzero"`
	// Differences duplicates the differences that package findings stores for the bucket. It is
	// only there for managers of release 0.9, which read them from this record.
	Differences []cluster.DifferingCopies `json:"differences,omitempty"`

	// Limits and Servers are the bucket's maximum TTLs and its servers, as [record.observe] last
	// saw them. Away lists the nodes that have stopped being servers of the bucket, and may return
	// with their old copies.
	//
	// Epoch is the last seen value of the bucket's epoch. A new epoch shows that copies may have
	// been moved or rebuilt. The field is only updated while the bucket has findings, that is,
	// copies that are known to differ or to be unreadable.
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

// isOver reports whether the pause is over, so that the next comparison may begin. The argument
// interval is the currently configured time for one pass over a bucket. If that has been shortened
// since the pause was calculated, the pause ends at once.
func (r restPeriod) isOver(now time.Time, interval time.Duration) bool {
	return interval < r.interval || !now.Before(r.until)
}

// mayRead reports whether a node is healthy enough for its copies to be compared. The only problem
// that it tolerates is a failing disk. Reading a damaged copy makes the node report failed disk
// reads, so without that exception the comparison would abort itself before it had a result.
func mayRead(state cluster.NodeState, problem cluster.NodeProblem) bool {
	return state == cluster.NodeUp && (problem == "" || problem == cluster.NodeDiskFailing)
}

// observe updates the record from the current facts about the bucket. If something has happened
// that may have changed how a vbucket's copies compare, it adds that vbucket to r.Urgent, so that
// it is compared out of turn.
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

// take returns the vbucket to compare now, if one is due. It comes either from r.Urgent, or from
// the regular pass, which compares all vbuckets in order. The argument gap is the time between two
// vbuckets of that pass.
//
// If both have a vbucket that is due, they take turns, so that neither can hold up the other. Each
// time the pass advances, one vbucket from r.Skipped is made urgent, so that it is retried.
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

// handleCompared records the result of comparing a vbucket that [record.take] has returned.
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
