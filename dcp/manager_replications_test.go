package dcp

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// slowHarness has a call for a replication whose start the test must confirm.
func slowHarness(t *testing.T) (h *managerHarness, call callID) {
	t.Helper()
	h = newManagerHarness(t)
	h.slow = true
	call = h.apply(1, "move", map[uint16]string{5: "n1"})
	require.Equal(t, []replicationKey{n1}, h.started)
	return h, call
}

func TestCallsAreHeldUntilTheReplicationHasStarted(t *testing.T) {
	d, call := slowHarness(t)
	assert.Empty(t, d.sent)
	assert.Equal(t, "starting", d.replication(t).State)
	d.runs(n1)
	assert.Equal(t, []streamChange{{VB: 5, Kind: opAdd}}, d.changes())
	d.completeCall(call)

	t.Run("also when its events arrive first", func(t *testing.T) {
		h, _ := slowHarness(t)
		h.up("n1", 1)
		assert.Len(t, h.sent, 1)
		h.runs(n1)
		assert.Len(t, h.sent, 1, "once")
	})
	t.Run("and fail if it cannot be started", func(t *testing.T) {
		h, call := slowHarness(t)
		cause := errors.New("no more processes")
		h.endReplication(cause)
		require.ErrorIs(t, h.answer(call), cause)
		assert.Equal(t, "down", h.replication(t).State)
		h.pass(firstReplicationRetry)
		assert.Len(t, h.started, 1, "nothing needs it")
		h.pass(idleLimit)
		assert.Empty(t, h.m.status().Links)
	})
	t.Run("and are answered at once by a new epoch", func(t *testing.T) {
		h, call := slowHarness(t)
		next := h.prepare(2)
		require.ErrorIs(t, h.answer(call), ErrSuperseded)
		require.NoError(t, h.answer(next), "no engine has seen them")
		h.runs(n1)
		assert.Empty(t, h.sent)
	})
}

func TestReplicationRestartsIfNeededWhileStopping(t *testing.T) {
	stopping := func(t *testing.T) *managerHarness {
		t.Helper()
		h := newManagerHarness(t)
		h.live("n1", 5)
		closed := h.retain(1, "", nil)
		h.completeCall(closed)
		h.retain(1, "", nil)
		require.Equal(t, []replicationKey{n1}, h.stopped)
		h.started = nil
		return h
	}
	t.Run("with the calls that were held", func(t *testing.T) {
		h := stopping(t)
		call := h.apply(1, "", map[uint16]string{6: "n1"})
		assert.Empty(t, h.sent)
		assert.Empty(t, h.started)
		h.stops(n1, nil)
		assert.Equal(t, []replicationKey{n1}, h.started)
		h.completeCall(call)
	})
	t.Run("not when it is not needed", func(t *testing.T) {
		h := stopping(t)
		h.stops(n1, errors.New("did not answer"))
		assert.Empty(t, h.started)
		assert.Empty(t, h.m.status().Links)
	})
	t.Run("and late events of the old one are ignored", func(t *testing.T) {
		h := stopping(t)
		h.up("n1", 2)
		h.crash(2, ErrSocketClosed)
		assert.Equal(t, "stopping", h.replication(t).State)
	})
}

func TestUnusedReplicationIsStoppedAfterDelay(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	h.pass(time.Hour)
	assert.Empty(t, h.stopped, "it has a stream")
	h.apply(1, "move", map[uint16]string{5: "n2"})
	h.replicatorAnswer(nil, nil)
	h.replicatorAnswer(nil, nil)
	h.pass(0)
	h.pass(idleLimit - 1)
	assert.Empty(t, h.stopped)
	h.pass(1)
	assert.Equal(t, []replicationKey{n1}, h.stopped)

	t.Run("counted from when it was last needed", func(t *testing.T) {
		d := newManagerHarness(t)
		d.apply(1, "", map[uint16]string{5: ""})
		d.live("n1", 5)
		d.apply(1, "", map[uint16]string{5: ""})
		d.replicatorAnswer(nil, nil)
		d.pass(0)
		d.pass(idleLimit - 1)
		d.live("n1", 5)
		d.pass(0)
		d.apply(1, "", map[uint16]string{5: ""})
		d.replicatorAnswer(nil, nil)
		d.pass(0)
		d.pass(idleLimit - 1)
		assert.Empty(t, d.stopped)
	})
}

// The pauses of a replication that keeps giving up become long. They are meant for the manager's
// own attempts. A rebalance should not wait for the end of one just to learn that the node is still
// down.
func TestACallToAFailedReplicationWaitsOnlyForTheMinimumBackoff(t *testing.T) {
	for _, giveUps := range []int{1, 5, 10} {
		h := newManagerHarness(t)
		h.live("n1", 1)
		for n := range giveUps {
			if n > 0 {
				h.pass(h.replication(t).RetryAt.Sub(h.now))
			}
			h.endReplication(errGaveUp)
		}
		h.started = nil
		call := h.apply(1, "move", map[uint16]string{2: "n1"})
		assert.Equal(t, h.now.Add(firstReplicationRetry), h.replication(t).RetryAt, "said in the status")
		h.pass(firstReplicationRetry - 1)
		assert.Empty(t, h.started)
		h.pass(1)
		assert.Equal(t, []replicationKey{n1}, h.started)
		assert.Equal(t, []streamChange{{VB: 2, Kind: opAdd}}, h.changes())
		h.completeCall(call)
	}
}

func TestBackoffPersistsWhileTheReplicationIsUnused(t *testing.T) {
	h := newManagerHarness(t)
	var pauses []time.Duration
	for range 3 {
		call := h.apply(1, "", map[uint16]string{5: "n1"})
		h.endReplication(errGaveUp)
		h.replicatorAnswer(nil, errGaveUp)
		require.Error(t, h.answer(call))
		pauses = append(pauses, h.replication(t).RetryAt.Sub(h.now))
		h.pass(pauses[len(pauses)-1])
	}
	assert.Equal(t, []time.Duration{time.Second, 2 * time.Second, 4 * time.Second}, pauses)
}

