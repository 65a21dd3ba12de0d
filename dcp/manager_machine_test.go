package dcp

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

func TestOnlyTheCurrentEpochMayChange(t *testing.T) {
	d := newDesk(t)
	require.NoError(t, d.answer(d.prepare(7)))
	for _, epoch := range []uint64{1, 6, 8} {
		var stale *StaleEpoch
		require.ErrorAs(t, d.answer(d.apply(epoch, "", map[uint16]string{1: "n1"})), &stale)
		assert.Equal(t, StaleEpoch{Got: epoch, Current: 7}, *stale)
	}
	var stale *StaleEpoch
	require.ErrorAs(t, d.answer(d.prepare(6)), &stale)
	assert.Empty(t, d.sent)
}

func TestPrepareAnswersOldCallersAtOnceAndWaitsForRequestsInFlight(t *testing.T) {
	d := newDesk(t)
	old := d.apply(1, "move", map[uint16]string{5: "n1"})
	next := d.prepare(2)
	require.ErrorIs(t, d.answer(old), ErrSuperseded)
	assert.NotContains(t, d.answers, next)
	assert.Equal(t, []replicationKey{{producer: "n1"}}, d.cancels, "what no engine has seen need not be waited for")
	d.done(next)
	assert.Equal(t, map[uint16]string{5: "n1"}, d.m.status().Desired, "the stream is there and known")
}

func TestPrepareRebuildsAConnectionAfterTheGrace(t *testing.T) {
	d := newDesk(t)
	d.live("n1", 5)
	d.apply(1, "move", map[uint16]string{5: "n2"})
	next := d.prepare(2)
	d.pass(d.m.limits.Grace - 1)
	assert.Empty(t, d.reset)
	d.now = d.now.Add(1)
	d.m.tick(d.now)
	d.pass(0)
	assert.Equal(t, []replicationKey{{producer: "n1"}}, d.reset, "once")
	d.replicatorAnswer(nil, ErrFenced)
	require.NoError(t, d.answer(next))
}

func TestAnOwnedVBucketIsLeftToItsOwnerUntilReleased(t *testing.T) {
	d := newDesk(t)
	id := d.apply(1, "move", map[uint16]string{1: "n1"})
	d.up("n1", 1)
	d.done(id)
	d.crash(1, errors.New("crash"))
	d.up("n1", 2)
	assert.Empty(t, d.sent)
	require.NoError(t, d.answer(d.release(1, "move")))
	d.pass(0)
	assert.Equal(t, []streamChange{{VB: 1, Kind: opAdd}}, d.changes())
}

func TestRetainClosesWhatIsNotWantedAndStopsIdleReplications(t *testing.T) {
	d := newDesk(t)
	d.live("n1", 1, 2)
	d.live("n2", 3)
	id := d.retain(1, "janitor", map[uint16]string{1: "n1", 2: "n2"})
	require.Len(t, d.sent, 2)
	d.replicatorAnswer(nil, nil)
	d.done(id)
	assert.Equal(t, map[uint16]string{1: "n1"}, d.m.status().Desired)
	d.retain(1, "janitor", map[uint16]string{1: "n1"})
	assert.Equal(t, []replicationKey{{producer: "n2"}}, d.stopped)
}

func TestSupersededChangesAreAnswered(t *testing.T) {
	d := newDesk(t)
	first := d.apply(1, "a", map[uint16]string{1: "n1"})
	second := d.apply(1, "b", map[uint16]string{1: "n2"})
	third := d.apply(1, "c", map[uint16]string{1: ""})
	require.ErrorIs(t, d.answer(second), ErrSuperseded)
	d.done(first)
	assert.Equal(t, []streamChange{{VB: 1, Kind: opClose}}, d.changes())
	d.done(third)
	assert.Empty(t, d.m.replicas, "nothing is wanted and nothing is known")
}

