package scrub

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// progress is the state of one bucket's background comparison, from which the next vbucket to
// compare is chosen. It is kept in the store.
type progress struct {
	UUID string `json:"uuid"`
	// Since is when the record was created.
	Since time.Time `json:"since"`
	// Next and Stepped track the regular pass, which compares all vbuckets in order. Next is the
	// vbucket whose turn comes next. Stepped is when the previous vbucket had its turn.
	Next    int       `json:"next"`
	Stepped time.Time `json:"stepped"`
	// Urgent lists the vbuckets that are compared out of turn, without waiting for the regular pass
	// over the bucket. WasUrgent means that the most recently compared vbucket came from this list.
	Urgent    []uint16 `json:"urgent,omitempty"`
	WasUrgent bool     `json:"was_urgent,omitempty"`
	// Skipped lists the vbuckets that could not be compared. Problem is the most recent reason.
	Skipped []uint16 `json:"skipped,omitempty"`
	Problem string   `json:"problem,omitempty"`
	// Ended is when the scrubber last finished a pass over the bucket, even if it skipped some
	// vbuckets. Completed is set to Ended once no skipped vbuckets remain to be compared.
	Ended     time.Time `json:"ended,omitzero"`
	Completed time.Time `json:"completed,omitzero"`

	// These fields hold earlier facts about the bucket, so that [progress.observe] can notice
	// changes:
	//   - Limits has the bucket's maximum TTLs.
	//   - Servers lists the bucket's servers.
	//   - Away lists its former servers, which may return with their old copies.
	//   - Epoch is the bucket's epoch when observe last dealt with differing or unreadable copies.
	//     If the epoch has changed since, those copies may have been moved or rebuilt.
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

// restPeriod is the scrubber's pause after a comparison. Its length depends on the configured scrub
// interval, so the pause ends early if that interval is lowered.
type restPeriod struct {
	until    time.Time
	interval time.Duration
}

// isOver reports whether the pause has ended, so that the next comparison may begin. It is given
// the currently configured time for one pass over a bucket. If that setting has been lowered since
// the pause began, the pause ends at once.
func (r restPeriod) isOver(now time.Time, interval time.Duration) bool {
	return interval < r.interval || !now.Before(r.until)
}

// mayRead reports whether a node is healthy enough for its copies to be compared. The only problem
// that it tolerates is a failing disk. Reading a damaged copy makes the node report failed disk
// reads, so without that exception the comparison would abort itself before it had a result.
func mayRead(state cluster.NodeState, problem cluster.NodeProblem) bool {
	return state == cluster.NodeUp && (problem == "" || problem == cluster.NodeDiskFailing)
}

// observe adds vbuckets to r.Urgent, so that their copies are compared with each other without
// waiting for their turn. It does so after these changes to the bucket:
//   - A maximum TTL was raised, and some copies may have missed the change.
//   - A node has returned, possibly with its old copies.
//   - Copies that were found to differ may have been moved or rebuilt.
func (r *progress) observe(f facts) {
	if r.UUID != f.doc.UUID || r.Since.IsZero() {
		*r = progress{UUID: f.doc.UUID, Since: f.now, Stepped: f.now, Limits: f.limits}
	}
	r.Stepped = clocks.NotAfter(r.Stepped, f.now)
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
	if open := f.found.Open(); f.idle && len(open) > 0 && r.Epoch != f.doc.Epoch { // copies may have been moved or rebuilt
		r.Epoch = f.doc.Epoch
		for _, vb := range open {
			// Don't schedule an early comparison if a copy is unreadable. Each comparison causes
			// failed reads, and too many could make the node's disk look broken.
			if !slices.ContainsFunc(f.doc.Map[vb], f.found[vb].IsUnreadable) {
				r.Urgent = slices.Insert(without(r.Urgent, vb), 0, vb)
			}
		}
	}
}

func (r *progress) hurry(vb uint16) {
	if !slices.Contains(r.Urgent, vb) {
		r.Urgent = append(r.Urgent, vb)
	}
}

func without(vbs []uint16, vb uint16) []uint16 {
	return slices.DeleteFunc(vbs, func(other uint16) bool { return other == vb })
}

// take returns the next vbucket to compare, if one is due. There are two sources: the list
// r.Urgent, and the regular pass, which visits all vbuckets in order, with the given time between
// them. If both have a vbucket that is due, they take turns, so that neither starves.
//
// At each step of the regular pass, take also schedules a retry of one vbucket that couldn't be
// compared earlier, by adding it to r.Urgent.
func (r *progress) take(f facts, gap time.Duration) (vb uint16, due bool) {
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

// isSkipped reports whether an entry in a comparison's result means that a replica's documents
// could not be compared. An empty slot in the chain doesn't count, since it has no replica to
// compare.
func isSkipped(d cluster.ReplicaDifference) bool {
	isEmptySlot := d.Kind == cluster.DiffersMissing && d.Replica == ""
	return d.Documents == 0 && !isEmptySlot
}

// handleCompared records the result of comparing a vbucket that [progress.take] has returned.
func (r *progress) handleCompared(vb uint16, result []cluster.ReplicaDifference) {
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

func (r *progress) status(now time.Time, interval time.Duration) *cluster.Comparison {
	return &cluster.Comparison{Completed: r.Completed, Problem: r.Problem, Overdue: now.Sub(cmp.Or(r.Completed, r.Since))/2 > interval}
}
