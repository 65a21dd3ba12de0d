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
	calibration calibration

	facts
	evidence
	// dirty means that the facts have changed in a way that must be stored before the manager acts
	// on them. [Tracker.TakeRecord] clears it, and [Tracker.NotStored] sets it again if the write
	// fails. Changes that the next manager can safely miss, such as growing seqnos, don't set it.
	// They are stored with the next record.
	dirty bool
}

// Key identifies the copy of a vbucket on a node.
type Key struct {
	VB   uint16
	Node string
}

// facts are the part of the tracker's state that is stored, and remains valid for the next manager.
// record.go has their stored form.
type facts struct {
	// tracking means that clients may have written to the bucket. Until then there is nothing to
	// lose, so polls mark no copy as out of sync, even if it is missing. Once set, tracking stays
	// set.
	tracking bool
	// epoch is the latest bucket epoch that these facts account for. If the bucket's epoch is
	// higher, its chains may have changed unrecorded: see [Tracker.CheckEpoch].
	epoch uint64
	// noted is the time of the last poll whose results were stored. [Tracker.Observe] renews it
	// whenever there is anything new to store, and otherwise after [storeInterval].
	noted time.Time

	// gaps describes what each out-of-sync copy may lack. A copy in a chain is in sync if and only
	// if it has no entry. For a copy outside its chain, a missing entry means nothing, because
	// [Tracker.Observe] drops such entries.
	gaps map[Key]Gap
	// unadmitted maps each restarted active to the seqno that it had on disk at startup. The entry
	// normally stays until a repair has compared that seqno with the other copies, which it does
	// before it admits clients to the active: see unadmitted.go.
	//
	// Invariant: the node of each entry also has an entry in the field incarnations.
	unadmitted map[Key]uint64
	// deleted has the unadmitted copies that a repair has deleted, until their successors are on
	// disk: see deleted.go. The same invariant holds.
	deleted map[Key]deletedCopy
	// departed lists, by vbucket, the nodes that have left the chain, but that the active may still
	// count towards the majority for a durable write. The entry [unknownVoters] stands for further
	// such nodes whose names aren't known.
	//
	// Invariant: a node is added before the map drops it, and only removed by [Tracker.prove] or
	// [Tracker.Moved]. Clones of the tracker share the slices, so these are never changed in place.
	departed map[uint16][]string
	// inherited has an entry for each vbucket whose active may have uncommitted durable writes from
	// before its promotion or restart. The entry is added before that active serves clients. It is
	// removed once a majority has confirmed those writes, or a move has completed.
	inherited map[uint16]inheritance
	// purges holds each vbucket's purge seqno. The vbucket's copies may lack tombstones up to that
	// seqno, so a returning copy that resumed its stream from a lower one could miss deletions: see
	// purges.go.
	purges map[uint16]purge
	// losses is the history of possible losses, oldest first. Each entry stands for acknowledged
	// changes that may be missing from all copies of some vbuckets. It is reported until an
	// operator acknowledges it, or it expires. There are at most [maxLosses] entries.
	losses []cluster.PossibleLoss

	// incarnations has each node's last known incarnation. An answer with another ID reveals a
	// restart.
	incarnations map[string]incarnation
	// The field traces holds a [branchSummary] of each node's last reply to a poll. After a
	// restart, new failover UUIDs or lower seqnos show that the engine didn't stop cleanly.
	traces map[string]branchSummary
	// savedUntil has a time for each node. Every change that was acknowledged before that time is
	// on disk in those of the node's copies that are in sync, so a crash can only lose later
	// changes. The zero time means that nothing is known.
	//
	// The time normally advances with each poll. It moves back if the node's files turn out to have
	// been replaced with older ones. It also moves back if a lagging copy has caught up, but
	// doesn't have the older changes on disk yet.
	savedUntil map[string]time.Time
	// silent is true for the nodes that neither answered the last poll nor were heard by other
	// nodes. It is stored, so that the next manager knows which nodes were already down.
	silent map[string]bool
}