func TestBackoffUsesTheInjectedJitter(t *testing.T) {
	m := newManagerMachine("orders", "n9", 1, Limits{})
	assert.Equal(t, 4*time.Second, m.pause(2, time.Second))
	assert.Equal(t, lastRetryPause, m.pause(60, time.Second))
	var asked []time.Duration
	m.jitter = func(d time.Duration) time.Duration {
		asked = append(asked, d)
		return d
	}
	assert.Equal(t, 5*time.Second, m.pause(2, time.Second))
	assert.Equal(t, lastRetryPause+lastRetryPause/4, m.pause(60, time.Second))
	assert.Equal(t, []time.Duration{time.Second, lastRetryPause / 4}, asked)
}

func TestAWaitingCallReturnsTheCrashesThatStoppedItsReplication(t *testing.T) {
	for _, end := range []error{ErrShut, actors.Shutdown} {
		h := newManagerHarness(t)
		h.live("n1", 5)
		call := h.apply(1, "move", map[uint16]string{6: "n1"})
		for incarnation := range uint64(nameInUseDisconnects) {
			h.kick(incarnation+2, 0)
		}
		h.replicatorAnswer(nil, h.m.replicationOf(n1).wrap(end))
		err := h.answer(call)
		require.ErrorIs(t, err, ErrSocketClosed)
		assert.NotErrorIs(t, err, end)
	}
}

// kickedOut is a replication whose connections were closed at once, as often as a rival for its
// name would do.
func kickedOut(t *testing.T) *managerHarness {
	t.Helper()
	h := newManagerHarness(t)
	h.live("n1", 5)
	h.now = h.now.Add(time.Minute)
	h.crash(1, ErrSocketClosed)
	h.started = nil
	for incarnation := range uint64(2) {
		h.kick(incarnation+2, disconnectedWithin-1)
		assert.Empty(t, h.stopped)
	}
	h.sent = nil
	h.kick(4, disconnectedWithin-1)
	assert.Equal(t, []replicationKey{n1}, h.stopped)
	h.stopped = nil
	h.stops(n1, nil)
	return h
}

func TestNameInUse(t *testing.T) {
	h := kickedOut(t)
	call := h.apply(1, "move", map[uint16]string{6: "n1"})
	assert.Empty(t, h.events, "nobody gives up before it is known")
	h.seek(true)

	var used *NameInUseError
	require.ErrorAs(t, h.replication(t).LastError, &used)
	assert.Equal(t, "n1", used.Node)
	assert.Equal(t, ConnectionName("n1", "n9", "orders", 0), used.Name)
	require.ErrorIs(t, used, ErrSocketClosed)
	require.Len(t, h.events, 1)
	require.ErrorAs(t, h.events[0].(ReplicationGaveUp).Reason, &used)
	require.ErrorAs(t, h.answer(call), &used)

	assert.Equal(t, "down", h.replication(t).State)
	assert.Equal(t, h.now.Add(firstInUseRetry), h.replication(t).RetryAt)
	h.m.limits.Join = time.Hour // for a call of a replication that only gave up
	require.ErrorAs(t, h.answer(h.apply(1, "move", map[uint16]string{6: "n1"})), &used, "callers are told at once")
	h.pass(firstInUseRetry - 1)
	assert.Empty(t, h.started)
	h.pass(1)
	assert.Equal(t, []replicationKey{n1}, h.started)

	t.Run("the next pause is longer", func(t *testing.T) {
		h.started = nil
		for incarnation := range uint64(3) {
			h.kick(incarnation+1, 0)
		}
		h.stops(n1, nil)
		h.seek(true)
		assert.Equal(t, h.now.Add(2*firstInUseRetry), h.replication(t).RetryAt)
	})
}

// Two nodes that restart one after the other also close connections as soon as they are open.
func TestANodeRestartIsNotANameConflict(t *testing.T) {
	h := kickedOut(t)
	call := h.apply(1, "move", map[uint16]string{6: "n1"})
	h.seek(false)
	assert.Equal(t, []replicationKey{n1}, h.started, "at once")
	assert.Empty(t, h.events, "nobody has given up")
	require.Len(t, h.sent, 1)
	h.up("n1", 1)
	h.replicatorAnswer(nil, nil)
	require.NoError(t, h.answer(call), "and who asked meanwhile has what he wanted")

	t.Run("but one that goes on like that gets longer and longer pauses", func(t *testing.T) {
		for _, pause := range []time.Duration{firstReplicationRetry, 3 * firstReplicationRetry} {
			h.started, h.sent = nil, nil
			for incarnation := range uint64(3) {
				h.kick(incarnation+1, 0)
			}
			h.stops(n1, nil)
			h.seek(false)
			assert.Equal(t, h.now.Add(pause), h.replication(t).RetryAt)
			h.pass(pause)
			assert.Equal(t, []replicationKey{n1}, h.started)
		}
	})
	t.Run("a planned stop does not wait for the answer", func(t *testing.T) {
		d := kickedOut(t)
		d.pass(rivalPause)
		stop := d.shut()
		require.NoError(t, d.answer(stop))
		d.m.handleRivalCheck(n1, true, d.now)
		d.perform()
		assert.Empty(t, d.m.status().Links)
	})
}

func TestNameInUseNeedsThreeDisconnectsInARow(t *testing.T) {
	disconnects := func(t *testing.T, third func(h *managerHarness)) {
		t.Helper()
		h := newManagerHarness(t)
		h.live("n1", 5)
		h.kick(2, 0)
		h.kick(3, 0)
		third(h)
		h.kick(5, 0)
		assert.Empty(t, h.stopped)
	}
	t.Run("one lived longer", func(t *testing.T) { disconnects(t, func(h *managerHarness) { h.kick(4, disconnectedWithin) }) })
	t.Run("one crashed for another reason", func(t *testing.T) {
		disconnects(t, func(h *managerHarness) {
			h.up("n1", 4)
			h.crash(4, &UnexpectedStreamEnd{VB: 5})
		})
	})
	t.Run("one was fenced", func(t *testing.T) {
		disconnects(t, func(h *managerHarness) {
			h.up("n1", 4)
			h.crash(4, ErrFenced)
		})
	})
	t.Run("one never came up", func(t *testing.T) { disconnects(t, func(h *managerHarness) { h.crash(4, ErrSocketClosed) }) })
}

