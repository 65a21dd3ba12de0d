package dcp

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var n1 = replicationKey{producer: "n1"}

// managerHarness plays the callers and the replications for a manager machine. Its methods forward
// requests and events to the machine, and collect the effects.
type managerHarness struct {
	t       *testing.T
	m       *managerMachine
	now     time.Time
	ids     callID
	answers map[callID]error
	sent    []callReplicator
	started []replicationKey
	stopped []replicationKey
	reset   []replicationKey
	cancels []replicationKey
	fences  []fenceTakeover
	// incarnation is that of the connections that get the calls.
	incarnation   uint64
	nukes         int
	fencesByName  []fenceReplication
	foreignSearch [][]string
	sought        []findRival
	events        []Event
	// slow means that the test must confirm each start of a replication.
	slow     bool
	reported func(managerEffect)
}

func newManagerHarness(t *testing.T) *managerHarness {
	t.Helper()
	h := &managerHarness{
		t: t, m: newManagerMachine("orders", "n9", 1, Limits{}), now: time.Unix(1000, 0), incarnation: 1, answers: map[callID]error{},
	}
	first := h.prepare(1)
	require.NotContains(t, h.answers, first, "an earlier manager's connections come first")
	require.Equal(t, 1, h.nukes)
	h.m.handleStaleNuked(nil)
	h.perform()
	require.NoError(t, h.answer(first))
	return h
}

func (h *managerHarness) perform() {
	for effects := h.m.takeEffects(); len(effects) > 0; effects = h.m.takeEffects() {
		h.act(effects)
	}
}

func (h *managerHarness) act(effects []managerEffect) {
	for _, e := range effects {
		if h.reported != nil {
			h.reported(e)
		}
		switch e := e.(type) {
		case startReplication:
			h.started = append(h.started, e.key)
			if !h.slow {
				h.m.handleReplicationStarted(e.key)
			}
		case stopReplication:
			h.stopped = append(h.stopped, e.key)
		case callReplicator:
			h.sent = append(h.sent, e)
		case cancelWaiting:
			h.cancels = append(h.cancels, e.key)
		case fenceTakeover:
			h.fences = append(h.fences, e)
		case nukeStale:
			h.nukes++
		case reconnect:
			h.reset = append(h.reset, e.key)
		case fenceReplication:
			h.fencesByName = append(h.fencesByName, e)
		case nukeForeign:
			h.foreignSearch = append(h.foreignSearch, e.ours)
		case findRival:
			h.sought = append(h.sought, e)
		case askProducer:
			h.m.handleProducerAnswer(e.id, e.key, true, h.now)
		case publishManager:
			h.events = append(h.events, e.event)
		case answerManager:
			_, twice := h.answers[e.call]
			require.False(h.t, twice, "call %d answered twice", e.call)
			h.answers[e.call] = e.err
		}
	}
}

func (h *managerHarness) do(f func(id callID)) callID {
	h.ids++
	f(h.ids)
	h.perform()
	return h.ids
}

func (h *managerHarness) prepare(epoch uint64) callID {
	return h.do(func(id callID) { h.m.prepare(id, epoch, h.now) })
}

func (h *managerHarness) apply(epoch uint64, owner string, changes map[uint16]string) callID {
	return h.do(func(id callID) { h.m.apply(id, epoch, owner, changes, opAdd, h.now) })
}

func (h *managerHarness) takeover(epoch uint64, owner string, vb uint16, producer string) callID {
	return h.do(func(id callID) { h.m.apply(id, epoch, owner, map[uint16]string{vb: producer}, opResumeTakeover, h.now) })
}

func (h *managerHarness) want(epoch uint64, wanted map[uint16]string) callID {
	return h.do(func(id callID) { h.m.want(id, epoch, wanted, true, h.now) })
}

func (h *managerHarness) retain(epoch uint64, owner string, wanted map[uint16]string) callID {
	return h.do(func(id callID) { h.m.retain(id, epoch, owner, wanted, h.now) })
}

func (h *managerHarness) release(epoch uint64, owner string) callID {
	return h.do(func(id callID) { h.m.release(id, epoch, owner) })
}

func (h *managerHarness) fence(vb uint16, producer string) callID {
	return h.do(func(id callID) { h.m.fence(id, vb, producer) })
}

func (h *managerHarness) refresh() callID { return h.do(h.m.refresh) }

func (h *managerHarness) shut() callID { return h.do(func(id callID) { h.m.shut(id, h.now) }) }

// replicatorAnswer answers the oldest call.
func (h *managerHarness) replicatorAnswer(errs map[uint16]error, err error) callReplicator {
	require.NotEmpty(h.t, h.sent)
	call := h.sent[0]
	h.sent = h.sent[1:]
	h.m.handleReplicatorAnswer(call.id, errs, err, h.incarnation, h.now)
	h.perform()
	return call
}