func TestAStreamRequestIsCountedBeforeItIsAnswered(t *testing.T) {
	d := newDesk(t)
	open := d.apply(1, "a", map[uint16]string{1: "n1"})
	assert.EqualValues(t, 1, d.m.status().StreamRequests)
	d.done(open)
	d.done(d.apply(1, "a", map[uint16]string{1: ""}))
	assert.EqualValues(t, 1, d.m.status().StreamRequests, "closing a stream is no request")
}

func TestAVBucketHasNoRequestCountWhileItsRequestIsUnanswered(t *testing.T) {
	d := newDesk(t)
	d.done(d.apply(1, "a", map[uint16]string{1: "n1", 2: "n1"}))
	again := d.apply(1, "a", map[uint16]string{2: "n1"})
	assert.Equal(t, map[uint16]uint64{1: 1}, d.m.status().VBucketRequests)
	d.done(again)
	d.done(d.apply(1, "a", map[uint16]string{1: ""}))
	assert.Equal(t, map[uint16]uint64{1: 1, 2: 2}, d.m.status().VBucketRequests, "a count outlasts its stream")
}

func TestAFailedTakeoverLeavesNoStaleStream(t *testing.T) {
	d := newDesk(t)
	d.live("n1", 5)
	d.takeover(1, "move", 5, "n1")
	d.replicatorAnswer(map[uint16]error{5: &StreamStatusError{Op: mcbp.OpDCPAddStream, VB: 5, Status: mcbp.StatusNotMyVBucket}}, nil)
	assert.Empty(t, d.m.status().Links[0].Streams)

	t.Run("unless the stream could not even be closed", func(t *testing.T) {
		d := newDesk(t)
		d.live("n1", 5)
		d.takeover(1, "move", 5, "n1")
		d.replicatorAnswer(map[uint16]error{5: &StreamStatusError{Op: mcbp.OpDCPCloseStream, VB: 5, Status: mcbp.StatusBusy}}, nil)
		assert.Equal(t, []uint16{5}, d.m.status().Links[0].Streams)
	})
}

func TestRetainTakesOwnershipOfRetainedStreams(t *testing.T) {
	d := newDesk(t)
	d.live("n1", 5)
	d.crash(1, errors.New("crash"))
	require.NoError(t, d.answer(d.retain(1, "janitor", map[uint16]string{5: "n1"})))
	d.up("n1", 2)
	assert.Empty(t, d.sent, "nothing is opened in the middle of a janitor's step")
	d.release(1, "janitor")
	d.pass(0)
	assert.Equal(t, []streamChange{{VB: 5, Kind: opAdd}}, d.changes())
}

func TestAReplicationThatKeepsFailingBacksOff(t *testing.T) {
	d := newDesk(t)
	d.live("n1", 1)
	key := n1
	pauses := func() time.Duration {
		d.gone(errGaveUp)
		pause := d.m.replications[key].retryAt.Sub(d.now)
		d.pass(pause)
		d.up("n1", 1)
		return pause
	}
	assert.Equal(t, []time.Duration{time.Second, 2 * time.Second, 4 * time.Second}, []time.Duration{pauses(), pauses(), pauses()})
	d.now = d.now.Add(settledAfter)
	d.m.tick(d.now)
	assert.Equal(t, time.Second, pauses(), "a replication that has stayed up begins again")
}

func boundedDesk(t *testing.T, limits Limits) *desk {
	t.Helper()
	d := newDesk(t)
	d.m.limits = limits.withDefaults()
	return d
}

func requireOverloaded(t *testing.T, err error, what string, limit int) {
	t.Helper()
	var refused *OverloadedError
	require.ErrorAs(t, err, &refused)
	assert.Equal(t, OverloadedError{What: what, Limit: limit}, *refused)
}

