package dcp

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

func TestChangesRequireTheCurrentEpoch(t *testing.T) {
	h := newManagerHarness(t)
	require.NoError(t, h.answer(h.prepare(7)))
	for _, epoch := range []uint64{1, 6, 8} {
		var stale *StaleEpoch
		require.ErrorAs(t, h.answer(h.apply(epoch, "", map[uint16]string{1: "n1"})), &stale)
		assert.Equal(t, StaleEpoch{Got: epoch, Current: 7}, *stale)
	}
	var stale *StaleEpoch
	require.ErrorAs(t, h.answer(h.prepare(6)), &stale)
	assert.Empty(t, h.sent)
}

func TestPrepareAnswersOldCallersAtOnceAndWaitsForRequestsInFlight(t *testing.T) {
	h := newManagerHarness(t)
	old := h.apply(1, "move", map[uint16]string{5: "n1"})
	next := h.prepare(2)
	require.ErrorIs(t, h.answer(old), ErrSuperseded)
	assert.NotContains(t, h.answers, next)
	assert.Equal(t, []replicationKey{{producer: "n1"}}, h.cancels, "what no engine has seen need not be waited for")
	h.completeCall(next)
	assert.Equal(t, map[uint16]string{5: "n1"}, h.m.status().Desired, "the stream is there and known")
}

func TestPrepareRebuildsConnectionAfterGracePeriod(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	h.apply(1, "move", map[uint16]string{5: "n2"})
	next := h.prepare(2)
	h.pass(h.m.limits.Grace - 1)
	assert.Empty(t, h.reset)
	h.now = h.now.Add(1)
	h.m.tick(h.now)
	h.pass(0)
	assert.Equal(t, []replicationKey{{producer: "n1"}}, h.reset, "once")
	h.replicatorAnswer(nil, ErrFenced)
	require.NoError(t, h.answer(next))
}

func TestOwnedStreamIsNotRestoredUntilReleased(t *testing.T) {
	h := newManagerHarness(t)
	id := h.apply(1, "move", map[uint16]string{1: "n1"})
	h.up("n1", 1)
	h.completeCall(id)
	h.crash(1, errors.New("crash"))
	h.up("n1", 2)
	assert.Empty(t, h.sent)
	require.NoError(t, h.answer(h.release(1, "move")))
	h.pass(0)
	assert.Equal(t, []streamChange{{VB: 1, Kind: opAdd}}, h.changes())
}

func TestRetainClosesUnwantedStreamsAndStopsIdleReplications(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 1, 2)
	h.live("n2", 3)
	id := h.retain(1, "janitor", map[uint16]string{1: "n1", 2: "n2"})
	require.Len(t, h.sent, 2)
	h.replicatorAnswer(nil, nil)
	h.completeCall(id)
	assert.Equal(t, map[uint16]string{1: "n1"}, h.m.status().Desired)
	h.retain(1, "janitor", map[uint16]string{1: "n1"})
	assert.Equal(t, []replicationKey{{producer: "n2"}}, h.stopped)
}

func TestSupersededChangesAreAnswered(t *testing.T) {
	h := newManagerHarness(t)
	first := h.apply(1, "a", map[uint16]string{1: "n1"})
	second := h.apply(1, "b", map[uint16]string{1: "n2"})
	third := h.apply(1, "c", map[uint16]string{1: ""})
	require.ErrorIs(t, h.answer(second), ErrSuperseded)
	h.completeCall(first)
	assert.Equal(t, []streamChange{{VB: 1, Kind: opClose}}, h.changes())
	h.completeCall(third)
	assert.Empty(t, h.m.replicas, "nothing is wanted and nothing is known")
}

func TestAStreamRequestIsCountedBeforeItIsAnswered(t *testing.T) {
	h := newManagerHarness(t)
	open := h.apply(1, "a", map[uint16]string{1: "n1"})
	assert.EqualValues(t, 1, h.m.status().StreamRequests)
	h.completeCall(open)
	h.completeCall(h.apply(1, "a", map[uint16]string{1: ""}))
	assert.EqualValues(t, 1, h.m.status().StreamRequests, "closing a stream is no request")
}