func TestNewEpochDoesNotRebuildStoppingReplication(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	h.now = h.now.Add(time.Minute)
	h.crash(1, ErrSocketClosed)
	h.kick(2, 0)
	h.kick(3, 0)
	h.apply(1, "move", map[uint16]string{6: "n1"})
	h.kick(4, 0)
	require.Len(t, h.stopped, 1)
	h.prepare(2)
	h.pass(h.m.limits.Grace)
	assert.Empty(t, h.reset)
}

func TestFenceUsesRunningReplicationOrFallsBackToConnectionName(t *testing.T) {
	h := newManagerHarness(t)
	id := h.fence(5, "n1")
	assert.Equal(t, []fenceReplication{{call: id, key: n1, byName: true}}, h.fencesByName)
	h.m.answer(id, nil)
	h.m.answer(id, nil)
	h.perform()
	require.NoError(t, h.answer(id))

	h.live("n1", 5)
	id = h.fence(5, "n1")
	assert.Equal(t, fenceReplication{call: id, key: n1}, h.fencesByName[1])
	failed := errors.New("node is down")
	h.m.answer(id, failed)
	h.perform()
	require.ErrorIs(t, h.answer(id), failed)

	t.Run("one that is starting gets it then", func(t *testing.T) {
		d, _ := slowHarness(t)
		id := d.fence(5, "n1")
		assert.Empty(t, d.fencesByName, "its own OPEN and ours would end each other")
		d.runs(n1)
		assert.Equal(t, []fenceReplication{{call: id, key: n1}}, d.fencesByName)
	})
	t.Run("one that cannot be started does not matter", func(t *testing.T) {
		d, _ := slowHarness(t)
		id := d.fence(5, "n1")
		d.endReplication(errors.New("no"))
		assert.Equal(t, []fenceReplication{{call: id, key: n1, byName: true}}, d.fencesByName)
	})
	t.Run("a takeover's is asked for once a starting replication runs", func(t *testing.T) {
		d := failedTakeover(t, nil, ErrSocketClosed)
		d.endReplication(errGaveUp)
		d.slow = true
		d.pass(firstReplicationRetry)
		next := d.prepare(2)
		assert.Empty(t, d.fences)
		d.runs(n1)
		assert.Equal(t, []fenceTakeover{{key: n1}}, d.fences)
		d.completeFence(n1, 0, nil)
		require.NoError(t, d.answer(next))
	})
	t.Run("a takeover's goes by name without a replication", func(t *testing.T) {
		d := failedTakeover(t, nil, ErrSocketClosed)
		d.endReplication(errGaveUp)
		d.prepare(2)
		assert.Equal(t, []fenceTakeover{{key: n1, byName: true}}, d.fences)
	})
}

func TestChangedCertificatesApplyWhenIdle(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	h.live("n2", 6)
	n2 := replicationKey{producer: "n2"}
	move := h.apply(1, "move", map[uint16]string{7: "n1"})
	require.NoError(t, h.answer(h.refresh()))
	h.pass(0)
	assert.Equal(t, []replicationKey{n2}, h.reset, "n1 has a call under way")
	assert.True(t, h.m.status().Links[0].Outdated)

	h.completeCall(move)
	h.m.handleReplicationCrashed(n2, 1, ErrFenced, nil, h.now)
	h.m.replicationIsUp(n2, 2, h.now)
	h.perform()
	h.replicatorAnswer(nil, nil)
	h.pass(0)
	assert.False(t, h.m.status().Links[1].Outdated)
	assert.Equal(t, []replicationKey{n2}, h.reset, "n1 has an owner at work")

	h.release(1, "move")
	h.pass(0)
	h.pass(0)
	assert.Equal(t, []replicationKey{n2, n1}, h.reset)

	t.Run("one replication after another", func(t *testing.T) {
		d := newManagerHarness(t)
		d.live("n1", 5)
		d.live("n2", 6)
		d.refresh()
		d.pass(time.Minute)
		d.pass(time.Minute)
		assert.Equal(t, []replicationKey{n1}, d.reset, "a certificate that does not work costs one replication")
		d.crash(1, ErrFenced)
		d.endReplication(errGaveUp)
		d.pass(0)
		assert.Equal(t, []replicationKey{n1, n2}, d.reset, "unless that comes back anew anyway")
	})
	t.Run("an attempt that is under way may have begun before", func(t *testing.T) {
		d := newManagerHarness(t)
		d.live("n1", 5)
		d.crash(1, ErrSocketClosed)
		d.refresh()
		d.up("n1", 2)
		d.replicatorAnswer(nil, nil)
		d.pass(0)
		assert.Equal(t, []replicationKey{n1}, d.reset)
		d.crash(2, ErrFenced)
		d.up("n1", 3)
		assert.False(t, d.replication(t).Outdated)
	})
}

// A replication that gives up is shut down, so its supervisor's exit reason is "shutdown". The
// event must name the crash.
func TestAFailedReplicationReportsItsLastCrash(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	boom := errors.New("boom")
	h.crash(1, boom)
	h.endReplication(actors.Shutdown)
	gone, ok := h.events[len(h.events)-1].(ReplicationGaveUp)
	require.True(t, ok)
	require.ErrorIs(t, gone.Reason, boom)
	assert.NotErrorIs(t, gone.Reason, actors.Shutdown)
}

var (
	refusedAdd = &StreamStatusError{Op: mcbp.OpDCPAddStream, VB: 5, Status: mcbp.StatusNotMyVBucket}
	exists     = &StreamStatusError{Op: mcbp.OpDCPAddStream, VB: 5, Status: mcbp.StatusKeyExists}
)