// evidence holds this manager's own observations. They would be out of date for the next manager,
// which gathers its own.
type evidence struct {
	// nodes has the evidence about each node. Use [evidence.node], which creates missing entries.
	nodes map[string]*node
	// heard is when the consumer of each link last heard from its producer.
	heard map[link]time.Time
	// goals holds the seqno that an out-of-sync replica must reach to count as caught up. This is
	// normally its active's high seqno at the previous poll. A poll sets no goal if the active
	// isn't serving clients.
	goals map[Key]uint64
	// proofs holds, by vbucket, the unfinished check that the remaining replicas have every durable
	// write that a removed replica has confirmed. Discarding a [proof] is always safe, because the
	// tracker then keeps assuming that they don't.
	proofs map[uint16]proof

	// handover approximates when this manager took over from the previous one. It is the time of
	// the last poll that the previous manager stored, or zero if that is unknown. It has nothing to
	// do with a node handing over its actives.
	handover time.Time
	// recordLost means that the stored record was unreadable, so that [Load] has marked every copy
	// as not in sync. The first call of [Tracker.Observe] clears this flag, and marks the actives
	// that serve clients as in sync again.
	recordLost bool
	// watched is what the last periodic poll has shown. [Tracker.Watch] sets it.
	watched watched
	// observed is the last poll that [Tracker.Observe] evaluated in full, or nil if that poll
	// showed anything unresolved. Observe skips its loop over the vbuckets while later polls have
	// the same result: see steady.go.
	observed *Poll
}

// node is the evidence about one node.
type node struct {
	// lastAdmitting is the last answer that [Tracker.Observe] has had from the node while the node
	// admitted clients. It is the zero value if this manager has seen no such answer.
	lastAdmitting workercmd.Copies
	// stoppedCleanly means that the engine's last restart followed a clean stop. It isn't stored,
	// so it is false if an earlier manager detected that restart.
	stoppedCleanly bool
	// The field refused is when the node was last found closed to clients between two polls. It is
	// superseded once a later poll finds the node open again.
	refused time.Time
	// interruption is set after an event that may have ended the streams into the node, such as a
	// restart of its agent. It is cleared once a poll shows all those streams again: see
	// interrupted.go.
	interruption interruption
	// The field unanswered is when the node began to miss polls, or zero while it answers. Only the
	// polls that are passed to [Tracker.Observe] count.
	//
	// The field serving is the latest time at which the node may have served clients, or zero if
	// this manager doesn't know. If the node is lost, the replicas of its actives must have kept up
	// until that time to count as in sync.
	unanswered, serving time.Time
	// goneAtHandover means that the node was already down when this manager took over from the
	// previous one, according to the record that the previous manager stored.
	goneAtHandover bool
	// storedUntil is the time up to which the node had persisted all changes, according to the
	// previous manager. [Tracker.provedUntil] distrusts this time, because that manager's clock may
	// have been ahead of ours.
	storedUntil time.Time
	// snapshots holds the node's recent poll results, oldest first, for measuring how far replicas
	// lag behind this node: see lag.go. Polls are left out if the node wasn't serving clients.
	//
	// Clones of the tracker share the slice, so it is never changed in place.
	snapshots []snapshot
	// persisting holds the seqnos that an earlier poll found unpersisted. Once they are on disk,
	// the node is known to have persisted every change from before that poll.
	persisting persistGoal
	// confirmed holds, by vbucket, the highest seqno that the node's replica may have confirmed to
	// its active. With these seqnos, a failover may be able to go ahead although the node's engine
	// doesn't answer: see [Tracker.Dismiss].
	//
	// The node's agent reports these seqnos only once, so they are kept until the engine answers
	// again.
	confirmed workercmd.Confirmed
}

// New returns an empty tracker, for a bucket about which nothing has been stored yet.
func New() *Tracker {
	return &Tracker{
		gaps: map[Key]Gap{}, unadmitted: map[Key]uint64{}, departed: map[uint16][]string{}, inherited: map[uint16]inheritance{},
		deleted: map[Key]deletedCopy{}, incarnations: map[string]incarnation{}, traces: map[string]branchSummary{},
		savedUntil: map[string]time.Time{}, silent: map[string]bool{}, purges: map[uint16]purge{},
		nodes: map[string]*node{}, heard: map[link]time.Time{}, goals: map[Key]uint64{}, proofs: map[uint16]proof{},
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
	c.deleted = maps.Clone(t.deleted)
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