func TestAVBucketHasNoRequestCountWhileItsRequestIsUnanswered(t *testing.T) {
	h := newManagerHarness(t)
	h.completeCall(h.apply(1, "a", map[uint16]string{1: "n1", 2: "n1"}))
	again := h.apply(1, "a", map[uint16]string{2: "n1"})
	assert.Equal(t, map[uint16]uint64{1: 1}, h.m.status().VBucketRequests)
	h.completeCall(again)
	h.completeCall(h.apply(1, "a", map[uint16]string{1: ""}))
	assert.Equal(t, map[uint16]uint64{1: 1, 2: 2}, h.m.status().VBucketRequests, "a count outlasts its stream")
}

// The event of a crash reaches the manager after the answers to the calls that have failed.
func TestACallerThatHasSeenACrashFindsNoLiveStreams(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	call := h.apply(1, "move", map[uint16]string{6: "n1"})
	h.replicatorAnswer(nil, ErrSocketClosed)
	require.ErrorIs(t, h.answer(call), ErrSocketClosed)
	assert.Empty(t, h.m.status().Links[0].Streams)
}

func TestAFailedTakeoverLeavesNoStaleStream(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	h.takeover(1, "move", 5, "n1")
	h.replicatorAnswer(map[uint16]error{5: &StreamStatusError{Op: mcbp.OpDCPAddStream, VB: 5, Status: mcbp.StatusNotMyVBucket}}, nil)
	assert.Empty(t, h.m.status().Links[0].Streams)

	t.Run("unless the stream could not even be closed", func(t *testing.T) {
		d := newManagerHarness(t)
		d.live("n1", 5)
		d.takeover(1, "move", 5, "n1")
		d.replicatorAnswer(map[uint16]error{5: &StreamStatusError{Op: mcbp.OpDCPCloseStream, VB: 5, Status: mcbp.StatusBusy}}, nil)
		assert.Equal(t, []uint16{5}, d.m.status().Links[0].Streams)
	})
}

func TestRetainTakesOwnershipOfRetainedStreams(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	h.crash(1, errors.New("crash"))
	require.NoError(t, h.answer(h.retain(1, "janitor", map[uint16]string{5: "n1"})))
	h.up("n1", 2)
	assert.Empty(t, h.sent, "nothing is opened in the middle of a janitor's step")
	h.release(1, "janitor")
	h.pass(0)
	assert.Equal(t, []streamChange{{VB: 5, Kind: opAdd}}, h.changes())
}

func TestAReplicationThatKeepsFailingBacksOff(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 1)
	key := n1
	pauses := func() time.Duration {
		h.endReplication(errGaveUp)
		pause := h.m.replications[key].retryAt.Sub(h.now)
		h.pass(pause)
		h.up("n1", 1)
		return pause
	}
	assert.Equal(t, []time.Duration{time.Second, 2 * time.Second, 4 * time.Second}, []time.Duration{pauses(), pauses(), pauses()})
	h.now = h.now.Add(settledAfter)
	h.m.tick(h.now)
	assert.Equal(t, time.Second, pauses(), "a replication that has stayed up begins again")
}

func boundedHarness(t *testing.T, limits Limits) *managerHarness {
	t.Helper()
	h := newManagerHarness(t)
	h.m.limits = limits.withDefaults()
	return h
}

func requireOverloaded(t *testing.T, err error, what string, limit int) {
	t.Helper()
	var refused *OverloadedError
	require.ErrorAs(t, err, &refused)
	assert.Equal(t, OverloadedError{What: what, Limit: limit}, *refused)
}

func TestReplicationsAreBounded(t *testing.T) {
	h := boundedHarness(t, Limits{Links: 1})
	h.live("n1", 1)
	id := h.apply(1, "", map[uint16]string{2: "n2", 3: "n1"})
	h.replicatorAnswer(nil, nil)
	err := h.answer(id)
	requireOverloaded(t, err, "replications", 1)
	assert.NotContains(t, err.(*ApplyError).ByVB, uint16(3), "the others are served") //nolint:errorlint // the layer itself
	assert.Len(t, h.m.replications, 1)
	assert.NotContains(t, h.m.status().Desired, uint16(2))

	t.Run("wanted streams wait for room", func(t *testing.T) {
		require.NoError(t, h.answer(h.want(1, map[uint16]string{2: "n2"})))
		assert.Len(t, h.m.replications, 1)
		h.apply(1, "", map[uint16]string{1: "", 3: ""})
		h.replicatorAnswer(nil, nil)
		h.pass(0)
		h.pass(idleLimit)
		h.m.handleReplicationStopped(n1, nil, h.now)
		h.pass(0)
		assert.Contains(t, h.m.replications, replicationKey{producer: "n2"})
	})
}

