package dcp

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
)

// replicatorHarness plays the two connections and the manager for a replicator machine.
type replicatorHarness struct {
	t                  *testing.T
	m                  *replicatorMachine
	now                time.Time
	consumer, producer *actors.PID
	answers            map[callID]replyEffect
	forwarded          []callID
	joins              int
	events             []Event
	closed             []error
	reported           func(replicationEffect)
}

func newReplicatorHarness(t *testing.T) *replicatorHarness {
	t.Helper()
	h := &replicatorHarness{
		t: t, m: newReplicatorMachine(Replication{Bucket: "orders", Producer: "n0", Consumer: "n3"}, Limits{}),
		now: time.Unix(1, 0), answers: map[callID]replyEffect{},
	}
	h.restart()
	return h
}

// restart does what the connection supervisor does: it starts both connections, the
// producer's first.
func (h *replicatorHarness) restart() {
	h.consumer, h.producer = new(actors.PID), new(actors.PID)
	h.m.handleStarted(RoleProducer, h.producer, h.now)
	h.m.handleStarted(RoleConsumer, h.consumer, h.now)
	h.perform()
}

func (h *replicatorHarness) open() {
	h.m.handleOpened(RoleConsumer, h.consumer, h.now)
	h.m.handleOpened(RoleProducer, h.producer, h.now)
	h.perform()
}

func (h *replicatorHarness) perform() {
	for _, e := range h.m.take() {
		if h.reported != nil {
			h.reported(e)
		}
		switch e := e.(type) {
		case joinEffect:
			h.joins++
			assert.Same(h.t, h.consumer, h.m.consumer.pid)
			assert.Same(h.t, h.producer, h.m.producer.pid)
		case forwardEffect:
			h.forwarded = append(h.forwarded, e.Call)
		case replyEffect:
			require.NotContains(h.t, h.answers, e.Call, "answered twice")
			h.answers[e.Call] = e
		case publishEffect:
			h.events = append(h.events, e.Event)
		case closeConsumerEffect:
			h.closed = append(h.closed, e.Reason)
		}
	}
}

func (h *replicatorHarness) request(id callID) {
	h.m.request(id, []streamChange{{VB: 1}}, h.now)
	h.perform()
}

func (h *replicatorHarness) down(role string, reason error) {
	pid := h.consumer
	if role == RoleProducer {
		pid = h.producer
	}
	h.m.handleDown(role, pid, reason, h.now)
	h.perform()
}

func (h *replicatorHarness) crashes() []ReplicationCrashed {
	var all []ReplicationCrashed
	for _, e := range h.events {
		if c, ok := e.(ReplicationCrashed); ok {
			all = append(all, c)
		}
	}
	return all
}

func TestPlannedStopDoesNotCountAsCrash(t *testing.T) {
	h := newReplicatorHarness(t)
	h.open()
	h.request(1)
	h.m.beginShut()
	h.perform()
	h.down(RoleConsumer, actors.Shutdown)
	h.down(RoleProducer, actors.Shutdown)
	assert.Empty(t, h.crashes())
	require.ErrorIs(t, h.answers[1].Err, actors.Shutdown)
	h.request(2)
	require.ErrorIs(t, h.answers[2].Err, ErrShut)
}

func TestFenceCompletesWhenConnectionReopens(t *testing.T) {
	t.Run("of the following incarnation, when one is open", func(t *testing.T) {
		h := newReplicatorHarness(t)
		h.open()
		h.request(1)
		h.m.fence(9)
		h.perform()
		assert.Equal(t, []error{ErrFenced}, h.closed)
		h.down(RoleConsumer, ErrFenced)
		require.ErrorIs(t, h.answers[1].Err, ErrFenced)
		assert.Empty(t, h.crashes(), "a fence is no crash")
		assert.Equal(t, ReplicationFenced{Link: h.m.replication, Incarnation: 1, At: h.now},
			h.events[len(h.events)-1], "but its streams are gone")
		h.restart()
		assert.NotContains(t, h.answers, callID(9))
		h.m.handleOpened(RoleConsumer, h.consumer, h.now)
		h.perform()
		require.Contains(t, h.answers, callID(9), "the consumer's OPEN is enough")
	})
	t.Run("of this one, while it connects", func(t *testing.T) {
		h := newReplicatorHarness(t)
		h.m.fence(9)
		h.perform()
		assert.Empty(t, h.closed)
		h.m.handleOpened(RoleConsumer, h.consumer, h.now)
		h.perform()
		require.Contains(t, h.answers, callID(9))
	})
}

func TestCancelOnlyAffectsUnsentRequests(t *testing.T) {
	h := newReplicatorHarness(t)
	h.request(1)
	h.m.cancelWaiting(ErrSuperseded)
	h.perform()
	require.ErrorIs(t, h.answers[1].Err, ErrSuperseded)
	h.open()
	h.request(2)
	h.m.cancelWaiting(ErrSuperseded)
	h.perform()
	assert.NotContains(t, h.answers, callID(2))
}

func TestFenceAfterClosesOnlyTheGivenIncarnation(t *testing.T) {
	t.Run("that is open closes it", func(t *testing.T) {
		h := newReplicatorHarness(t)
		h.open()
		h.m.fenceAfter(9, 1)
		h.perform()
		assert.Equal(t, []error{ErrFenced}, h.closed)
		assert.NotContains(t, h.answers, callID(9))
	})
	t.Run("that a later open one has followed is answered at once", func(t *testing.T) {
		h := newReplicatorHarness(t)
		h.open()
		h.down(RoleConsumer, ErrSocketClosed)
		h.restart()
		h.m.fenceAfter(8, 1)
		h.perform()
		assert.NotContains(t, h.answers, callID(8), "not open yet")
		h.open()
		require.Contains(t, h.answers, callID(8))
		h.m.fenceAfter(9, 1)
		h.perform()
		require.Contains(t, h.answers, callID(9))
		assert.Empty(t, h.closed)
	})
}
