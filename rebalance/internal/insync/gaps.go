package insync

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A copy is in sync if it has every acknowledged change, except those of the last [maxLag]. A
// copy's own state doesn't show whether it is in sync. Nor does comparing the remaining copies, if
// all of them have missed the same change. So a gap is recorded early, while some copy still has
// every change. Each poll finds at most one event for each copy:
//
//	state \ event   fell behind   lost data   caught up
//	in sync         behind        forgot      in sync
//	behind          behind        forgot      in sync
//	forgot          forgot        forgot      in sync
//
// A copy that is only suspected of having lost data leaves the state "forgot" once the suspicion is
// disproved: see unchanged.go.
//
// Between polls, a copy that joins a chain or may be rolled back enters the state "forgot". A copy
// that a move has built enters "in sync". So does a copy that is made active: any changes that it
// lacks are recorded as a loss.

// Gap says that a copy may lack acknowledged changes.
type Gap struct {
	// Since is when the first of the missing changes may have been made. It is zero if no manager
	// was watching at that time.
	Since time.Time
	// Forgot means that the copy may even lack durable writes that it has confirmed: its engine was
	// killed or given older files, or it is new.
	Forgot bool
	// Undecided means that Forgot only holds until the other copies have answered: see
	// unchanged.go.
	Undecided bool
	// Excluded means that the replica is not a voter. A failover needn't wait for this replica, and
	// may lose changes that no other copy has.
	Excluded bool
}

// Gaps returns the gaps of a chain's copies, by node.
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

// MayRollBack gives a copy a gap with Forgot set. It must be called before the copy is allowed to
// lose writes that it has confirmed.
func (t *Tracker) MayRollBack(key Key) {
	t.setGap(key, Gap{Since: t.gaps[key].Since, Forgot: true})
	delete(t.goals, key)
}

// Poll is the result of asking the nodes for their copies.
type Poll struct {
	// At is when the query was sent.
	At      time.Time
	Map     vbmap.Map
	Answers map[string]workercmd.Copies
	// Successors maps each vbucket that has a [SoleSuccessor] to that node.
	Successors map[uint16]string
	// Heard lists the nodes that haven't answered, but may still be serving clients, because other
	// nodes receive traffic from their engines.
	Heard []string
	// Newest has, for each node from [Tracker.Suspects] that could be queried, the time of the
	// newest change in its files. The time is zero if the files are not the ones that the node last
	// used.
	Newest map[string]time.Time
}

// poll is a [Poll] while it is being evaluated.
type poll struct {
	Poll
	// before are the gaps as they were before this poll.
	before   map[Key]Gap
	restarts map[string]restart
	// suspect means that a node was killed after clients may have written to the bucket.
	suspect bool
}

// member is a copy in a chain.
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

func (p *poll) follows(vb uint16, node, active string) bool {
	return p.Answers[node].Streams[vb] == active
}

// isStreaming reports whether a replica streams from an active that serves clients.
func (p *poll) isStreaming(c member) bool {
	return p.serves(c.VB, c.active) && p.follows(c.VB, c.Node, c.active)
}

// storeInterval is how often the time of the last poll is stored, so that the next manager knows
// until when the copies were watched.
const storeInterval = time.Minute

// Observe evaluates a poll that was made while nothing else changed the bucket.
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

// judge updates the gaps and proofs of all copies, and returns the changes that each node has yet
// to persist.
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

// track starts tracking once clients may have written to the bucket: a copy has documents, all
// actives serve clients, or a crash may have left no trace of their writes. It returns t.tracking.
func (t *Tracker) track(p *poll) bool {
	if t.tracking && !t.recordLost {
		return true
	}
	served := true
	for i, chain := range p.Map {
		vb := uint16(i)
		served = served && p.serves(vb, chain.Active())
		if t.recordLost && p.serves(vb, chain.Active()) { // any loss was accepted before it admitted clients
			t.closeGap(Key{vb, chain.Active()})
		}
	}
	switch t.recordLost = false; {
	case t.tracking:
	case served || p.suspect || p.hasDocuments():
		t.tracking, t.dirty = true, true
	case all(p.Map.Nodes(), p.hasAnswered): // a silent node may have documents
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

// nextGap applies the table at the top of this file to a copy.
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
		// Only mark the gap as undecided if it has no cause other than this restart: the answers of
		// the other copies couldn't close it otherwise.
		waits := restart == undecided && (!behind || gap.Undecided || (!gap.Forgot && c.Node != c.active))
		return Gap{Since: since, Forgot: true, Undecided: waits, Excluded: gap.Excluded}, true
	case gap.Undecided && p.hasAnswered(c.Node): // a replica still has to show that it has caught up
		return Gap{Since: since, Excluded: gap.Excluded}, c.Node != c.active
	case !behind && (lagging || (c.Node != c.active && p.serves(c.VB, c.active) && !p.isStreaming(c))):
		return Gap{Since: since}, true
	}
	return gap, behind
}

// hasCaughtUp reports whether a replica has reached its active's seqno from this poll or the
// previous one. The previous poll counts because, under load, the replica may always trail the
// current one. A replica on a restarted node only counts once the node admits clients, because an
// agent of release 0.6 restores the stream before admission.
func (t *Tracker) hasCaughtUp(p *poll, c member) bool {
	has := p.copy(c.VB, c.Node).Complete
	goal, hasGoal := t.goals[c.Key]
	return p.Answers[c.Node].Admits && (has >= p.copy(c.VB, c.active).HighSeqno || (hasGoal && has >= goal))
}

// Unsettled reports whether further polls may close a gap, or complete a proof or an
// inherited write.
func (t *Tracker) Unsettled() bool { return len(t.gaps)+len(t.departed)+len(t.inherited) > 0 }

// CatchingUp counts the replicas that answer and are not in sync, although their active
// serves clients.
func (t *Tracker) CatchingUp() (count int) {
	for key := range t.goals {
		if t.node(key.Node).unanswered.IsZero() {
			count++
		}
	}
	return count
}
