package insync

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A copy is in sync if it has every change that was acknowledged more than [maxLag] ago. That can't
// be determined after a failure, because all surviving copies may have missed the same change. So
// the tracker records a [Gap] as soon as a copy falls behind, while some copy still has every
// change.
//
// A copy is in one of three states: "in sync" if it has no Gap, "forgot" if it may even lack
// durable writes that it has confirmed, and otherwise "behind". Each poll finds at most one event
// for each copy, and this table gives the copy's next state:
//
//	state \ event   fell behind   lost data   caught up
//	in sync         behind        forgot      in sync
//	behind          behind        forgot      in sync
//	forgot          forgot        forgot      in sync
//
// A copy that is only suspected of having lost data leaves the state "forgot" once the suspicion is
// disproved: see unchanged.go.
//
// The manager's own actions change the state too, between polls:
//
//   - A copy that joins a chain without being filled first, or that may be rolled back, can't be
//     trusted to have any particular write. It enters the state "forgot".
//   - A copy that a move has built enters the state "in sync".
//   - A copy that is made active enters the state "in sync". If it may lack changes, that is
//     recorded as a loss.

// Gap says that a copy may lack acknowledged changes.
type Gap struct {
	// Since is the earliest time at which a missing change may have been made. The copy has every
	// change that was acknowledged before then. Since is zero if that time is unknown, for example
	// because no manager was watching, or because the copy is missing.
	Since time.Time
	// Forgot means that the copy may even lack durable writes that it has confirmed. That is so if
	// its engine was killed or restarted with outdated data files, if it may have been rolled back,
	// or if it is new. When a failover checks that durable writes will survive, it counts such a
	// copy as lost.
	Forgot bool
	// Undecided means that Forgot was only set as a precaution after a restart. The vbucket's other
	// copies haven't all answered yet, and may still prove that this copy lost nothing: see
	// unchanged.go.
	//
	// Invariant: Undecided is only set together with Forgot.
	Undecided bool
	// Excluded means that no durable write depends on the replica. Either it is proved to be out of
	// its active's topology, or [Tracker.Dismiss] has found its confirmed writes on another copy. A
	// failover can therefore go ahead without hearing from this replica, but may lose plain writes
	// that no other copy has.
	//
	// Invariant: Excluded is cleared in the store before a topology that names the replica is sent.
	Excluded bool
}

// Gaps returns the gaps of a chain's copies, by node. A copy that is in sync has no entry.
func (t *Tracker) Gaps(vb uint16, chain vbmap.Chain) (found map[string]Gap) {
	for _, node := range chain {
		if gap, ok := t.gaps[Key{vb, node}]; ok {
			if found == nil {
				found = map[string]Gap{}
			}
			found[node] = gap
		}
	}
	return found
}

// ActiveHasGap reports whether any active copy in a map is not in sync.
func (t *Tracker) ActiveHasGap(chains vbmap.Map) bool {
	for key := range t.gaps {
		if int(key.VB) < len(chains) && chains[key.VB].Active() == key.Node {
			return true
		}
	}
	return false
}

func (t *Tracker) inSync(key Key) bool { _, behind := t.gaps[key]; return !behind }

func (t *Tracker) setGap(key Key, gap Gap) {
	was, had := t.gaps[key]
	t.gaps[key], t.dirty = gap, t.dirty || !had || was != gap
}

func (t *Tracker) closeGap(key Key) {
	t.dirty = t.dirty || !t.inSync(key)
	delete(t.gaps, key)
	delete(t.goals, key)
}

// MayRollBack records that a copy may lose writes that it has already confirmed to its active. It
// sets [Gap].Forgot, so that no failover relies on the copy until it has caught up again. Call it
// before allowing the copy to be rolled back or deleted.
func (t *Tracker) MayRollBack(key Key) {
	t.setGap(key, Gap{Since: t.gaps[key].Since, Forgot: true})
	delete(t.goals, key)
}

// Poll is the result of asking the nodes for their copies.
type Poll struct {
	// At is when the query was sent.
	At time.Time
	// Map is the bucket's map at that time.
	Map vbmap.Map
	// Target is the target map of an unfinished rebalance, or nil.
	Target vbmap.Map
	// Answers has an entry for each node that has answered.
	Answers map[string]workercmd.Copies
	// Successors has, by vbucket, the node to which a rebalance is moving the active, if the
	// vbucket will have no replicas: see [SoleSuccessor].
	Successors map[uint16]string
	// Heard lists the nodes that haven't answered, but may still be serving clients, because other
	// nodes receive traffic from their engines.
	Heard []string
	// Newest has the time of the newest change in the data files of each restarted node that
	// [Tracker.Suspects] has named. A zero time means that the files may lack changes of any age,
	// for example because they have been replaced. A node has no entry if the time couldn't be
	// read.
	Newest map[string]time.Time
}