// A real engine still accepts streams for a vbucket that became a replica, so don't open one just
// because it was there before.
func TestStreamClosedByOwnerIsNotRestored(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	move := h.apply(1, "move", map[uint16]string{5: "n2"})
	h.replicatorAnswer(nil, nil)
	h.replicatorAnswer(map[uint16]error{5: refusedAdd}, nil)
	require.Error(t, h.answer(move))
	h.release(1, "move")
	assert.Equal(t, map[uint16]string{5: "n1"}, h.m.status().Desired, "wanted as before the request")
	h.pass(lastRetryPause)
	assert.Empty(t, h.sent)
	h.crash(1, ErrSocketClosed)
	h.up("n1", 2)
	h.pass(lastRetryPause)
	assert.Empty(t, h.sent, "it was not on the connection that was lost")

	t.Run("nor one that a new epoch overtook before it was opened elsewhere", func(t *testing.T) {
		d := newManagerHarness(t)
		d.live("n1", 5)
		d.apply(1, "move", map[uint16]string{5: "n2"})
		next := d.prepare(2)
		d.completeCall(next)
		d.pass(lastRetryPause)
		assert.Empty(t, d.sent)
	})
	t.Run("but one that could not be closed is still there", func(t *testing.T) {
		d := newManagerHarness(t)
		d.live("n1", 5)
		d.apply(1, "move", map[uint16]string{5: "n2"})
		d.replicatorAnswer(nil, &ReplicationError{Err: &CrashError{Err: ErrSocketClosed}})
		d.release(1, "move")
		d.crash(1, ErrSocketClosed)
		d.up("n1", 2)
		assert.Equal(t, []streamChange{{VB: 5, Kind: opAdd}}, d.changes())
	})
	t.Run("and one that was asked for again when its connection crashed was lost with it", func(t *testing.T) {
		d := newManagerHarness(t)
		d.live("n1", 5)
		d.apply(1, "", map[uint16]string{5: "n1"})
		d.replicatorAnswer(nil, &ReplicationError{Err: &CrashError{Err: ErrSocketClosed}})
		d.pass(0)
		assert.Empty(t, d.sent, "its connections are gone before the event arrives")
		d.crash(1, ErrSocketClosed)
		d.up("n1", 2)
		assert.Equal(t, []streamChange{{VB: 5, Kind: opAdd}}, d.changes())
	})
}

func TestOwnerIsNotifiedOfLostStream(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 4)
	h.apply(1, "move", map[uint16]string{5: "n1", 6: "n1"})
	h.replicatorAnswer(nil, nil)
	h.m.handleStreamEnded(n1, 6, h.now)
	h.crash(1, ErrSocketClosed)
	lost := func(vb uint16) Event {
		return StreamLost{Link: h.m.replicationOf(n1), VB: vb, Owner: "move", Epoch: 1, At: h.now}
	}
	assert.Equal(t, []Event{lost(6), lost(5)}, h.events)
	h.up("n1", 2)
	h.pass(lastRetryPause)
	assert.Equal(t, []streamChange{{VB: 4, Kind: opAdd}}, h.changes(), "and left to him")
}

func TestHealthyStreamsAreRestoredBeforeSuspectStream(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 1, 2, 3)
	h.crash(1, &UnexpectedStreamEnd{VB: 1}, 1)
	h.now = h.now.Add(time.Minute)
	h.up("n1", 2)
	assert.Equal(t, []streamChange{{VB: 2}, {VB: 3}}, h.changes(), "though the suspect's pause is over")
	h.pass(0)
	assert.Len(t, h.sent, 1, "it waits for them")
	h.replicatorAnswer(nil, nil)
	assert.Equal(t, []streamChange{{VB: 1}}, h.changes(), "and follows at once, alone")
	h.replicatorAnswer(nil, nil)

	t.Run("and not beside a move", func(t *testing.T) {
		d := newManagerHarness(t)
		d.live("n1", 1)
		d.crash(1, &UnexpectedStreamEnd{VB: 1}, 1)
		d.up("n1", 2)
		d.apply(1, "move", map[uint16]string{7: "n1"})
		d.pass(time.Minute)
		assert.Equal(t, []streamChange{{VB: 7}}, d.changes())
		d.replicatorAnswer(nil, nil)
		assert.Equal(t, []streamChange{{VB: 1}}, d.changes())
	})
	t.Run("a bystander of a crash is no suspect", func(t *testing.T) {
		d := newManagerHarness(t)
		d.live("n1", 1, 2, 3)
		d.crash(1, ErrSocketClosed)
		d.up("n1", 2)
		d.incarnation = 2
		d.replicatorAnswer(nil, &ReplicationError{Err: &CrashError{Err: &UnexpectedStreamEnd{VB: 2}}})
		assert.Empty(t, d.sent)
		d.crash(2, &UnexpectedStreamEnd{VB: 2}, 2)
		d.up("n1", 3)
		assert.Equal(t, []streamChange{{VB: 1}, {VB: 3}}, d.changes())
		assert.Len(t, d.m.status().KeptApart, 1)
	})
	t.Run("a call that never left is tried again after a pause", func(t *testing.T) {
		d := newManagerHarness(t)
		d.live("n1", 1)
		d.crash(1, ErrSocketClosed)
		d.up("n1", 2)
		d.incarnation = 0
		d.replicatorAnswer(nil, ErrSuperseded)
		d.pass(firstReplicaRetry - 1)
		assert.Empty(t, d.sent)
		d.pass(1)
		assert.Equal(t, []streamChange{{VB: 1}}, d.changes())
		assert.Empty(t, d.m.status().KeptApart)
	})
}

