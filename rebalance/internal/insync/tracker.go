package insync

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Tracker is all that a manager knows about the copies of one bucket. It is not safe
// for concurrent use.
type Tracker struct {
	facts
	evidence
	// dirty means that the facts have changed in a way that must be stored before the
	// manager acts on them.
	dirty bool
}

// Key identifies the copy of a vbucket on a node.
type Key struct {
	VB   uint16
	Node string
}

// facts are the part of the tracker's state that is stored, and remains valid for the next manager.
type facts struct {
	// tracking means that clients may have written to the bucket. Until then a missing copy has
	// lost nothing.
	tracking bool
	// epoch is the last epoch claimed by a manager that maintains these facts.
	epoch uint64
	// noted is the time of the last poll whose results were stored.
	noted time.Time

	// gaps has the copies that are not in sync.
	gaps map[Key]Gap
	// unadmitted has the seqnos that restarted actives had in their files: see unadmitted.go.
	unadmitted map[Key]uint64
	// departed has the voters outside each chain, or [unknownVoters]. The slices are never changed
	// in place.
	departed  map[uint16][]string
	inherited map[uint16]inheritance
	// purges limits which old copies may resume: see purges.go.
	purges map[uint16]purge
	// losses lists the changes that may be missing from all copies, oldest first.
	losses []cluster.PossibleLoss

	// incarnations has each node's incarnation as of the last poll, and traces a
	// summary of its copies.
	incarnations map[string]incarnation
	traces       map[string]branchSummary
	// savedUntil is the time up to which each node's copies have every acknowledged change on disk.
	savedUntil map[string]time.Time
	// silent has the nodes that neither answered the last poll nor were heard by others.
	silent map[string]bool
}

// evidence holds this manager's own observations. They would be out of date for the next manager,
// which gathers its own.
type evidence struct {
	nodes map[string]*node
	// heard is when the consumer of each link last heard from its producer.
	heard map[link]time.Time
	// goals has, for each copy with a gap, the seqno that its active had at the last poll.
	goals  map[Key]uint64
	proofs map[uint16]proof

	// handover is when the previous manager last stored the facts.
	handover time.Time
	// recordLost means that the stored facts were unreadable, and that there has been
	// no poll since.
	recordLost bool
	watched    watched
	// observed is the last poll in which [Tracker.Observe] found nothing to do: see steady.go.
	observed *Poll
}

// node is the evidence about one node.
type node struct {
	// lastAdmitting is the node's last answer while it admitted clients.
	lastAdmitting workercmd.Copies
	// stoppedCleanly means that the node's incarnation began after a clean stop.
	stoppedCleanly bool
	// refused is when the node was last found to refuse clients, outside of a poll.
	refused time.Time
	// interruption is set while the streams into the node are in doubt: see interrupted.go.
	interruption interruption
	// unanswered is when the node stopped answering, and serving is the last time at which it is
	// known to have admitted clients. Either may be zero.
	unanswered, serving time.Time
	// goneAtHandover means that the previous manager saw the node go down.
	goneAtHandover bool
	// storedUntil is the node's entry in savedUntil, as stored by the previous manager.
	storedUntil time.Time
	// snapshots holds the state of the node's copies at the last polls, oldest first. The slice is
	// never changed in place.
	snapshots  []snapshot
	persisting persistGoal
	// confirmed holds the seqnos that the node's agent has reported since the node last answered.
	// They are kept because an agent reports them only once.
	confirmed workercmd.Confirmed
}

// New returns the tracker for a bucket without a record.
func New() *Tracker {
	return &Tracker{
		facts: facts{
			gaps: map[Key]Gap{}, unadmitted: map[Key]uint64{}, departed: map[uint16][]string{}, inherited: map[uint16]inheritance{},
			incarnations: map[string]incarnation{}, traces: map[string]branchSummary{},
			savedUntil: map[string]time.Time{}, silent: map[string]bool{}, purges: map[uint16]purge{},
		},
		evidence: evidence{nodes: map[string]*node{}, heard: map[link]time.Time{}, goals: map[Key]uint64{}, proofs: map[uint16]proof{}},
	}
}

// Clone returns a tracker that can be changed without changing the original.
func (t *Tracker) Clone() *Tracker {
	c := *t
	c.gaps = maps.Clone(t.gaps)
	c.departed = maps.Clone(t.departed)
	c.inherited = maps.Clone(t.inherited)
	c.losses = cloneLosses(t.losses)
	c.incarnations = maps.Clone(t.incarnations)
	c.traces = maps.Clone(t.traces)
	c.savedUntil = maps.Clone(t.savedUntil)
	c.silent = maps.Clone(t.silent)
	c.unadmitted = maps.Clone(t.unadmitted)
	c.purges = maps.Clone(t.purges)
	c.nodes = maps.Clone(t.nodes)
	c.heard = maps.Clone(t.heard)
	c.goals = maps.Clone(t.goals)
	c.proofs = maps.Clone(t.proofs)
	for name, n := range t.nodes {
		c.nodes[name] = new(*n)
	}
	return &c
}

func (e *evidence) node(name string) *node {
	if e.nodes[name] == nil {
		e.nodes[name] = &node{}
	}
	return e.nodes[name]
}

func all(nodes []string, has func(node string) bool) bool {
	return !slices.ContainsFunc(nodes, func(node string) bool { return !has(node) })
}

func earlier(a, b time.Time) time.Time {
	return slices.MinFunc([]time.Time{a, b}, time.Time.Compare)
}

func later(a, b time.Time) time.Time {
	return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare)
}