func TestReplicationsAreBounded(t *testing.T) {
	d := boundedDesk(t, Limits{Links: 1})
	d.live("n1", 1)
	id := d.apply(1, "", map[uint16]string{2: "n2", 3: "n1"})
	d.replicatorAnswer(nil, nil)
	err := d.answer(id)
	requireOverloaded(t, err, "replications", 1)
	assert.NotContains(t, err.(*ApplyError).ByVB, uint16(3), "the others are served") //nolint:errorlint // the layer itself
	assert.Len(t, d.m.replications, 1)
	assert.NotContains(t, d.m.status().Desired, uint16(2))

	t.Run("wanted streams wait for room", func(t *testing.T) {
		require.NoError(t, d.answer(d.want(1, map[uint16]string{2: "n2"})))
		assert.Len(t, d.m.replications, 1)
		d.apply(1, "", map[uint16]string{1: "", 3: ""})
		d.replicatorAnswer(nil, nil)
		d.pass(0)
		d.pass(idleLimit)
		d.m.replicationStopped(n1, nil, d.now)
		d.pass(0)
		assert.Contains(t, d.m.replications, replicationKey{producer: "n2"})
	})
}

func TestCallsThatWaitAreBounded(t *testing.T) {
	d := boundedDesk(t, Limits{Calls: 2})
	first := d.apply(1, "", map[uint16]string{1: "n1"})
	d.fence(7, "n7")
	requireOverloaded(t, d.answer(d.apply(1, "", map[uint16]string{2: "n1"})), "calls", 2)
	requireOverloaded(t, d.answer(d.fence(7, "n7")), "calls", 2)
	assert.NotContains(t, d.m.status().Desired, uint16(2))

	d.done(first)
	again := d.apply(1, "", map[uint16]string{2: "n1"})
	assert.NotContains(t, d.answers, again)

	t.Run("but a new epoch is never refused for it", func(t *testing.T) {
		next := d.prepare(2)
		require.ErrorIs(t, d.answer(again), ErrSuperseded)
		d.done(next)
	})
	t.Run("nor do prepares pile up", func(t *testing.T) {
		d := boundedDesk(t, Limits{Calls: 2})
		d.apply(1, "", map[uint16]string{1: "n1"})
		d.prepare(2)
		d.prepare(2)
		requireOverloaded(t, d.answer(d.prepare(2)), "calls", 2)
		assert.NotContains(t, d.answers, d.prepare(3))
		assert.Len(t, d.m.prepares, 1)
	})
}

func TestTheBacklogOfAReplicationIsBounded(t *testing.T) {
	d := boundedDesk(t, Limits{Backlog: 2})
	id := d.apply(1, "", map[uint16]string{1: "n1", 2: "n1", 3: "n1"})
	assert.Len(t, d.changes(), 2)
	assert.Equal(t, 2, d.replication(t).Backlog)
	d.replicatorAnswer(nil, nil)
	err := d.answer(id)
	requireOverloaded(t, err, "operations on the replication", 2)
	assert.Len(t, err.(*ApplyError).ByVB, 1) //nolint:errorlint // the layer itself
	assert.Equal(t, 0, d.replication(t).Backlog)

	t.Run("what is restored takes turns", func(t *testing.T) {
		require.NoError(t, d.answer(d.want(1, map[uint16]string{4: "n1", 5: "n1", 6: "n1"})))
		d.up("n1", 1)
		assert.Equal(t, []streamChange{{VB: 4}, {VB: 5}}, d.changes())
		d.replicatorAnswer(nil, nil)
		assert.Equal(t, []streamChange{{VB: 6}}, d.changes())
		d.replicatorAnswer(nil, nil)
		assert.Empty(t, d.m.status().KeptApart)
	})
	t.Run("a stream stays where its close found no room", func(t *testing.T) {
		d := boundedDesk(t, Limits{Backlog: 1})
		d.live("n1", 1)
		d.apply(1, "", map[uint16]string{2: "n1"})
		requireOverloaded(t, d.answer(d.apply(1, "", map[uint16]string{1: "n2"})), "operations on the replication", 1)
		assert.Equal(t, []uint16{1}, d.m.status().Links[0].Streams)
		assert.Equal(t, "n1", d.m.status().Desired[1])
	})
}