// The vbucket has moved on when a late crash of its former replication names it.
func TestACrashOfAnotherConnectionMarksNoStreamAsSuspect(t *testing.T) {
	n2 := replicationKey{producer: "n2"}
	h := newManagerHarness(t)
	h.live("n1", 4)
	h.live("n2", 5, 6)
	h.crash(1, &UnexpectedStreamEnd{VB: 5}, 5)
	h.now = h.now.Add(settledAfter - 1)
	h.m.handleReplicationCrashed(n2, 1, ErrSocketClosed, nil, h.now)
	h.perform()
	assert.Empty(t, h.m.status().KeptApart)
	h.up("n2", 2)
	assert.Equal(t, []streamChange{{VB: 5}, {VB: 6}}, h.changes(), "together")

	t.Run("while it is being restored", func(t *testing.T) {
		d := newManagerHarness(t)
		d.live("n1", 4)
		d.live("n2", 5, 6)
		d.m.handleReplicationCrashed(n2, 1, ErrSocketClosed, nil, d.now)
		d.perform()
		// All of this is one event: a call on one replication ends, which opens the streams of the
		// other, and then it crashes.
		d.m.replicationIsUp(n2, 2, d.now)
		d.crash(1, ErrSocketClosed, 5)
		assert.Equal(t, []streamChange{{VB: 5}, {VB: 6}}, d.changes())
		assert.Empty(t, d.m.status().KeptApart)
	})
}

// Each probe must start the next without looking at all the others. There may be as many as there
// are vbuckets.
func TestSuspectStreamsAreRestoredOneAtATime(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 1, 2, 3, 4, 5, 6)
	for _, vb := range []uint16{6, 5, 3, 2, 1} {
		h.m.handleStreamEnded(n1, vb, h.now)
	}
	h.now = h.now.Add(500 * time.Millisecond)
	h.m.handleStreamEnded(n1, 4, h.now)
	probed := func(vb uint16) {
		t.Helper()
		assert.Equal(t, []streamChange{{VB: vb, Kind: opAdd}}, h.changes())
	}
	h.pass(500 * time.Millisecond)
	probed(1)
	for range 3 {
		h.pass(0)
		assert.Len(t, h.m.replications[n1].waiting, 4, "each waits once")
	}
	h.replicatorAnswer(map[uint16]error{1: refusedAdd}, nil)
	probed(2)

	h.apply(1, "", map[uint16]string{7: "n1"})
	h.replicatorAnswer(nil, nil)
	probed(7) // not concurrently with other work
	h.replicatorAnswer(nil, nil)
	probed(3)
	h.apply(1, "", map[uint16]string{5: ""})
	h.replicatorAnswer(nil, nil)
	probed(6) // 5 is not wanted any more, and the pause of 4 is not over
	h.replicatorAnswer(nil, nil)
	assert.Empty(t, h.sent)
	h.pass(500 * time.Millisecond)
	probed(4)
	h.replicatorAnswer(nil, nil)
	assert.Empty(t, h.sent)
	assert.Equal(t, []replicationKey{n1}, h.started)

	t.Run("but not while a new epoch is prepared, nor after a stop", func(t *testing.T) {
		for _, end := range []func(*managerHarness){
			func(d *managerHarness) { d.prepare(2) }, func(d *managerHarness) { d.shut() },
		} {
			d := newManagerHarness(t)
			d.live("n1", 1, 2)
			d.m.handleStreamEnded(n1, 1, d.now)
			d.m.handleStreamEnded(n1, 2, d.now)
			d.pass(time.Second)
			require.Len(t, d.sent, 1)
			d.m.unfenced = map[replicationKey]*unfencedTakeovers{n1: {}} // keeps the epoch from being prepared at once
			end(d)
			d.replicatorAnswer(nil, nil)
			assert.Empty(t, d.sent)
		}
	})
}

func TestSuspectBackoffGrowsFromASecondToFiveMinutes(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	var pauses []time.Duration
	fail := func(incarnation uint64) {
		h.crash(incarnation, &UnexpectedStreamEnd{VB: 5}, 5)
		until := h.m.status().KeptApart[5]
		pauses = append(pauses, until.Sub(h.now))
		h.now = until
		h.up("n1", incarnation+1)
		h.incarnation = incarnation + 1
	}
	for incarnation := range uint64(6) {
		fail(incarnation + 1)
		h.replicatorAnswer(nil, nil) // it comes up, and crashes the connection soon after
	}
	for incarnation := range uint64(5) {
		fail(incarnation + 7) // it crashes the connection while it is being added
		h.replicatorAnswer(nil, &ReplicationError{Err: &CrashError{Err: &UnexpectedStreamEnd{VB: 5}}})
	}
	s := time.Second
	assert.Equal(t, []time.Duration{1 * s, 2 * s, 4 * s, 8 * s, 16 * s, 32 * s, 64 * s, 128 * s, 256 * s, 300 * s, 300 * s}, pauses)

	t.Run("until it has lived for a while", func(t *testing.T) {
		d := newManagerHarness(t)
		d.live("n1", 5)
		for incarnation := range uint64(3) {
			d.crash(incarnation+1, &UnexpectedStreamEnd{VB: 5}, 5)
			assert.Equal(t, d.now.Add(firstReplicaRetry), d.m.status().KeptApart[5])
			d.now = d.now.Add(firstReplicaRetry)
			d.up("n1", incarnation+2)
			d.replicatorAnswer(nil, nil)
			d.now = d.now.Add(settledAfter)
		}
	})
	t.Run("also if it is asked for again meanwhile", func(t *testing.T) {
		d := newManagerHarness(t)
		d.live("n1", 5)
		d.crash(1, &UnexpectedStreamEnd{VB: 5}, 5)
		d.pass(firstReplicaRetry)
		d.up("n1", 2)
		d.replicatorAnswer(nil, nil)
		d.now = d.now.Add(settledAfter - 1)
		d.apply(1, "", map[uint16]string{5: "n1"})
		d.replicatorAnswer(nil, nil)
		d.now = d.now.Add(1)
		d.crash(2, &UnexpectedStreamEnd{VB: 5}, 5)
		assert.Equal(t, d.now.Add(firstReplicaRetry), d.m.status().KeptApart[5])
	})
}

// existing is a lost stream that the engine says it already has.
func existing(t *testing.T) *managerHarness {
	t.Helper()
	h := newManagerHarness(t)
	h.live("n1", 5)
	h.live("n2", 6)
	h.crash(1, ErrSocketClosed)
	h.up("n1", 2)
	h.incarnation = 2
	h.replicatorAnswer(map[uint16]error{5: exists}, nil)
	return h
}