func TestNumberOfWaitingCallsIsBounded(t *testing.T) {
	h := boundedHarness(t, Limits{Calls: 2})
	first := h.apply(1, "", map[uint16]string{1: "n1"})
	h.fence(7, "n7")
	requireOverloaded(t, h.answer(h.apply(1, "", map[uint16]string{2: "n1"})), "calls", 2)
	requireOverloaded(t, h.answer(h.fence(7, "n7")), "calls", 2)
	assert.NotContains(t, h.m.status().Desired, uint16(2))

	h.completeCall(first)
	again := h.apply(1, "", map[uint16]string{2: "n1"})
	assert.NotContains(t, h.answers, again)

	t.Run("but a new epoch is never refused for it", func(t *testing.T) {
		next := h.prepare(2)
		require.ErrorIs(t, h.answer(again), ErrSuperseded)
		h.completeCall(next)
	})
	t.Run("nor do prepares pile up", func(t *testing.T) {
		d := boundedHarness(t, Limits{Calls: 2})
		d.apply(1, "", map[uint16]string{1: "n1"})
		d.prepare(2)
		d.prepare(2)
		requireOverloaded(t, d.answer(d.prepare(2)), "calls", 2)
		assert.NotContains(t, d.answers, d.prepare(3))
		assert.Len(t, d.m.prepares, 1)
	})
}

func TestTheBacklogOfAReplicationIsBounded(t *testing.T) {
	h := boundedHarness(t, Limits{Backlog: 2})
	id := h.apply(1, "", map[uint16]string{1: "n1", 2: "n1", 3: "n1"})
	assert.Len(t, h.changes(), 2)
	assert.Equal(t, 2, h.replication(t).Backlog)
	h.replicatorAnswer(nil, nil)
	err := h.answer(id)
	requireOverloaded(t, err, "operations on the replication", 2)
	assert.Len(t, err.(*ApplyError).ByVB, 1) //nolint:errorlint // the layer itself
	assert.Equal(t, 0, h.replication(t).Backlog)

	t.Run("what is restored takes turns", func(t *testing.T) {
		require.NoError(t, h.answer(h.want(1, map[uint16]string{4: "n1", 5: "n1", 6: "n1"})))
		h.up("n1", 1)
		assert.Equal(t, []streamChange{{VB: 4}, {VB: 5}}, h.changes())
		h.replicatorAnswer(nil, nil)
		assert.Equal(t, []streamChange{{VB: 6}}, h.changes())
		h.replicatorAnswer(nil, nil)
		assert.Empty(t, h.m.status().KeptApart)
	})
	t.Run("a stream stays where its close found no room", func(t *testing.T) {
		d := boundedHarness(t, Limits{Backlog: 1})
		d.live("n1", 1)
		d.apply(1, "", map[uint16]string{2: "n1"})
		requireOverloaded(t, d.answer(d.apply(1, "", map[uint16]string{1: "n2"})), "operations on the replication", 1)
		assert.Equal(t, []uint16{1}, d.m.status().Links[0].Streams)
		assert.Equal(t, "n1", d.m.status().Desired[1])
	})
}

// Vbuckets that are already quarantined take up no more room.
func TestRequestingASuspectStreamAgainKeepsItSuspect(t *testing.T) {
	h := boundedHarness(t, Limits{Suspects: 2})
	h.live("n1", 1, 2, 3)
	h.crash(1, ErrSocketClosed, 1, 2)
	h.now = h.now.Add(time.Minute)
	h.crash(2, ErrSocketClosed, 2, 1, 2, 3)
	assert.Equal(t, 2, h.m.replicas[1].failures)
	assert.Equal(t, 2, h.m.replicas[2].failures)
	assert.Zero(t, h.m.replicas[3].failures)
}

func TestNumberOfSuspectStreamsIsBounded(t *testing.T) {
	h := boundedHarness(t, Limits{Suspects: 2})
	h.live("n1", 1, 2, 3, 4)
	h.crash(1, &AddStreamTimeout{}, 1, 2, 3)
	assert.Len(t, h.m.status().KeptApart, 2)
	h.up("n1", 2)
	assert.Equal(t, []streamChange{{VB: 3}, {VB: 4}}, h.changes(), "a crash that names many is not about one of them")
	h.replicatorAnswer(nil, nil)
	h.incarnation = 2
	h.crash(2, &AddStreamTimeout{}, 4)
	assert.Len(t, h.m.status().KeptApart, 2, "the list is full")
}