// Vbuckets that are already quarantined take up no more room.
func TestRequestingASuspectStreamAgainKeepsItSuspect(t *testing.T) {
	d := boundedDesk(t, Limits{Suspects: 2})
	d.live("n1", 1, 2, 3)
	d.crash(1, ErrSocketClosed, 1, 2)
	d.now = d.now.Add(time.Minute)
	d.crash(2, ErrSocketClosed, 2, 1, 2, 3)
	assert.Equal(t, 2, d.m.replicas[1].failures)
	assert.Equal(t, 2, d.m.replicas[2].failures)
	assert.Zero(t, d.m.replicas[3].failures)
}

func TestSuspectsAreBounded(t *testing.T) {
	d := boundedDesk(t, Limits{Suspects: 2})
	d.live("n1", 1, 2, 3, 4)
	d.crash(1, &AddStreamTimeout{}, 1, 2, 3)
	assert.Len(t, d.m.status().KeptApart, 2)
	d.up("n1", 2)
	assert.Equal(t, []streamChange{{VB: 3}, {VB: 4}}, d.changes(), "a crash that names many is not about one of them")
	d.replicatorAnswer(nil, nil)
	d.incarnation = 2
	d.crash(2, &AddStreamTimeout{}, 4)
	assert.Len(t, d.m.status().KeptApart, 2, "the list is full")
}

func TestShutWaitsForEveryReplicationAndAnswersEveryCall(t *testing.T) {
	d := newDesk(t)
	d.live("n1", 5)
	d.live("n2", 6)
	d.slow = true
	held := d.apply(1, "move", map[uint16]string{7: "n3"})
	running := d.apply(1, "move", map[uint16]string{8: "n1"})
	next := d.prepare(2)
	shut := d.shut()
	require.ErrorIs(t, d.answer(next), ErrShut)
	require.ErrorIs(t, d.answer(held), ErrSuperseded)
	require.ErrorIs(t, d.answer(running), ErrSuperseded)
	assert.Equal(t, []replicationKey{{producer: "n1"}, {producer: "n2"}}, d.stopped)

	d.runs(replicationKey{producer: "n3"})
	assert.Len(t, d.stopped, 3, "one that was starting follows")
	assert.Empty(t, d.sent[1:], "and is told nothing")

	for _, late := range []callID{
		d.apply(2, "", map[uint16]string{1: "n1"}),
		d.prepare(3),
		d.takeover(2, "", 1, "n1"),
		d.want(2, map[uint16]string{1: "n1"}),
		d.retain(2, "", nil),
		d.release(2, ""),
		d.fence(1, "n1"),
		d.refresh(),
	} {
		require.ErrorIs(t, d.answer(late), ErrShut)
	}
	second := d.shut()
	late := errors.New("did not close in time")
	d.m.replicationStopped(n1, nil, d.now)
	d.stops(replicationKey{producer: "n2"}, late)
	assert.NotContains(t, d.answers, shut)
	d.stops(replicationKey{producer: "n3"}, nil)
	require.ErrorIs(t, d.answer(shut), late)
	require.ErrorIs(t, d.answer(second), late)
	require.ErrorIs(t, d.answer(d.shut()), late)
	d.pass(lastRetryPause)
	assert.Len(t, d.started, 3, "nothing comes back")
}

func TestShutForgetsReplicationsThatAreDown(t *testing.T) {
	d := newDesk(t)
	d.live("n1", 5)
	d.gone(errGaveUp)
	held := d.apply(1, "", map[uint16]string{6: "n1"})
	shut := d.shut()
	require.ErrorIs(t, d.answer(held), ErrShut)
	require.NoError(t, d.answer(shut))
}