func TestRestoreIsRetriedIfStreamAlreadyExists(t *testing.T) {
	h := existing(t)
	assert.Contains(t, h.m.status().KeptApart, uint16(5), "visible")
	h.pass(existsRetry - 1)
	assert.Empty(t, h.sent)
	h.pass(1)
	assert.Equal(t, []streamChange{{VB: 5}}, h.changes())
	h.replicatorAnswer(nil, nil)
	assert.Empty(t, h.foreignSearch, "its end had been under way")
	assert.Empty(t, h.m.status().KeptApart)
}

func TestARestoredStreamThatStillExistsIsNukedByName(t *testing.T) {
	h := existing(t)
	began := h.now
	h.pollAgain()
	assert.InDelta(t, h.m.limits.Close, h.now.Sub(began), float64(2*existsRetry))
	ours := []string{ConnectionName("n1", "n9", "orders", 0), ConnectionName("n2", "n9", "orders", 0)}
	assert.Equal(t, [][]string{ours}, h.foreignSearch)
	h.pass(time.Hour)
	assert.Empty(t, h.sent, "not before the answer")
	h.m.handleForeignNuked(1, nil, h.now)
	h.perform()
	assert.Equal(t, []streamChange{{VB: 5}}, h.changes())
	h.replicatorAnswer(nil, nil)
	assert.Empty(t, h.reset)

	t.Run("under the replication's own name if nobody else has it", func(t *testing.T) {
		d := existing(t)
		d.pollAgain()
		d.m.handleForeignNuked(0, nil, d.now)
		d.perform()
		assert.Equal(t, []replicationKey{n1}, d.reset)
		d.crash(2, ErrFenced)
		d.up("n1", 3)
		assert.Empty(t, d.sent, "after its pause")
		d.pass(firstReplicaRetry)
		assert.Equal(t, []streamChange{{VB: 5}}, d.changes())
		d.replicatorAnswer(nil, nil)
		assert.Equal(t, []uint16{5}, d.m.status().Links[0].Streams)
	})
	t.Run("not in the middle of somebody's work on that replication", func(t *testing.T) {
		d := existing(t)
		move := d.apply(1, "move", map[uint16]string{7: "n1"})
		d.completeCall(move)
		d.pollAgain()
		d.m.handleForeignNuked(0, nil, d.now)
		d.pass(0)
		assert.Empty(t, d.reset)
		d.release(1, "move")
		d.pass(0)
		assert.Equal(t, []replicationKey{n1}, d.reset)
	})
	t.Run("and later and later if that fails", func(t *testing.T) {
		d := existing(t)
		d.pollAgain()
		for _, pause := range []time.Duration{firstReplicaRetry, 2 * firstReplicaRetry} {
			d.m.handleForeignNuked(0, errors.New("node is down"), d.now)
			d.perform()
			assert.Equal(t, d.now.Add(pause), d.m.status().KeptApart[5])
			d.pass(pause)
			d.replicatorAnswer(map[uint16]error{5: exists}, nil)
		}
		assert.Len(t, d.foreignSearch, 3)
		assert.Empty(t, d.reset)
	})
}

// The caller gets an answer at once, but must not run into the same leftover forever.
func TestAddingAnExistingStreamFailsAndSearchesForItsConnection(t *testing.T) {
	h := newManagerHarness(t)
	for range 2 {
		id := h.apply(1, "janitor", map[uint16]string{5: "n1"})
		h.replicatorAnswer(map[uint16]error{5: exists}, nil)
		require.ErrorIs(t, h.answer(id), mcbp.StatusKeyExists)
		h.m.handleForeignNuked(0, nil, h.now)
		h.perform()
	}
	assert.Len(t, h.foreignSearch, 1, "once in a while")
	assert.Empty(t, h.reset)
	h.pass(h.m.limits.Close)
	h.apply(1, "janitor", map[uint16]string{5: "n1"})
	h.replicatorAnswer(map[uint16]error{5: exists}, nil)
	assert.Len(t, h.foreignSearch, 2)
}

// One of the nodes has closed the stream, so it is gone, whatever the other one says. Like any
// stream closed on request it is not restored, but can be requested again.
func TestStreamClosedByOneNodeIsRemovedEvenIfTheOtherRefuses(t *testing.T) {
	for name, change := range map[string]func(*managerHarness) callID{
		"moved": func(h *managerHarness) callID { return h.apply(1, "", map[uint16]string{5: "n2"}) },
		"taken over": func(h *managerHarness) callID {
			return h.takeover(1, "", 5, "n1")
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newManagerHarness(t)
			h.live("n1", 5)
			id := change(h)
			h.replicatorAnswer(map[uint16]error{
				5: &StreamStatusError{Op: mcbp.OpDCPCloseStream, VB: 5, Status: mcbp.StatusBusy, Gone: true},
			}, nil)
			require.ErrorIs(t, h.answer(id), mcbp.StatusBusy)
			for _, r := range h.m.status().Links {
				assert.Empty(t, r.Streams)
			}
			h.pass(lastRetryPause)
			assert.Empty(t, h.sent)
			h.up("n1", 2)
			h.want(1, map[uint16]string{5: "n1"})
			assert.Equal(t, []streamChange{{VB: 5, Kind: opAdd}}, h.changes())
		})
	}
}