func TestShutWaitsForEveryReplicationAndAnswersEveryCall(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	h.live("n2", 6)
	h.slow = true
	held := h.apply(1, "move", map[uint16]string{7: "n3"})
	running := h.apply(1, "move", map[uint16]string{8: "n1"})
	next := h.prepare(2)
	shut := h.shut()
	require.ErrorIs(t, h.answer(next), ErrShut)
	require.ErrorIs(t, h.answer(held), ErrSuperseded)
	require.ErrorIs(t, h.answer(running), ErrSuperseded)
	assert.Equal(t, []replicationKey{{producer: "n1"}, {producer: "n2"}}, h.stopped)

	h.runs(replicationKey{producer: "n3"})
	assert.Len(t, h.stopped, 3, "one that was starting follows")
	assert.Empty(t, h.sent[1:], "and is told nothing")

	for _, late := range []callID{
		h.apply(2, "", map[uint16]string{1: "n1"}),
		h.prepare(3),
		h.takeover(2, "", 1, "n1"),
		h.want(2, map[uint16]string{1: "n1"}),
		h.retain(2, "", nil),
		h.release(2, ""),
		h.fence(1, "n1"),
		h.refresh(),
	} {
		require.ErrorIs(t, h.answer(late), ErrShut)
	}
	second := h.shut()
	late := errors.New("did not close in time")
	h.m.handleReplicationStopped(n1, nil, h.now)
	h.stops(replicationKey{producer: "n2"}, late)
	assert.NotContains(t, h.answers, shut)
	h.stops(replicationKey{producer: "n3"}, nil)
	require.ErrorIs(t, h.answer(shut), late)
	require.ErrorIs(t, h.answer(second), late)
	require.ErrorIs(t, h.answer(h.shut()), late)
	h.pass(lastRetryPause)
	assert.Len(t, h.started, 3, "nothing comes back")
}

func TestShutForgetsReplicationsThatAreDown(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	h.endReplication(errGaveUp)
	held := h.apply(1, "", map[uint16]string{6: "n1"})
	shut := h.shut()
	require.ErrorIs(t, h.answer(held), ErrShut)
	require.NoError(t, h.answer(shut))
}

func TestShutStopsAReplicationWhoseEventsPrecedeItsStartResult(t *testing.T) {
	for name, events := range map[string]func(*managerHarness){
		"up":      func(h *managerHarness) { h.up("n1", 1) },
		"crashed": func(h *managerHarness) { h.crash(1, ErrSocketClosed) },
	} {
		t.Run(name, func(t *testing.T) {
			h, held := slowHarness(t)
			shut := h.shut()
			events(h)
			h.runs(n1)
			assert.Equal(t, []replicationKey{n1}, h.stopped, "once")
			assert.Empty(t, h.sent, "it is told nothing")
			assert.NotContains(t, h.answers, shut)
			h.stops(n1, nil)
			require.NoError(t, h.answer(shut))
			require.ErrorIs(t, h.answer(held), ErrShut)
		})
	}
}

// failedTakeover is a takeover of vbucket 5 that fails on the replication's second incarnation.
func failedTakeover(t *testing.T, errs map[uint16]error, err error) *managerHarness {
	t.Helper()
	h := newManagerHarness(t)
	h.incarnation = 2
	id := h.takeover(1, "move", 5, "n1")
	h.up("n1", 2)
	h.replicatorAnswer(errs, err)
	require.Error(t, h.answer(id))
	return h
}

func TestNewEpochWaitsUntilFailedTakeoverIsFenced(t *testing.T) {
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
			h := failedTakeover(t, fail.errs, fail.err)
			next := h.prepare(2)
			assert.NotContains(t, h.answers, next)
			assert.Equal(t, []fenceTakeover{{key: n1, after: 2}}, h.fences)
			h.completeFence(n1, 2, nil)
			require.NoError(t, h.answer(next))
			require.NoError(t, h.answer(h.prepare(3)))
			assert.Len(t, h.fences, 1)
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
			h := failedTakeover(t, map[uint16]error{5: refused}, nil)
			require.NoError(t, h.answer(h.prepare(2)))
			assert.Empty(t, h.fences)
		})
	}
	t.Run("never connected", func(t *testing.T) {
		h := newManagerHarness(t)
		h.incarnation = 0
		h.takeover(1, "move", 5, "n1")
		h.replicatorAnswer(nil, &NotConnectedError{Err: ErrDeadline})
		require.NoError(t, h.answer(h.prepare(2)))
		assert.Empty(t, h.fences)
	})
}