func TestShutStopsAReplicationWhoseEventsPrecedeItsStartResult(t *testing.T) {
	for name, news := range map[string]func(*desk){
		"up":      func(d *desk) { d.up("n1", 1) },
		"crashed": func(d *desk) { d.crash(1, ErrSocketClosed) },
	} {
		t.Run(name, func(t *testing.T) {
			d, held := slowDesk(t)
			shut := d.shut()
			news(d)
			d.runs(n1)
			assert.Equal(t, []replicationKey{n1}, d.stopped, "once")
			assert.Empty(t, d.sent, "it is told nothing")
			assert.NotContains(t, d.answers, shut)
			d.stops(n1, nil)
			require.NoError(t, d.answer(shut))
			require.ErrorIs(t, d.answer(held), ErrShut)
		})
	}
}

// failedTakeover is a takeover of vbucket 5 that fails on the replication's second incarnation.
func failedTakeover(t *testing.T, errs map[uint16]error, err error) *desk {
	t.Helper()
	d := newDesk(t)
	d.incarnation = 2
	id := d.takeover(1, "move", 5, "n1")
	d.up("n1", 2)
	d.replicatorAnswer(errs, err)
	require.Error(t, d.answer(id))
	return d
}

func TestNoEpochBeforeAFailedTakeoverIsFenced(t *testing.T) {
	for name, fail := range map[string]struct {
		errs map[uint16]error
		err  error
	}{
		"crash":         {nil, &CrashError{Role: RoleConsumer, Err: ErrSocketClosed}},
		"state refused": {map[uint16]error{5: &StreamStatusError{Op: mcbp.OpDCPSetVBucketState, VB: 5, Status: mcbp.StatusBusy}}, nil},
		"stream ended":  {map[uint16]error{5: &StreamEndedError{VB: 5}}, nil},
		"shut":          {nil, ErrShut},
	} {
		t.Run(name, func(t *testing.T) {
			d := failedTakeover(t, fail.errs, fail.err)
			next := d.prepare(2)
			assert.NotContains(t, d.answers, next)
			assert.Equal(t, []fenceTakeover{{key: n1, after: 2}}, d.fences)
			d.fenced(n1, 2, nil)
			require.NoError(t, d.answer(next))
			require.NoError(t, d.answer(d.prepare(3)))
			assert.Len(t, d.fences, 1)
		})
	}
}

func TestATakeoverThatNoEngineStartedNeedsNoFence(t *testing.T) {
	for name, refused := range map[string]error{
		"add refused":   &StreamStatusError{Op: mcbp.OpDCPAddStream, VB: 5, Status: mcbp.StatusNotMyVBucket},
		"close refused": &StreamStatusError{Op: mcbp.OpDCPCloseStream, VB: 5, Status: mcbp.StatusBusy},
		"stream open":   ErrStreamOpen,
		"no rollback":   &RollbackRefused{VB: 5, Seqno: 90},
	} {
		t.Run(name, func(t *testing.T) {
			d := failedTakeover(t, map[uint16]error{5: refused}, nil)
			require.NoError(t, d.answer(d.prepare(2)))
			assert.Empty(t, d.fences)
		})
	}
	t.Run("never connected", func(t *testing.T) {
		d := newDesk(t)
		d.incarnation = 0
		d.takeover(1, "move", 5, "n1")
		d.replicatorAnswer(nil, &NotConnectedError{Err: ErrDeadline})
		require.NoError(t, d.answer(d.prepare(2)))
		assert.Empty(t, d.fences)
	})
}

func TestTheNextIncarnationOfTheReplicationIsTheFence(t *testing.T) {
	crash := &CrashError{Role: RoleConsumer, Err: ErrSocketClosed}
	d := failedTakeover(t, nil, crash)
	d.crash(2, crash)
	d.up("n1", 3)
	require.NoError(t, d.answer(d.prepare(2)))
	assert.Empty(t, d.fences)

	t.Run("and any of a replication that was started anew", func(t *testing.T) {
		d := failedTakeover(t, nil, crash)
		d.gone(errGaveUp)
		d.now = d.now.Add(firstReplicationRetry)
		d.m.tick(d.now)
		d.up("n1", 1)
		require.NoError(t, d.answer(d.prepare(2)))
	})
}