// An engine that was killed comes back without its last writes. Opening streams from it would
// delete the changes that only its replicas still have.
func TestAutomaticallyRestoredStreamForbidsRollback(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5, 6)
	h.crash(1, ErrSocketClosed)
	h.up("n1", 2)
	require.Len(t, h.sent, 1)
	assert.Equal(t, []streamChange{{VB: 5, Kind: opResume}, {VB: 6, Kind: opResume}}, h.sent[0].changes)
	h.replicatorAnswer(map[uint16]error{5: &RollbackRefused{VB: 5, Seqno: 973}}, nil)
	assert.Equal(t, map[uint16]uint64{5: 973}, h.m.status().Held)
	assert.Empty(t, h.m.status().KeptApart)
	h.pass(lastRetryPause)
	assert.Empty(t, h.sent, "not before somebody has compared the copies")
	h.crash(2, ErrSocketClosed)
	h.up("n1", 3)
	assert.Equal(t, []streamChange{{VB: 6, Kind: opAdd}}, h.changes(), "nor when the producer comes back once more")
	h.replicatorAnswer(nil, nil)

	asked := h.apply(1, "", map[uint16]string{5: "n1"})
	require.Len(t, h.sent, 1)
	assert.Equal(t, []streamChange{{VB: 5, Kind: opAdd}}, h.sent[0].changes)
	h.completeCall(asked)
	assert.Empty(t, h.m.status().Held)
}

// A caller requests the stream while it is being restored, which implies that it has
// compared the copies.
func TestAStreamThatIsOpenIsNotHeld(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	h.crash(1, ErrSocketClosed)
	h.up("n1", 2)
	require.Len(t, h.sent, 1)
	asked := h.apply(1, "", map[uint16]string{5: "n1"})
	h.replicatorAnswer(map[uint16]error{5: &RollbackRefused{VB: 5, Seqno: 973}}, nil)
	h.completeCall(asked)
	assert.Empty(t, h.m.status().Held)
}

// A comparison with one engine's copies is not valid for its successor.
func TestAWantedStreamMayRollBackUntilItsProducerIsLost(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 6)
	h.want(1, map[uint16]string{5: "n1"})
	require.Len(t, h.sent, 1)
	assert.Equal(t, []streamChange{{VB: 5, Kind: opAdd}}, h.sent[0].changes)
	h.replicatorAnswer(nil, &ReplicationError{Err: &CrashError{Err: ErrSocketClosed}})
	h.crash(1, ErrSocketClosed)
	h.up("n1", 2)
	h.pass(2 * firstReplicaRetry)
	for _, call := range h.sent {
		for _, change := range call.changes {
			assert.Equal(t, opResume, change.Kind, "vb %d", change.VB)
		}
	}
}

// The comparison may be out of date by now.
func TestResumedStreamForbidsRollback(t *testing.T) {
	h := newManagerHarness(t)
	id := h.do(func(id callID) { h.m.apply(id, 1, "janitor", map[uint16]string{5: "n1", 6: "n1"}, opResume, h.now) })
	h.up("n1", 1)
	require.Len(t, h.sent, 1)
	assert.Equal(t, []streamChange{{VB: 5, Kind: opResume}, {VB: 6, Kind: opResume}}, h.sent[0].changes)
	refused := &RollbackRefused{VB: 5, Seqno: 973}
	h.replicatorAnswer(map[uint16]error{5: refused}, nil)
	assert.Equal(t, &ApplyError{ByVB: map[uint16]error{5: refused}}, h.answer(id))
	h.release(1, "janitor")
	h.pass(lastRetryPause)
	assert.Empty(t, h.sent, "nobody wants it")
}

func TestRollbackIsAllowedAfterCopiesAreCompared(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 6)
	id := h.do(func(id callID) { h.m.apply(id, 1, "janitor", map[uint16]string{5: "n1"}, opRollBack, h.now) })
	require.Len(t, h.sent, 1)
	assert.Equal(t, []streamChange{{VB: 5, Kind: opRollBack}}, h.sent[0].changes, "the connection knows whether it is the one that refused")
	h.completeCall(id)
	h.release(1, "janitor")
	h.crash(1, ErrSocketClosed)
	h.up("n1", 2)
	require.Len(t, h.sent, 1)
	assert.Equal(t, []streamChange{{VB: 5, Kind: opResume}, {VB: 6, Kind: opResume}}, h.sent[0].changes, "once")
}

// A quarantined vbucket is opened some time after the comparison, and its producer may have been
// killed in between.
func TestStreamResumedAfterQuarantineForbidsRollback(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	h.crash(1, ErrSocketClosed, 5)
	h.up("n1", 2)
	require.Contains(t, h.m.status().KeptApart, uint16(5))
	require.NoError(t, h.answer(h.do(func(id callID) { h.m.want(id, 1, map[uint16]string{5: "n1"}, false, h.now) })))
	h.pass(2 * firstReplicaRetry)
	require.Len(t, h.sent, 1)
	assert.Equal(t, []streamChange{{VB: 5, Kind: opResume}}, h.sent[0].changes)
	h.replicatorAnswer(map[uint16]error{5: &RollbackRefused{VB: 5, Seqno: 90}}, nil)
	assert.Equal(t, map[uint16]uint64{5: 90}, h.m.status().Held)

	require.NoError(t, h.answer(h.want(1, map[uint16]string{5: "n1"})))
	h.pass(2 * firstReplicaRetry)
	require.Len(t, h.sent, 1)
	assert.Equal(t, []streamChange{{VB: 5, Kind: opAdd}}, h.sent[0].changes, "the copies have been compared")
}

// The janitor asks for the stream once it has made a dead copy active again.
func TestWantingAStreamEndsTheBackoffForAnUnavailableCopy(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 6)
	refuse := func(status mcbp.Status) {
		h.replicatorAnswer(map[uint16]error{5: &StreamStatusError{Op: mcbp.OpDCPAddStream, VB: 5, Status: status}}, nil)
	}
	h.want(1, map[uint16]string{5: "n1"})
	refuse(mcbp.StatusNotMyVBucket)
	require.Empty(t, h.sent)
	h.want(1, map[uint16]string{5: "n1"})
	require.Len(t, h.sent, 1)

	refuse(mcbp.StatusTemporaryFailure)
	h.want(1, map[uint16]string{5: "n1"})
	assert.Empty(t, h.sent, "other failures keep their backoff")
}