func TestReplicationRestartFencesFailedTakeover(t *testing.T) {
	crash := &CrashError{Role: RoleConsumer, Err: ErrSocketClosed}
	h := failedTakeover(t, nil, crash)
	h.crash(2, crash)
	h.up("n1", 3)
	require.NoError(t, h.answer(h.prepare(2)))
	assert.Empty(t, h.fences)

	t.Run("and any of a replication that was started anew", func(t *testing.T) {
		d := failedTakeover(t, nil, crash)
		d.endReplication(errGaveUp)
		d.now = d.now.Add(firstReplicationRetry)
		d.m.tick(d.now)
		d.up("n1", 1)
		require.NoError(t, d.answer(d.prepare(2)))
	})
}

func TestAnEpochIsRefusedWhileATakeoverCannotBeFenced(t *testing.T) {
	h := failedTakeover(t, nil, ErrSocketClosed)
	next := h.prepare(2)
	h.completeFence(n1, 2, errors.New("node is down"))
	var unfenced *UnfencedError
	require.ErrorAs(t, h.answer(next), &unfenced)
	assert.Equal(t, []uint16{5}, unfenced.VBs)
	h.refusesItsOwnEpoch()
	again := h.prepare(3)
	assert.NotContains(t, h.answers, again)
	assert.Len(t, h.fences, 2, "it is tried again")
	h.completeFence(n1, 2, nil)
	require.NoError(t, h.answer(again))
}

func TestFirstEpochFailsIfLeftoverConnectionsCannotBeClosed(t *testing.T) {
	h := &managerHarness{t: t, m: newManagerMachine("orders", "n9", 1, Limits{}), answers: map[callID]error{}}
	first := h.prepare(1)
	h.m.handleStaleNuked(errors.New("node is down"))
	h.perform()
	require.ErrorContains(t, h.answer(first), "node is down")
	h.refusesItsOwnEpoch()
	assert.Empty(t, h.started, "the next look for leftovers meets nothing of ours")
	second := h.prepare(1)
	h.refusesItsOwnEpoch()
	assert.Equal(t, 2, h.nukes)
	h.m.handleStaleNuked(nil)
	h.perform()
	require.NoError(t, h.answer(second))
	assert.NotContains(t, h.answers, h.apply(1, "", map[uint16]string{1: "n1"}))
}

func TestATakeoverThatFailedOnTwoReplicationsIsFencedOnBoth(t *testing.T) {
	h := failedTakeover(t, nil, ErrSocketClosed)
	h.crash(2, ErrSocketClosed)
	h.takeover(1, "move", 5, "n2")
	h.up("n2", 2)
	h.replicatorAnswer(nil, ErrSocketClosed)
	next := h.prepare(2)
	other := replicationKey{producer: "n2"}
	require.Equal(t, []fenceTakeover{{key: n1, after: 2}, {key: other, after: 2}}, h.fences)
	h.completeFence(other, 2, nil)
	assert.NotContains(t, h.answers, next, "the first may still be under way")
	h.completeFence(n1, 2, nil)
	require.NoError(t, h.answer(next))
}

// One OPEN fences everything on a replication. Two at the same time would end each other.
func TestAReplicationIsFencedOnceForAllItsTakeovers(t *testing.T) {
	h := newManagerHarness(t)
	for _, vb := range []uint16{5, 6} {
		h.takeover(1, "move", vb, "n1")
	}
	h.up("n1", 1)
	h.replicatorAnswer(nil, ErrSocketClosed)
	h.replicatorAnswer(nil, ErrSocketClosed)
	h.endReplication(errGaveUp)
	next := h.prepare(2)
	require.Equal(t, []fenceTakeover{{key: n1, byName: true}}, h.fences)
	h.completeFence(n1, 0, errors.New("node is down"))
	var unfenced *UnfencedError
	require.ErrorAs(t, h.answer(next), &unfenced)
	assert.Equal(t, []uint16{5, 6}, unfenced.VBs)
	again := h.prepare(3)
	h.completeFence(n1, 0, nil)
	require.NoError(t, h.answer(again))

	t.Run("but again for one that failed later", func(t *testing.T) {
		d := newManagerHarness(t)
		d.takeover(1, "move", 5, "n1")
		d.takeover(1, "move", 6, "n1")
		d.up("n1", 1)
		next := d.prepare(2)
		d.replicatorAnswer(nil, ErrSocketClosed)
		d.incarnation = 2
		d.replicatorAnswer(nil, ErrSocketClosed)
		require.Equal(t, []fenceTakeover{{key: n1, after: 1}, {key: n1, after: 2}}, d.fences)
		d.completeFence(n1, 1, nil)
		assert.NotContains(t, d.answers, next)
		d.completeFence(n1, 2, nil)
		require.NoError(t, d.answer(next))
	})
}