func TestAnEpochIsRefusedWhileATakeoverCannotBeFenced(t *testing.T) {
	d := failedTakeover(t, nil, ErrSocketClosed)
	next := d.prepare(2)
	d.fenced(n1, 2, errors.New("node is down"))
	var unfenced *UnfencedError
	require.ErrorAs(t, d.answer(next), &unfenced)
	assert.Equal(t, []uint16{5}, unfenced.VBs)
	d.refusesItsOwnEpoch()
	again := d.prepare(3)
	assert.NotContains(t, d.answers, again)
	assert.Len(t, d.fences, 2, "it is tried again")
	d.fenced(n1, 2, nil)
	require.NoError(t, d.answer(again))
}

func TestLeftoversThatCannotBeEndedRefuseTheFirstEpoch(t *testing.T) {
	d := &desk{t: t, m: newManagerMachine("orders", "n9", 1, Limits{}), answers: map[callID]error{}}
	first := d.prepare(1)
	d.m.staleNuked(errors.New("node is down"))
	d.perform()
	require.ErrorContains(t, d.answer(first), "node is down")
	d.refusesItsOwnEpoch()
	assert.Empty(t, d.started, "the next look for leftovers meets nothing of ours")
	second := d.prepare(1)
	d.refusesItsOwnEpoch()
	assert.Equal(t, 2, d.nukes)
	d.m.staleNuked(nil)
	d.perform()
	require.NoError(t, d.answer(second))
	assert.NotContains(t, d.answers, d.apply(1, "", map[uint16]string{1: "n1"}))
}

func TestATakeoverThatFailedOnTwoReplicationsIsFencedOnBoth(t *testing.T) {
	d := failedTakeover(t, nil, ErrSocketClosed)
	d.crash(2, ErrSocketClosed)
	d.takeover(1, "move", 5, "n2")
	d.up("n2", 2)
	d.replicatorAnswer(nil, ErrSocketClosed)
	next := d.prepare(2)
	other := replicationKey{producer: "n2"}
	require.Equal(t, []fenceTakeover{{key: n1, after: 2}, {key: other, after: 2}}, d.fences)
	d.fenced(other, 2, nil)
	assert.NotContains(t, d.answers, next, "the first may still be under way")
	d.fenced(n1, 2, nil)
	require.NoError(t, d.answer(next))
}

// One OPEN fences everything on a replication. Two at the same time would end each other.
func TestAReplicationIsFencedOnceForAllItsTakeovers(t *testing.T) {
	d := newDesk(t)
	for _, vb := range []uint16{5, 6} {
		d.takeover(1, "move", vb, "n1")
	}
	d.up("n1", 1)
	d.replicatorAnswer(nil, ErrSocketClosed)
	d.replicatorAnswer(nil, ErrSocketClosed)
	d.gone(errGaveUp)
	next := d.prepare(2)
	require.Equal(t, []fenceTakeover{{key: n1, byName: true}}, d.fences)
	d.fenced(n1, 0, errors.New("node is down"))
	var unfenced *UnfencedError
	require.ErrorAs(t, d.answer(next), &unfenced)
	assert.Equal(t, []uint16{5, 6}, unfenced.VBs)
	again := d.prepare(3)
	d.fenced(n1, 0, nil)
	require.NoError(t, d.answer(again))

	t.Run("but again for one that failed later", func(t *testing.T) {
		d := newDesk(t)
		d.takeover(1, "move", 5, "n1")
		d.takeover(1, "move", 6, "n1")
		d.up("n1", 1)
		next := d.prepare(2)
		d.replicatorAnswer(nil, ErrSocketClosed)
		d.incarnation = 2
		d.replicatorAnswer(nil, ErrSocketClosed)
		require.Equal(t, []fenceTakeover{{key: n1, after: 1}, {key: n1, after: 2}}, d.fences)
		d.fenced(n1, 1, nil)
		assert.NotContains(t, d.answers, next)
		d.fenced(n1, 2, nil)
		require.NoError(t, d.answer(next))
	})
}

