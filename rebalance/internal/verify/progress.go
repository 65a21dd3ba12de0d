package verify

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Replica is a replica that should exist according to the map.
type Replica struct {
	VB           uint16
	Active, Node string
}

// Verdict says whether one replica keeps up with its active, as determined by [Progress].
type Verdict struct {
	Replica
	Why Why
	// Behind is how far the replica is behind the seqno that its active had at the first poll.
	// Streaming means that it is receiving changes.
	Behind    uint64
	Streaming bool
	// Silent is the node that could not be queried, and Err is the reason.
	Silent string
	Err    error
}

// Why is the kind of a [Verdict].
type Why uint8

const (
	// Undecided means that another poll is needed.
	Undecided Why = iota
	// Equal means that the replica shares the active's history, and has all the changes that the
	// active had when the check began.
	Equal
	// Behind means that the replica lacks some of the changes that the active had when the check
	// began.
	Behind
	// OtherHistory means that the replica is on another branch of history, or is ahead
	// of its active.
	OtherHistory
	// Missing means that the copy is not there, or is not a replica.
	Missing
	// NoActive means that the replica cannot be compared: the active copy is not there,
	// or is not active.
	NoActive
	// NoAnswer means that the replica cannot be compared: a node does not answer.
	NoAnswer
)

// Poll has the nodes' reports about their copies, and the map as it was read afterwards.
type Poll struct {
	Map     vbmap.Map
	Answers map[string]workercmd.Copies
	Failed  map[string]error
}

// Progress checks whether a bucket's replicas keep up with their actives. The caller polls the
// nodes repeatedly, and passes each result to [Progress.Add]. A replica passes the check once it is
// on the same branch of history as its active, and has reached the seqno that the active had at the
// first poll.
type Progress struct {
	// stallTimeout is how long a replica may be behind without making progress.
	stallTimeout time.Duration
	replicas     map[Replica]*replica
}

// replica holds the observations of one replica.
type replica struct {
	verdict Verdict
	// begun is set once the replica has been polled. goal is the active's seqno at that first poll.
	// high is the replica's latest seqno, and since is when the replica reached it.
	begun      bool
	goal, high uint64
	since      time.Time
	// ahead is 0 until a poll shows the replica ahead of its active, and is then set to the
	// replica's seqno. One such poll proves nothing, because the active may just have been queried
	// first. If the active is still below this seqno at the next poll, the replica has diverged.
	ahead uint64
}

// NewProgress starts a comparison.
func NewProgress(stallTimeout time.Duration) *Progress {
	return &Progress{stallTimeout: stallTimeout, replicas: map[Replica]*replica{}}
}

// Add updates the verdicts on the replicas with the nodes' reports in l. It returns true if the
// caller should poll the nodes again, because some verdict isn't final yet.
func (p *Progress) Add(l Poll, now time.Time) (again bool) {
	wanted := map[Replica]bool{}
	for vb, chain := range l.Map {
		for _, node := range chain.Replicas() {
			r := Replica{VB: uint16(vb), Active: chain.Active(), Node: node}
			wanted[r] = true
			if p.replicas[r] == nil {
				p.replicas[r] = &replica{verdict: Verdict{Replica: r}}
			}
		}
	}
	maps.DeleteFunc(p.replicas, func(r Replica, _ *replica) bool { return !wanted[r] }) // forget replicas that have moved
	for _, r := range p.replicas {
		if r.verdict.Why != Equal {
			again = !r.judge(l, now, p.stallTimeout) || again
		}
	}
	return again
}

// judge updates the replica's verdict from the poll l, and reports whether the verdict is final.
func (r *replica) judge(l Poll, now time.Time, stallTimeout time.Duration) (final bool) {
	v := &r.verdict
	for _, node := range []string{v.Active, v.Node} {
		if err := l.Failed[node]; err != nil {
			v.Why = NoAnswer
			v.Silent = node
			v.Err = err
			return true
		}
	}
	active, vbCopy := l.Answers[v.Active].Copies[v.VB], l.Answers[v.Node].Copies[v.VB]
	v.Streaming = l.Answers[v.Node].Streams[v.VB] == v.Active
	if !r.begun {
		r.begun, r.since = true, now
	}
	if r.goal == 0 && active.State == mcbp.VBucketActive {
		r.goal = active.HighSeqno
	}
	if vbCopy.HighSeqno != r.high {
		r.high, r.since = vbCopy.HighSeqno, now
	}
	waited := now.Sub(r.since) >= stallTimeout
	v.Behind = 0
	switch {
	case active.State != mcbp.VBucketActive:
		v.Why = NoActive
	case vbCopy.State != mcbp.VBucketReplica:
		v.Why = Missing
	case vbCopy.UUID != active.UUID, r.ahead > active.HighSeqno:
		v.Why = OtherHistory
	case min(vbCopy.Complete, vbCopy.HighSeqno) < r.goal:
		v.Why, v.Behind = Behind, r.goal-min(vbCopy.Complete, vbCopy.HighSeqno)
	case vbCopy.HighSeqno > active.HighSeqno:
		r.ahead = vbCopy.HighSeqno // the active must have reached this seqno by the next poll
		v.Why = Undecided
		return false
	default:
		v.Why = Equal
		return true
	}
	return waited
}

// Verdicts returns a [Verdict] for each replica, which says whether it keeps up with its active.
// The slice is sorted by vbucket, and then by node.
func (p *Progress) Verdicts() []Verdict {
	verdicts := make([]Verdict, 0, len(p.replicas))
	for _, r := range p.replicas {
		verdicts = append(verdicts, r.verdict)
	}
	slices.SortFunc(verdicts, func(a, b Verdict) int { return cmp.Or(cmp.Compare(a.VB, b.VB), cmp.Compare(a.Node, b.Node)) })
	return verdicts
}