// poll is a [Poll], together with the working state that the [Tracker] needs while it processes the
// answers.
type poll struct {
	Poll
	// before are the gaps as they were before this poll.
	before map[Key]Gap
	// restarts says, for each node that has answered, whether and how its engine has restarted
	// since the previous poll.
	restarts map[string]restart
	// suspect means that an engine may have crashed after clients were let into the bucket. The
	// crash may have wiped out everything that they wrote, so empty copies don't prove that the
	// bucket was never written to.
	suspect bool
}

// member identifies a copy in a chain, whether active or replica, and names the node that has the
// chain's active.
type member struct {
	Key
	active string
}

func (p *poll) hasAnswered(node string) bool               { _, ok := p.Answers[node]; return ok }
func (p *poll) copy(vb uint16, node string) workercmd.Copy { return p.Answers[node].Copies[vb] }

// serves reports whether clients can write to a copy.
func (p *poll) serves(vb uint16, node string) bool {
	return p.Answers[node].Admits && p.copy(vb, node).State == mcbp.VBucketActive
}

// follows reports whether a node's copy has a live stream from the node in the argument active.
func (p *poll) follows(vb uint16, node, active string) bool {
	return p.Answers[node].Streams[vb] == active
}

// isStreaming reports whether a replica streams from an active that serves clients.
func (p *poll) isStreaming(c member) bool {
	return p.serves(c.VB, c.active) && p.follows(c.VB, c.Node, c.active)
}

// storeInterval is how often the record is stored if nothing but the time of the last poll has
// changed. That time tells the next manager until when the copies were watched.
const storeInterval = time.Minute

// Observe evaluates a poll in full: it detects restarts, updates which copies are in sync, and
// works out which copies no longer count towards durable writes. Nothing else may have changed the
// bucket during the poll. For polls that may overlap with other operations, use [Tracker.Watch].
func (t *Tracker) Observe(in Poll) {
	p := &poll{Poll: in, restarts: map[string]restart{}}
	for name, newest := range p.Newest {
		t.backdate(name, newest, p.Answers[name])
	}
	admitted := slices.ContainsFunc(slices.Collect(maps.Values(t.incarnations)), func(inc incarnation) bool { return inc.Admitted })
	for name, answer := range p.Answers {
		_, known := t.incarnations[name]
		p.restarts[name] = t.detectRestart(name, answer)
		if known && p.restarts[name] != none && answer.Load != "" && !answer.Admits {
			t.noteUndeleted(p, name)
			t.noteUnadmitted(p, name)
		}
		p.suspect = p.suspect || (p.restarts[name].mayBeCrash() && ((known && admitted) || (!known && len(answer.Copies) > 0)))
		t.node(name).confirmed, t.node(name).unanswered = nil, time.Time{}
	}
	for _, name := range p.Map.Nodes() {
		if n := t.node(name); !p.hasAnswered(name) && n.unanswered.IsZero() {
			n.unanswered = p.At
		}
	}
	t.pruneUnadmitted(p)
	t.pruneDeleted(p)
	t.noteSignsOfLife(p)
	t.noteResumed(p)
	defer t.takeSnapshots(p)
	defer t.boundPurges(p)
	if !t.track(p) {
		return
	}
	var unsaved disks
	p.before = t.gaps
	if !t.isSteady(p, t.observed) {
		settled := !t.Unsettled()
		unsaved = t.judge(p)
		t.observed = t.keepIf(settled && len(unsaved) == 0, p)
	}
	t.advanceSavedUntil(p, unsaved)
	if t.noteSilence(p) || !maps.Equal(p.before, t.gaps) || t.dirty || p.At.Sub(t.noted) >= storeInterval {
		t.noted, t.dirty = p.At, true
	}
}

// judge uses a poll to update which copies are in sync, and which still count towards durable
// writes. It returns the changes that each node has yet to persist.
func (t *Tracker) judge(p *poll) disks {
	goals, disks := map[Key]uint64{}, disks{}
	t.gaps = make(map[Key]Gap, len(p.before))
	for i, chain := range p.Map {
		vb := uint16(i)
		for _, name := range chain.Members() { // the active comes first, so the replicas can depend on its new state
			c := member{Key{vb, name}, chain.Active()}
			gap, behind := t.nextGap(p, c, chain)
			if !behind {
				t.noteUnsaved(p, c, disks)
				continue
			}
			t.gaps[c.Key] = gap
			if name != c.active && p.serves(vb, c.active) {
				goals[c.Key] = p.copy(vb, c.active).HighSeqno
			}
		}
		if successor := p.Successors[vb]; p.serves(vb, successor) {
			t.noteUnsaved(p, member{Key{vb, successor}, successor}, disks)
		}
		t.prove(p, vb, chain)
		t.forgetRecommitted(p, vb, chain)
	}
	t.goals = goals
	return disks
}