// completeCall answers the oldest call, which completes its request.
func (h *managerHarness) completeCall(id callID) {
	h.t.Helper()
	h.replicatorAnswer(nil, nil)
	require.NoError(h.t, h.answer(id))
}

func (h *managerHarness) answer(id callID) error {
	require.Contains(h.t, h.answers, id)
	return h.answers[id]
}

func (h *managerHarness) up(producer string, incarnation uint64) {
	h.m.replicationIsUp(replicationKey{producer: producer}, incarnation, h.now)
	h.perform()
}

// live opens streams without an owner from one producer.
func (h *managerHarness) live(producer string, vbs ...uint16) {
	changes := map[uint16]string{}
	for _, vb := range vbs {
		changes[vb] = producer
	}
	id := h.apply(h.m.epoch, "", changes)
	h.up(producer, 1)
	h.completeCall(id)
}

// changes returns the operations of the only call in flight. It makes no difference
// between add and resume.
func (h *managerHarness) changes() []streamChange {
	require.Len(h.t, h.sent, 1)
	changes := slices.Clone(h.sent[0].changes)
	for i := range changes {
		switch changes[i].Kind {
		case opResume, opRollBack:
			changes[i].Kind = opAdd
		case opResumeTakeover:
			changes[i].Kind = opTakeover
		case opAdd, opClose, opTakeover:
		}
	}
	return changes
}

// refusesItsOwnEpoch requires that an epoch is refused until it is prepared.
func (h *managerHarness) refusesItsOwnEpoch() {
	h.t.Helper()
	epoch, changes := h.m.epoch, map[uint16]string{1: "n1"}
	for _, id := range []callID{
		h.apply(epoch, "", changes),
		h.takeover(epoch, "", 1, "n1"),
		h.want(epoch, changes),
		h.retain(epoch, "", nil),
		h.release(epoch, ""),
	} {
		var stale *StaleEpoch
		require.ErrorAs(h.t, h.answer(id), &stale)
		assert.Equal(h.t, StaleEpoch{Got: epoch}, *stale)
	}
}

// pass lets time pass, followed by a tick.
func (h *managerHarness) pass(by time.Duration) {
	h.now = h.now.Add(by)
	h.m.tick(h.now)
	h.perform()
}

func (h *managerHarness) crash(incarnation uint64, reason error, named ...uint16) {
	h.m.handleReplicationCrashed(n1, incarnation, reason, named, h.now)
	h.perform()
}

// endReplication ends the replication from n1.
func (h *managerHarness) endReplication(reason error) {
	h.m.handleReplicationGone(n1, reason, h.now)
	h.perform()
}

func (h *managerHarness) runs(key replicationKey) {
	h.m.handleReplicationStarted(key)
	h.perform()
}

func (h *managerHarness) stops(key replicationKey, err error) {
	h.m.handleReplicationStopped(key, err, h.now)
	h.perform()
}

func (h *managerHarness) completeFence(key replicationKey, after uint64, err error) {
	h.m.handleTakeoverFenced(key, after, err)
	h.perform()
}

func (h *managerHarness) replication(t *testing.T) ReplicationStatus {
	t.Helper()
	replications := h.m.status().Links
	require.Len(t, replications, 1)
	return replications[0]
}

// kick closes the replication's connections some time after they came up.
func (h *managerHarness) kick(incarnation uint64, after time.Duration) {
	h.up("n1", incarnation)
	h.now = h.now.Add(after)
	h.crash(incarnation, &ReplicationError{Producer: "n1", Consumer: "n9", Err: &CrashError{Role: RoleProducer, Err: ErrSocketClosed}})
}

// seek says whether the node has a connection with the replication's name.
func (h *managerHarness) seek(found bool) {
	h.pass(rivalPause - 1)
	assert.Empty(h.t, h.sought, "our own connections may still be there, and a rival's not yet")
	h.pass(1)
	assert.Equal(h.t, []findRival{{key: n1, node: "n1"}}, h.sought, "the node that closed them")
	h.pass(time.Hour)
	assert.Len(h.t, h.sought, 1, "once")
	assert.Empty(h.t, h.started, "not before the answer")
	h.sought = nil
	h.m.handleRivalCheck(n1, found, h.now)
	h.perform()
}

// pollAgain repeats the engine's refusal until the deadline has passed.
func (h *managerHarness) pollAgain() {
	for range 2 * h.m.limits.Close / existsRetry {
		h.pass(existsRetry)
		if len(h.sent) == 0 {
			return
		}
		h.replicatorAnswer(map[uint16]error{5: exists}, nil)
	}
	require.Fail(h.t, "it looks again and again")
}
