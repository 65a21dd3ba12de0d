package dcp

import (
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

// managerSim is a manager machine with everything around it: callers of several epochs,
// replications that start, connect, crash, give up and stop, and an engine with streams. It keeps
// its own model of the expected state.
type managerSim struct {
	t   *rapid.T
	m   *managerMachine
	now time.Time

	replications map[replicationKey]*simReplication
	streams      map[uint16]replicationKey
	// outcomes are the results that goroutines of the process will report.
	outcomes []func(err error)

	ids     callID
	waiting map[callID]bool
	owners  map[uint16]simOwner
	// preparing are the calls that wait for an epoch. failed are the takeovers that may be running
	// in the engine, with their incarnation. prepared means that the last epoch requested is
	// prepared.
	preparing map[callID]bool
	failed    map[simTakeover]uint64
	prepared  bool
}

type simTakeover struct {
	vb  uint16
	key replicationKey
}

type simOwner struct {
	name  string
	epoch uint64
}

type simReplication struct {
	phase       replicationPhase // starting, connecting, up or stopping
	incarnation uint64
	// admits is the incarnation on which the producer was last seen to admit clients.
	admits uint64
	calls  []callReplicator
	dead   bool
}

const staleProducer = "of a stale request"

var simProducers = []string{"n1", "n2", "n3"}

func newManagerSim(t *rapid.T) *managerSim {
	limits := Limits{Calls: 6, Links: 4, Backlog: 4, Suspects: 2}
	s := &managerSim{
		t: t, m: newManagerMachine("orders", "n9", 2, limits), now: time.Unix(1000, 0),
		replications: map[replicationKey]*simReplication{}, streams: map[uint16]replicationKey{},
		waiting: map[callID]bool{}, owners: map[uint16]simOwner{},
		preparing: map[callID]bool{}, failed: map[simTakeover]uint64{},
	}
	s.m.jitter = func(d time.Duration) time.Duration { return d / 3 }
	return s
}

// event delivers an event that is not a request. A vbucket's desired producer may only stay, or go
// back to what it was before the current request, or become what the next one asks for.
func (s *managerSim) event(f func()) {
	may := map[uint16][]string{}
	for vb, r := range s.m.replicas {
		may[vb] = []string{r.desired}
		if r.work != nil {
			may[vb] = append(may[vb], r.work.previous)
		}
		if r.next != nil && !r.next.takesOver() {
			may[vb] = append(may[vb], r.next.producer)
		} else if r.next != nil {
			may[vb] = append(may[vb], "")
		}
	}
	s.happen(f)
	desired := s.m.status().Desired
	for vb := range uint16(5) {
		if may[vb] == nil {
			may[vb] = []string{""}
		}
		require.Contains(s.t, may[vb], desired[vb], "vb %d is wanted though nobody asked for it", vb)
	}
}

// happen carries out the machine's effects and checks the record.
func (s *managerSim) happen(f func()) {
	f()
	for effects := s.m.takeEffects(); len(effects) > 0; effects = s.m.takeEffects() {
		for _, e := range effects {
			s.perform(e)
		}
	}
	for _, producer := range s.m.status().Desired {
		require.NotEqual(s.t, staleProducer, producer)
	}
	s.check()
}

func (s *managerSim) perform(e managerEffect) {
	switch e := e.(type) {
	case startReplication:
		require.NotContains(s.t, s.replications, e.key, "started twice")
		require.NotEqual(s.t, staleProducer, e.key.producer)
		s.replications[e.key] = &simReplication{phase: replicationStarting}
	case stopReplication:
		s.running(e.key).phase = replicationStopping
	case callReplicator:
		r := s.running(e.key)
		r.calls = append(r.calls, e)
		s.checkCall(e)
	case cancelWaiting:
		if r := s.running(e.key); r.phase == replicationConnecting {
			s.fail(r, e.reason, 0)
		}
	case reconnect:
		s.running(e.key)
		s.outcomes = append(s.outcomes, func(error) {
			if r := s.replications[e.key]; r != nil && r.phase == replicationUp {
				s.crash(e.key, r, ErrFenced, nil)
			}
		})
	case fenceTakeover:
		s.byName(e.key, e.byName)
		s.outcomes = append(s.outcomes, func(err error) {
			if err == nil {
				s.completeFence(e.key, e.after)
			}
			s.m.handleTakeoverFenced(e.key, e.after, err)
		})
	case fenceReplication:
		s.byName(e.key, e.byName)
		s.outcomes = append(s.outcomes, func(err error) { s.m.answer(e.call, err) })
	case nukeStale:
		s.outcomes = append(s.outcomes, s.m.handleStaleNuked)
	case nukeForeign:
		s.outcomes = append(s.outcomes, func(err error) { s.m.handleForeignNuked(len(e.ours)%2, err, s.now) })
	case findRival:
		require.NotContains(s.t, s.replications, e.key, "it would be found itself")
		s.outcomes = append(s.outcomes, func(err error) { s.m.handleRivalCheck(e.key, err == nil && e.key.conn == 0, s.now) })
	case askProducer:
		r := s.running(e.key)
		incarnation := r.incarnation
		s.outcomes = append(s.outcomes, func(err error) {
			if err == nil {
				r.admits = incarnation
			}
			s.m.handleProducerAnswer(e.id, e.key, err == nil, s.now)
		})
	case answerManager:
		require.True(s.t, s.waiting[e.call], "call %d is answered twice", e.call)
		delete(s.waiting, e.call)
		if s.preparing[e.call] && e.err == nil {
			require.Empty(s.t, s.failed, "an epoch is prepared before these takeovers are fenced")
			s.prepared = true
		}
	case publishManager:
	}
}

func (s *managerSim) running(key replicationKey) *simReplication {
	r := s.replications[key]
	require.NotNil(s.t, r, "no such replication")
	require.True(s.t, r.phase == replicationConnecting || r.phase == replicationUp, "the replication is %v", r.phase)
	return r
}

func (s *managerSim) byName(key replicationKey, byName bool) {
	r := s.replications[key]
	require.Equal(s.t, r == nil || r.phase == replicationStopping, byName)
}

// checkCall checks the requests that the manager sends to an engine on its own.
func (s *managerSim) checkCall(call callReplicator) {
	for _, w := range s.m.sent[call.id].works {
		if !w.own {
			require.False(s.t, s.m.suspended, "begun although nobody is there who has asked for it")
			continue
		}
		owner, owned := s.owners[w.replica.vb]
		require.False(s.t, owned, "vb %d is restored though %q is at work on it", w.replica.vb, owner.name)
		require.Empty(s.t, s.m.prepares, "begun while an epoch is being prepared")
		r := s.replications[call.key]
		require.Equal(s.t, r.incarnation, r.admits, "the producer may have been restarted")
		if w.replica.failures > 0 {
			require.Len(s.t, call.changes, 1, "a suspect is not alone")
			require.Len(s.t, s.replications[call.key].calls, 1, "a suspect is not alone")
		}
	}
}

func (s *managerSim) check() {
	require.Empty(s.t, s.m.batches)
	require.LessOrEqual(s.t, len(s.m.calls), s.m.limits.Calls)
	require.LessOrEqual(s.t, len(s.m.prepares), s.m.limits.Calls)
	require.LessOrEqual(s.t, len(s.m.replications), s.m.limits.Links)
	backlog := map[replicationKey]int{}
	for _, b := range s.m.sent {
		backlog[b.key] += len(b.changes)
	}
	reasons := s.m.neededReplications()
	for vb, r := range s.m.lost {
		require.Same(s.t, s.m.replicas[vb], r)
		require.False(s.t, r.has)
	}
	for key, r := range s.m.replications {
		present := s.replications[key]
		require.Equal(s.t, r.phase == replicationDown, present == nil, "replication %v is %v", key, r.phase)
		require.Equal(s.t, backlog[key], r.backlog)
		require.LessOrEqual(s.t, r.backlog, s.m.limits.Backlog)
		if r.isRunning() && !reasons[key] && r.backlog == 0 && !r.idleSince.IsZero() {
			require.Less(s.t, s.now.Sub(r.idleSince), idleLimit+time.Minute, "a replication without reason")
		}
	}
	for key := range s.replications {
		require.Contains(s.t, s.m.replications, key, "a forgotten replication")
	}
	for vb, r := range s.m.replicas {
		if on := s.replications[r.on]; r.has && (on == nil || !on.dead) {
			require.Equal(s.t, r.on, s.streams[vb], "a ghost stream of vb %d", vb)
		}
		if r.work == nil {
			require.Nil(s.t, r.next)
		}
		require.False(s.t, r.desired == "" && !r.has && r.work == nil, "vb %d is remembered for nothing", vb)
	}
	for vb, on := range s.streams {
		r := s.m.replicas[vb]
		require.True(s.t, r != nil && ((r.has && r.on == on) || r.work != nil), "the stream of vb %d is forgotten", vb)
	}
}

// request makes a request with the current or another epoch.
func (s *managerSim) request() {
	s.ids++
	id := s.ids
	s.waiting[id] = true
	epoch := s.m.epoch
	producer := rapid.SampledFrom(simProducers)
	stale := rapid.IntRange(0, 7).Draw(s.t, "stale") == 0
	if stale {
		epoch += rapid.SampledFrom([]uint64{1, 1 << 40}).Draw(s.t, "epoch")
		producer = rapid.Just(staleProducer)
	}
	stale = stale || !s.prepared
	owner := rapid.SampledFrom([]string{"", "move", "janitor"}).Draw(s.t, "owner")
	vb := rapid.Uint16Range(0, 4)
	kind := rapid.IntRange(0, 6).Draw(s.t, "kind")
	s.happen(func() {
		switch kind {
		case 0, 1:
			changes := rapid.MapOfN(vb, rapid.OneOf(producer, rapid.Just("")), 0, 4).Draw(s.t, "changes")
			s.own(id, owner, slices.Collect(maps.Keys(changes)), func() { s.m.apply(id, epoch, owner, changes, opAdd, s.now) })
		case 2:
			v := vb.Draw(s.t, "vb")
			from := producer.Draw(s.t, "producer")
			s.own(id, owner, []uint16{v}, func() { s.m.apply(id, epoch, owner, map[uint16]string{v: from}, opResumeTakeover, s.now) })
		case 3:
			wanted := rapid.MapOfN(vb, producer, 0, 3).Draw(s.t, "wanted")
			resume := rapid.Bool().Draw(s.t, "resume")
			s.own(id, "", slices.Collect(maps.Keys(wanted)), func() { s.m.want(id, epoch, wanted, !resume, s.now) })
		case 4:
			wanted := rapid.MapOfN(vb, producer, 0, 3).Draw(s.t, "wanted")
			s.own(id, owner, slices.Collect(maps.Keys(s.m.replicas)), func() { s.m.retain(id, epoch, owner, wanted, s.now) })
		case 5:
			before := len(s.m.out)
			s.m.release(id, epoch, owner)
			if s.isAccepted(id, before) {
				maps.DeleteFunc(s.owners, func(_ uint16, o simOwner) bool { return o.name == owner })
			}
		case 6:
			s.m.fence(id, vb.Draw(s.t, "vb"), rapid.SampledFrom(simProducers).Draw(s.t, "producer"))
		}
	})
	if stale && kind != 6 {
		require.False(s.t, s.waiting[id], "a stale request is refused at once")
	}
}

// own records the vbucket's owner, if the request is accepted.
func (s *managerSim) own(id callID, owner string, vbs []uint16, f func()) {
	before := len(s.m.out)
	// The owner counts from the moment of the request, regardless of its outcome.
	old := maps.Clone(s.owners)
	for _, vb := range vbs {
		delete(s.owners, vb)
		if owner != "" {
			s.owners[vb] = simOwner{name: owner, epoch: s.m.epoch}
		}
	}
	f()
	if !s.isAccepted(id, before) {
		s.owners = old
	}
	maps.DeleteFunc(s.owners, func(vb uint16, _ simOwner) bool { return s.m.replicas[vb] == nil })
}

// isAccepted reports whether the machine has accepted a request.
func (s *managerSim) isAccepted(id callID, before int) bool {
	return !slices.ContainsFunc(s.m.out[before:], func(e managerEffect) bool {
		var apply *ApplyError
		a, ok := e.(answerManager)
		return ok && a.call == id && a.err != nil && !errors.As(a.err, &apply)
	})
}

func (s *managerSim) prepare(raise uint64) {
	s.ids++
	s.prepared = false
	s.waiting[s.ids], s.preparing[s.ids] = true, true
	epoch := s.m.epoch + raise
	maps.DeleteFunc(s.owners, func(_ uint16, o simOwner) bool { return o.epoch < epoch })
	s.event(func() { s.m.prepare(s.ids, epoch, s.now) })
}

// suspend ends all work that has not been sent to a node.
func (s *managerSim) suspend() {
	s.event(func() { s.m.suspend(s.now) })
	for key, r := range s.replications {
		require.Empty(s.t, s.m.replications[key].held)
		require.True(s.t, r.phase == replicationUp || len(r.calls) == 0)
	}
}

func (s *managerSim) refresh() {
	s.ids++
	s.waiting[s.ids] = true
	s.event(func() { s.m.refresh(s.ids) })
}

func (s *managerSim) pass(by time.Duration) {
	s.now = s.now.Add(by)
	s.event(func() {
		if s.m.tick(s.now); s.m.atRest() { // the process then stops ticking, and repeats the status
			status, replications := s.m.status(), map[replicationKey]*replicationState{}
			for key, r := range s.m.replications {
				replications[key] = new(*r)
			}
			s.m.tick(s.now.Add(24 * time.Hour))
			require.Empty(s.t, s.m.out)
			require.Equal(s.t, status.clone(), s.m.status())
			require.Equal(s.t, replications, s.m.replications)
		}
	})
}

// with picks a replication in one of these phases, if there is one.
func (s *managerSim) with(do func(replicationKey, *simReplication), phases ...replicationPhase) {
	var keys []replicationKey
	for _, key := range slices.SortedFunc(maps.Keys(s.replications), compareKeys) {
		if slices.Contains(phases, s.replications[key].phase) {
			keys = append(keys, key)
		}
	}
	if len(keys) == 0 {
		return
	}
	key := rapid.SampledFrom(keys).Draw(s.t, "replication")
	do(key, s.replications[key])
}

func (s *managerSim) start() {
	s.with(func(key replicationKey, r *simReplication) {
		s.event(func() {
			r.phase = replicationConnecting
			s.m.handleReplicationStarted(key)
		})
	}, replicationStarting)
}

func (s *managerSim) up() {
	s.with(func(key replicationKey, r *simReplication) {
		s.event(func() {
			r.phase = replicationUp
			r.incarnation++
			s.completeFence(key, r.incarnation-1)
			s.m.replicationIsUp(key, r.incarnation, s.now)
		})
	}, replicationConnecting)
}

// hasty is a replication whose events arrive before it is known to have started.
func (s *managerSim) hasty() {
	s.with(func(key replicationKey, r *simReplication) {
		s.takeEvents(key, r)
	}, replicationStarting)
}

func (s *managerSim) takeEvents(key replicationKey, r *simReplication) {
	s.outcomes = append(s.outcomes, func(error) {
		if s.replications[key] == r {
			s.m.handleReplicationStarted(key)
		}
	})
	s.event(func() {
		r.phase = replicationUp
		r.incarnation++
		s.completeFence(key, r.incarnation-1)
		s.m.replicationIsUp(key, r.incarnation, s.now)
	})
}

// fail fails all calls of a replication.
func (s *managerSim) fail(r *simReplication, err error, incarnation uint64) {
	calls := r.calls
	r.calls = nil
	for _, call := range calls {
		for _, change := range call.changes {
			if change.Kind == opResumeTakeover && incarnation > 0 {
				s.failed[simTakeover{change.VB, call.key}] = incarnation
			}
		}
		s.m.handleReplicatorAnswer(call.id, nil, err, incarnation, s.now)
	}
}

// completeFence says that the replication's name was reopened after that incarnation.
func (s *managerSim) completeFence(key replicationKey, after uint64) {
	maps.DeleteFunc(s.failed, func(t simTakeover, incarnation uint64) bool { return t.key == key && incarnation <= after })
}

// endReplication ends a replication. The next one with its name counts from 1 again.
func (s *managerSim) endReplication(key replicationKey) {
	delete(s.replications, key)
	for t := range s.failed {
		if t.key == key {
			s.failed[t] = 0
		}
	}
}

func (s *managerSim) drop(key replicationKey) {
	maps.DeleteFunc(s.streams, func(_ uint16, on replicationKey) bool { return on == key })
}

func (s *managerSim) crash(key replicationKey, r *simReplication, reason error, named []uint16) {
	r.phase = replicationConnecting
	s.drop(key)
	s.fail(r, reason, r.incarnation)
	s.m.handleReplicationCrashed(key, r.incarnation, reason, named, s.now)
}

func (s *managerSim) crashes() {
	s.with(func(key replicationKey, r *simReplication) {
		named := slices.Compact(slices.Sorted(slices.Values(rapid.SliceOfN(rapid.Uint16Range(0, 4), 0, 3).Draw(s.t, "named"))))
		reason := rapid.SampledFrom([]error{ErrSocketClosed, &UnexpectedStreamEnd{}}).Draw(s.t, "reason")
		s.event(func() { s.crash(key, r, reason, named) })
	}, replicationUp)
}

func (s *managerSim) givesUp() {
	s.with(func(key replicationKey, r *simReplication) {
		s.drop(key)
		// Its replicator dies first. The manager gets its answers before it knows.
		r.dead = true
		s.event(func() { s.fail(r, errGaveUp, r.incarnation) })
		s.event(func() {
			s.endReplication(key)
			s.m.handleReplicationGone(key, errGaveUp, s.now)
			s.fail(r, errGaveUp, 1)
		})
	}, replicationStarting, replicationConnecting, replicationUp)
}

var errGaveUp = errors.New("gave up")

func (s *managerSim) stops() {
	s.with(func(key replicationKey, r *simReplication) {
		s.event(func() {
			s.fail(r, ErrShut, r.incarnation)
			s.endReplication(key)
			s.drop(key)
			s.m.handleReplicationStopped(key, nil, s.now)
		})
	}, replicationStopping)
}

func (s *managerSim) late() {
	s.with(func(_ replicationKey, r *simReplication) {
		s.event(func() { s.fail(r, &NotConnectedError{Err: ErrDeadline}, 0) })
	}, replicationConnecting)
}

func (s *managerSim) answers(outcome func(vb uint16) error) {
	s.with(func(key replicationKey, r *simReplication) {
		if len(r.calls) > 0 {
			s.answer(key, r, outcome)
		}
	}, replicationUp)
}

// adds are the operations after which a stream is live.
var adds = []opKind{opAdd, opResume, opRollBack}

// answer lets the engines carry out a replication's oldest call.
func (s *managerSim) answer(key replicationKey, r *simReplication, outcome func(vb uint16) error) {
	call := r.calls[0]
	r.calls = r.calls[1:]
	errs := map[uint16]error{}
	for _, change := range call.changes {
		if errs[change.VB] != nil {
			continue
		}
		on, present := s.streams[change.VB]
		err := outcome(change.VB)
		switch {
		case change.Kind == opClose && (!present || on != key):
			// Already closed.
		case change.Kind == opClose && err == nil:
			delete(s.streams, change.VB)
		case change.Kind == opClose:
			gone := errors.Is(err, mcbp.StatusKeyExists) // the other node has closed the stream, regardless of this answer
			if gone {
				delete(s.streams, change.VB)
			}
			errs[change.VB] = &StreamStatusError{Op: mcbp.OpDCPCloseStream, VB: change.VB, Status: mcbp.StatusBusy, Gone: gone}
		case present && on != key:
			require.Fail(s.t, "two streams", "vb %d on %v and %v", change.VB, on, key)
		case slices.Contains(adds, change.Kind) && present:
			// It is live.
		case err != nil:
			errs[change.VB] = err
		case slices.Contains(adds, change.Kind):
			s.streams[change.VB] = key
		}
	}
	s.event(func() { s.m.handleReplicatorAnswer(call.id, errs, nil, r.incarnation, s.now) })
}

func (s *managerSim) endStream() {
	s.with(func(key replicationKey, r *simReplication) {
		if len(r.calls) > 0 {
			return // an end during a call is in its answer
		}
		vb := rapid.Uint16Range(0, 4).Draw(s.t, "vb")
		s.event(func() {
			if s.streams[vb] == key {
				delete(s.streams, vb)
				s.m.handleStreamEnded(key, vb, s.now)
			}
		})
	}, replicationUp)
}

func (s *managerSim) outcome(err error) {
	if len(s.outcomes) == 0 {
		return
	}
	f := s.outcomes[0]
	s.outcomes = s.outcomes[1:]
	s.event(func() { f(err) })
}

// settle lets all pending operations succeed.
func (s *managerSim) settle() {
	for range 60 {
		for _, key := range slices.SortedFunc(maps.Keys(s.replications), compareKeys) {
			r := s.replications[key]
			s.event(func() {
				switch r.phase {
				case replicationStarting:
					r.phase = replicationConnecting
					s.m.handleReplicationStarted(key)
				case replicationConnecting:
					r.phase = replicationUp
					r.incarnation++
					s.completeFence(key, r.incarnation-1)
					s.m.replicationIsUp(key, r.incarnation, s.now)
				case replicationStopping:
					s.fail(r, ErrShut, r.incarnation)
					s.endReplication(key)
					s.drop(key)
					s.m.handleReplicationStopped(key, nil, s.now)
				case replicationUp, replicationDown:
				}
			})
			for r.phase == replicationUp && len(r.calls) > 0 {
				s.answer(key, r, func(uint16) error { return nil })
			}
		}
		for len(s.outcomes) > 0 {
			f := s.outcomes[0]
			s.outcomes = s.outcomes[1:]
			s.event(func() { f(nil) })
		}
		s.pass(5 * time.Second)
	}
}

// end checks the end of a run: every call is answered, lost streams are back, and after a shut
// nothing is left.
func (s *managerSim) end() {
	s.m.suspended = false
	s.settle()
	if !s.prepared {
		s.prepare(0)
		s.settle()
	}
	require.Empty(s.t, s.waiting, "calls without an answer")
	s.m.limits.Links, s.m.limits.Backlog = 100, 100
	for _, owner := range []string{"move", "janitor"} {
		s.ids++
		s.waiting[s.ids] = true
		maps.DeleteFunc(s.owners, func(_ uint16, o simOwner) bool { return o.name == owner })
		s.event(func() { s.m.release(s.ids, s.m.epoch, owner) })
	}
	s.settle()
	for vb, r := range s.m.replicas {
		require.False(s.t, r.desired != "" && s.m.lost[vb] != nil, "the stream of vb %d is not back", vb)
	}
	s.ids++
	s.waiting[s.ids] = true
	s.happen(func() { s.m.apply(s.ids, s.m.epoch, "", map[uint16]string{0: "n1", 1: "n2", 2: "n3"}, opAdd, s.now) })
	s.ids++
	s.waiting[s.ids] = true
	s.event(func() { s.m.shut(s.ids, s.now) })
	for _, key := range slices.SortedFunc(maps.Keys(s.replications), compareKeys) {
		if r := s.replications[key]; r.phase == replicationStarting && rapid.Bool().Draw(s.t, "hasty") {
			s.takeEvents(key, r)
		}
	}
	s.settle()
	require.Empty(s.t, s.waiting)
	require.Empty(s.t, s.m.replications)
	require.Empty(s.t, s.replications)
	require.Empty(s.t, s.m.sent)
	require.Empty(s.t, s.streams)
}

func TestManagerWithRandomEventSequences(t *testing.T) {
	long.Only(t)
	rapid.Check(t, func(t *rapid.T) {
		s := newManagerSim(t)
		s.prepare(1)
		s.outcome(nil)
		t.Repeat(map[string]func(*rapid.T){
			"request":  func(*rapid.T) { s.request() },
			"ask":      func(*rapid.T) { s.request() },
			"prepare":  func(t *rapid.T) { s.prepare(rapid.Uint64Range(0, 1).Draw(t, "raise")) },
			"refresh":  func(*rapid.T) { s.refresh() },
			"suspend":  func(*rapid.T) { s.suspend() },
			"continue": func(*rapid.T) { s.m.suspended = false },
			"pass": func(t *rapid.T) {
				s.pass(rapid.SampledFrom([]time.Duration{0, time.Second, 10 * time.Second, time.Minute}).Draw(t, "by"))
			},
			"start":   func(*rapid.T) { s.start() },
			"up":      func(*rapid.T) { s.up() },
			"hasty":   func(*rapid.T) { s.hasty() },
			"crash":   func(*rapid.T) { s.crashes() },
			"give up": func(*rapid.T) { s.givesUp() },
			"stop":    func(*rapid.T) { s.stops() },
			"late":    func(*rapid.T) { s.late() },
			"answer": func(t *rapid.T) {
				s.answers(func(vb uint16) error {
					status := rapid.SampledFrom([]mcbp.Status{0, 0, 0, mcbp.StatusNotMyVBucket, mcbp.StatusKeyExists}).Draw(t, "status")
					if status == mcbp.StatusSuccess {
						return nil
					}
					return &StreamStatusError{Op: mcbp.OpDCPAddStream, VB: vb, Status: status}
				})
			},
			"end": func(*rapid.T) { s.endStream() },
			"outcome": func(t *rapid.T) {
				s.outcome(rapid.SampledFrom([]error{nil, nil, errGaveUp}).Draw(t, "err"))
			},
		})
		s.end()
	})
}