func TestATakeoverIsFencedIfItsReplicationCrashesWhileStarting(t *testing.T) {
	h := failedTakeover(t, nil, ErrSocketClosed)
	h.endReplication(errGaveUp)
	h.slow = true
	h.pass(firstReplicationRetry)
	next := h.prepare(2)
	require.Empty(t, h.fences)
	h.crash(1, ErrSocketClosed)
	h.runs(n1)
	require.Equal(t, []fenceTakeover{{key: n1}}, h.fences)
	h.completeFence(n1, 0, nil)
	require.NoError(t, h.answer(next))
}

// The answer of a replicator that died may come after its replication was restarted, with
// incarnations counting from 1 again.
func TestATakeoverIsFencedIfItsReplicationIsUpBeforeItsStartResult(t *testing.T) {
	h := newManagerHarness(t)
	h.takeover(1, "move", 5, "n1")
	h.up("n1", 1)
	h.endReplication(errGaveUp)
	h.replicatorAnswer(nil, ErrSocketClosed)
	h.slow = true
	h.pass(firstReplicationRetry)
	next := h.prepare(2)
	require.Empty(t, h.fences)
	h.up("n1", 1)
	h.runs(n1)
	require.Equal(t, []fenceTakeover{{key: n1, after: 1}}, h.fences)
	h.completeFence(n1, 1, nil)
	require.NoError(t, h.answer(next))
}

func TestUnsentRequestsAreDroppedWithTheirCallers(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 1, 2)
	begun := h.takeover(1, "move", 1, "n1")
	moved := h.apply(1, "move", map[uint16]string{2: "n2"})
	waits := h.takeover(1, "move", 3, "n3")
	h.slow = true
	held := h.apply(1, "move", map[uint16]string{4: "n4"})

	h.m.suspend(h.now)
	h.perform()
	require.ErrorIs(t, h.answer(held), ErrSuspended)
	require.ErrorIs(t, h.answer(moved), ErrSuspended, "only its old stream is being closed")
	assert.Contains(t, h.cancels, replicationKey{producer: "n3"}, "if that is not connected")
	assert.NotContains(t, h.answers, begun)
	assert.NotContains(t, h.answers, waits, "its replication says whether a node has heard of it")
	require.ErrorIs(t, h.answer(h.apply(1, "", map[uint16]string{5: "n1"})), ErrSuspended)

	h.completeCall(begun)
	sent := len(h.sent)
	h.replicatorAnswer(nil, nil)
	assert.Less(t, len(h.sent), sent, "no stream from n2 is opened")

	h.m.suspended = false
	again := h.apply(1, "move", map[uint16]string{2: "n1"})
	h.replicatorAnswer(nil, nil)
	assert.NotContains(t, h.answers, again, "the first answer is that of vb 3")
	h.completeCall(again)
}

func TestTheNextEpochEndsASuspension(t *testing.T) {
	h := newManagerHarness(t)
	h.m.suspend(h.now)
	require.NoError(t, h.answer(h.prepare(2)))
	id := h.apply(2, "", map[uint16]string{1: "n1"})
	h.completeCall(id)
}

func TestLostStreamsAreRestoredAutomatically(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 1)
	h.m.suspend(h.now)
	h.crash(1, ErrSocketClosed)
	h.up("n1", 2)
	require.Len(t, h.sent, 1)
	assert.Equal(t, []streamChange{{VB: 1, Kind: opResume}}, h.sent[0].changes)
}

func TestStatusReportsLostOwnedStreamsAsOrphaned(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 1)
	id := h.apply(1, "move", map[uint16]string{2: "n1"})
	h.completeCall(id)
	assert.Empty(t, h.m.status().Orphaned)
	h.crash(1, ErrSocketClosed)
	assert.Equal(t, []uint16{2}, h.m.status().Orphaned)
	h.release(1, "move")
	assert.Empty(t, h.m.status().Orphaned)
}