func TestATakeoverIsFencedIfItsReplicationCrashesWhileStarting(t *testing.T) {
	d := failedTakeover(t, nil, ErrSocketClosed)
	d.gone(errGaveUp)
	d.slow = true
	d.pass(firstReplicationRetry)
	next := d.prepare(2)
	require.Empty(t, d.fences)
	d.crash(1, ErrSocketClosed)
	d.runs(n1)
	require.Equal(t, []fenceTakeover{{key: n1}}, d.fences)
	d.fenced(n1, 0, nil)
	require.NoError(t, d.answer(next))
}

// The answer of a replicator that died may come after its replication was restarted, with incarnations counting from 1
// again.
func TestATakeoverIsFencedIfItsReplicationIsUpBeforeItsStartResult(t *testing.T) {
	d := newDesk(t)
	d.takeover(1, "move", 5, "n1")
	d.up("n1", 1)
	d.gone(errGaveUp)
	d.replicatorAnswer(nil, ErrSocketClosed)
	d.slow = true
	d.pass(firstReplicationRetry)
	next := d.prepare(2)
	require.Empty(t, d.fences)
	d.up("n1", 1)
	d.runs(n1)
	require.Equal(t, []fenceTakeover{{key: n1, after: 1}}, d.fences)
	d.fenced(n1, 1, nil)
	require.NoError(t, d.answer(next))
}

func TestUnsentRequestsAreDroppedWithTheirCallers(t *testing.T) {
	d := newDesk(t)
	d.live("n1", 1, 2)
	begun := d.takeover(1, "move", 1, "n1")
	moved := d.apply(1, "move", map[uint16]string{2: "n2"})
	waits := d.takeover(1, "move", 3, "n3")
	d.slow = true
	held := d.apply(1, "move", map[uint16]string{4: "n4"})

	d.m.suspend(d.now)
	d.perform()
	require.ErrorIs(t, d.answer(held), ErrSuspended)
	require.ErrorIs(t, d.answer(moved), ErrSuspended, "only its old stream is being closed")
	assert.Contains(t, d.cancels, replicationKey{producer: "n3"}, "if that is not connected")
	assert.NotContains(t, d.answers, begun)
	assert.NotContains(t, d.answers, waits, "its replication says whether a node has heard of it")
	require.ErrorIs(t, d.answer(d.apply(1, "", map[uint16]string{5: "n1"})), ErrSuspended)

	d.done(begun)
	sent := len(d.sent)
	d.replicatorAnswer(nil, nil)
	assert.Less(t, len(d.sent), sent, "no stream from n2 is opened")

	d.m.suspended = false
	again := d.apply(1, "move", map[uint16]string{2: "n1"})
	d.replicatorAnswer(nil, nil)
	assert.NotContains(t, d.answers, again, "the first answer is that of vb 3")
	d.done(again)
}

func TestTheNextEpochEndsASuspension(t *testing.T) {
	d := newDesk(t)
	d.m.suspend(d.now)
	require.NoError(t, d.answer(d.prepare(2)))
	id := d.apply(2, "", map[uint16]string{1: "n1"})
	d.done(id)
}

func TestLostStreamsComeBackWithoutCallers(t *testing.T) {
	d := newDesk(t)
	d.live("n1", 1)
	d.m.suspend(d.now)
	d.crash(1, ErrSocketClosed)
	d.up("n1", 2)
	require.Len(t, d.sent, 1)
	assert.Equal(t, []streamChange{{VB: 1, Kind: opResume}}, d.sent[0].changes)
}

func TestStreamsThatOnlyTheirOwnerRestoresAreReported(t *testing.T) {
	d := newDesk(t)
	d.live("n1", 1)
	id := d.apply(1, "move", map[uint16]string{2: "n1"})
	d.done(id)
	assert.Empty(t, d.m.status().Orphaned)
	d.crash(1, ErrSocketClosed)
	assert.Equal(t, []uint16{2}, d.m.status().Orphaned)
	d.release(1, "move")
	assert.Empty(t, d.m.status().Orphaned)
}