// An agent may lift its node's fence while no manager leads, so nobody asks for the streams then.
func TestStreamsResumeSoonAfterTheProducersCopiesAreActiveAgain(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 6)
	h.want(1, map[uint16]string{5: "n1", 7: "n1", 8: "n1"})
	attempts := map[uint16]int{}
	answerFor := func(period time.Duration, err error) {
		for end := h.now.Add(period); h.now.Before(end); h.pass(100 * time.Millisecond) {
			for len(h.sent) > 0 {
				errs := map[uint16]error{}
				for _, change := range h.sent[0].changes {
					attempts[change.VB]++
					errs[change.VB] = err
				}
				h.replicatorAnswer(errs, nil)
			}
		}
	}
	answerFor(10*time.Minute, refusedAdd)
	assert.Less(t, attempts[8], 15, "an engine logs each refusal")
	clear(attempts)
	answerFor(3*time.Second, nil)
	assert.Equal(t, map[uint16]int{5: 1, 7: 1, 8: 1}, attempts)
}

// Resuming a stream invalidates earlier comparisons, also for the manager's own retries.
func TestRefusedRollbackStaysForbiddenOnRetry(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 6)
	h.want(1, map[uint16]string{5: "n1"})
	h.replicatorAnswer(map[uint16]error{5: &StreamStatusError{Op: mcbp.OpDCPAddStream, VB: 5, Status: mcbp.StatusTemporaryFailure}}, nil)
	refused := &RollbackRefused{VB: 5, Seqno: 90}
	id := h.do(func(id callID) { h.m.apply(id, 1, "", map[uint16]string{5: "n1"}, opResume, h.now) })
	h.replicatorAnswer(map[uint16]error{5: refused}, nil)
	require.Equal(t, &ApplyError{ByVB: map[uint16]error{5: refused}}, h.answer(id))
	h.pass(2 * firstReplicaRetry)
	require.Len(t, h.sent, 1)
	assert.Equal(t, []streamChange{{VB: 5, Kind: opResume}}, h.sent[0].changes)
}

// Only the connection that refused a rollback allows it later. So it has to be there until the
// copies have been compared, though it may have no streams.
func TestAConnectionThatRefusedARollbackIsKept(t *testing.T) {
	h := newManagerHarness(t)
	h.live("n1", 5)
	h.crash(1, ErrSocketClosed)
	h.up("n1", 2)
	h.replicatorAnswer(map[uint16]error{5: &RollbackRefused{VB: 5, Seqno: 90}}, nil)
	id := h.retain(1, "janitor", nil)
	for len(h.sent) > 0 {
		h.replicatorAnswer(nil, nil)
	}
	require.NoError(t, h.answer(id))
	assert.Equal(t, replicationUp, h.m.replications[h.m.key("n1", 5)].phase)
	h.do(func(id callID) { h.m.apply(id, 1, "janitor", map[uint16]string{5: "n1"}, opRollBack, h.now) })
	require.Len(t, h.sent, 1)
	assert.Equal(t, []streamChange{{VB: 5, Kind: opRollBack}}, h.sent[0].changes)
}

// A frozen node keeps its sockets open. Without the notification, this call would wait for
// Limits.Add.
func TestCallsFailImmediatelyWhenNodeBecomesUnresponsive(t *testing.T) {
	for role, node := range map[string]string{RoleProducer: "n0", RoleConsumer: "n1"} {
		t.Run(role, func(t *testing.T) {
			withScriptedCluster(t, nil, func(s *scriptedCluster) {
				s.up(0)
				adding := s.apply(1)
				synctest.Wait()
				s.nodes[node].on(mcbp.OpDCPOpen, refuse(mcbp.StatusTemporaryFailure))
				since, frozen := time.Now(), errors.New("it is frozen")
				s.manager.Silent("n2", errors.New("has nothing to do with it"))
				s.manager.Silent(node, frozen)
				err := next(s, adding)
				require.ErrorIs(t, err, frozen)
				require.ErrorIs(t, err, ErrSocketClosed)
				var crash *CrashError
				require.ErrorAs(t, err, &crash)
				assert.Equal(t, role, crash.Role)
				assert.Zero(t, time.Since(since))
				s.bothClosed()
				s.manager.Silent(node, frozen)
				require.ErrorIs(t, next(s, s.apply(2)), frozen)
				assert.Zero(t, time.Since(since), "nor do later calls wait")
				synctest.Wait() // no attempt is in progress
				s.nodes[node].on(mcbp.OpDCPOpen, nil)
				s.replication()
				assert.EqualValues(t, 0, s.c.read().VBucket(), "the stream comes back with the node")
			})
		})
	}
}

func TestReturningNodeIsRetriedImmediately(t *testing.T) {
	for name, node := range map[string]string{"producer": "n0", "consumer": "n1"} {
		t.Run(name, func(t *testing.T) {
			withScriptedCluster(t, nil, func(s *scriptedCluster) {
				s.nodes[node].on(mcbp.OpDCPOpen, refuse(mcbp.StatusNoAccess)) // so that the backoff grows
				applied := s.in(func() error { return s.manager.Want(s.ctx, 1, map[uint16]string{0: "n0"}) })
				require.NoError(t, next(s, applied))
				virtually(time.Minute)
				s.nodes[node].on(mcbp.OpDCPOpen, nil)
				since := time.Now()
				s.manager.Returned(node)
				synctest.Wait()
				assert.Equal(t, "up", s.status().State)
				assert.Zero(t, time.Since(since))
			})
		})
	}
}

// The pause of a replication that gave up is up to five minutes long.
func TestAReplicationThatGaveUpStartsWhenItsNodeReturns(t *testing.T) {
	h := newManagerHarness(t)
	h.want(1, map[uint16]string{5: "n1"})
	for range 6 {
		h.endReplication(errors.New("crashed too often"))
		h.pass(lastRetryPause)
	}
	h.endReplication(errors.New("crashed too often"))
	h.pass(time.Second)
	require.Equal(t, "down", h.replication(t).State)
	started := len(h.started)
	h.m.handleNodeReturn("n2", h.now)
	h.perform()
	assert.Len(t, h.started, started)
	h.m.handleNodeReturn("n1", h.now)
	h.perform()
	assert.Len(t, h.started, started+1)
}