// track turns on the tracking of out-of-sync copies if a poll shows that clients may have written
// to the bucket, and reports whether tracking is on. It is off for a new bucket, which has nothing
// to lose. Any of these signs turns it on:
//   - A copy has documents.
//   - All actives serve clients.
//   - An engine may have crashed, and so may have wiped out what clients wrote.
func (t *Tracker) track(p *poll) bool {
	if t.tracking && !t.recordLost {
		return true
	}
	served := true
	for i, chain := range p.Map {
		vb := uint16(i)
		served = served && p.serves(vb, chain.Active())
		if t.recordLost && p.serves(vb, chain.Active()) {
			// The tracker's stored record was unreadable, so every copy was marked as out of sync
			// as a precaution. An active that serves clients must be in sync, though: had it lost
			// data, the manager would have dealt with that before admitting clients.
			t.closeGap(Key{vb, chain.Active()})
		}
	}
	switch t.recordLost = false; {
	case t.tracking:
	case served || p.suspect || p.hasDocuments():
		t.tracking, t.dirty = true, true
	case all(p.Map.Nodes(), p.hasAnswered):
		// Every node has answered, and none has any documents in the bucket. So each node trivially
		// has all changes up to now on disk.
		for name := range p.Answers {
			t.savedUntil[name], t.node(name).persisting = p.At, persistGoal{began: p.At}
		}
	}
	return t.tracking
}

func (p *poll) hasDocuments() bool {
	for _, answer := range p.Answers {
		if traceOf(answer).Seqnos > 0 {
			return true
		}
	}
	return false
}

// nextGap returns whether a copy is out of sync after a poll, and if so, the [Gap] that describes
// what it may lack. It implements the state table at the top of this file.
func (t *Tracker) nextGap(p *poll, c member, chain vbmap.Chain) (gap Gap, behind bool) {
	gap, behind = p.before[c.Key]
	gap.Excluded = gap.Excluded && p.staysExcluded(c)
	since := t.inSyncUntil(c.Node)
	if behind {
		since = earlier(since, gap.Since)
	}
	_, activeBehind := p.before[Key{c.VB, c.active}]
	lagging := c.Node != c.active && t.isLagging(p, c)
	restart := intact
	if p.hasAnswered(c.Node) {
		restart = t.judgeRestart(p, c.Key, chain)
	}
	switch {
	case p.isStreaming(c) && t.hasCaughtUp(p, c) && !lagging && !activeBehind:
		return Gap{}, false
	case p.hasAnswered(c.Node) && p.copy(c.VB, c.Node).State == mcbp.VBucketMissing:
		return Gap{Forgot: true, Excluded: gap.Excluded}, true
	case p.successorForgot(c):
		return Gap{Forgot: true, Excluded: gap.Excluded}, true
	case restart != intact:
		// The copy may have lost writes in a restart. Set Undecided if there is no other reason to
		// think so, and the other copies could still disprove it. A later poll can then lift the
		// suspicion.
		waits := restart == undecided && (!behind || gap.Undecided || (!gap.Forgot && c.Node != c.active))
		return Gap{Since: since, Forgot: true, Undecided: waits, Excluded: gap.Excluded}, true
	case gap.Undecided && p.hasAnswered(c.Node):
		// The copy was suspected of having lost writes in a restart, but the other copies have now
		// shown that it hasn't. If it is the active, it is in sync again. A replica counts as
		// behind until it has shown that it has caught up.
		return Gap{Since: since, Excluded: gap.Excluded}, c.Node != c.active
	case !behind && (lagging || (c.Node != c.active && p.serves(c.VB, c.active) && !p.isStreaming(c))):
		return Gap{Since: since}, true
	}
	return gap, behind
}

// hasCaughtUp reports whether a replica has reached its active's high seqno. The active's seqno
// from the previous poll is good enough, because under load a replica may never match the current
// one.
func (t *Tracker) hasCaughtUp(p *poll, c member) bool {
	has := p.copy(c.VB, c.Node).Complete
	goal, hasGoal := t.goals[c.Key]
	// After a restart, the replica must not count as in sync until the manager has checked it and
	// readmitted clients. Seqnos alone don't show that, because replication into an incarnation
	// without an ID may have resumed before the check.
	return p.Answers[c.Node].Admits && (has >= p.copy(c.VB, c.active).HighSeqno || (hasGoal && has >= goal))
}

// Unsettled reports whether the tracker is waiting for later polls to show any of the following:
//   - A copy has caught up.
//   - A copy that has left its chain no longer counts towards durable writes.
//   - A new active has committed the durable writes that were pending when it was promoted.
func (t *Tracker) Unsettled() bool { return len(t.gaps)+len(t.departed)+len(t.inherited) > 0 }

// CatchingUp counts the replicas that are expected to catch up: they are not in sync, but their
// nodes answer, and their actives serve clients.
func (t *Tracker) CatchingUp() (count int) {
	for key := range t.goals {
		if t.node(key.Node).unanswered.IsZero() {
			count++
		}
	}
	return count
}
