package dcp

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
)

// post plays the two connections and the manager for a replicator machine.
type post struct {
	t                  *testing.T
	m                  *replicatorMachine
	now                time.Time
	consumer, producer *actors.PID
	answers            map[callID]RawReply
	forwarded          []callID
	joins              int
	events             []Event
	closed             []error
	told               func(RawEffect)
}

func newPost(t *testing.T) *post {
	t.Helper()
	p := &post{
		t: t, m: newReplicatorMachine(Replication{Bucket: "orders", Producer: "n0", Consumer: "n3"}, Limits{}),
		now: time.Unix(1, 0), answers: map[callID]RawReply{},
	}
	p.restart()
	return p
}

// restart does what the connection supervisor does: it starts both connections, the producer's first.
func (p *post) restart() {
	p.consumer, p.producer = new(actors.PID), new(actors.PID)
	p.m.started(RoleProducer, p.producer, p.now)
	p.m.started(RoleConsumer, p.consumer, p.now)
	p.perform()
}

func (p *post) open() {
	p.m.opened(RoleConsumer, p.consumer, p.now)
	p.m.opened(RoleProducer, p.producer, p.now)
	p.perform()
}

func (p *post) perform() {
	for _, e := range p.m.take() {
		if p.told != nil {
			p.told(e)
		}
		switch e := e.(type) {
		case RawJoin:
			p.joins++
			assert.Same(p.t, p.consumer, p.m.consumer.pid)
			assert.Same(p.t, p.producer, p.m.producer.pid)
		case RawForward:
			p.forwarded = append(p.forwarded, e.Call)
		case RawReply:
			require.NotContains(p.t, p.answers, e.Call, "answered twice")
			p.answers[e.Call] = e
		case RawPublish:
			p.events = append(p.events, e.Event)
		case RawCloseConsumer:
			p.closed = append(p.closed, e.Reason)
		}
	}
}

func (p *post) request(id callID) {
	p.m.request(id, []streamChange{{VB: 1}}, p.now)
	p.perform()
}

func (p *post) down(role string, reason error) {
	pid := p.consumer
	if role == RoleProducer {
		pid = p.producer
	}
	p.m.down(role, pid, reason, p.now)
	p.perform()
}

func (p *post) crashes() []ReplicationCrashed {
	var all []ReplicationCrashed
	for _, e := range p.events {
		if c, ok := e.(ReplicationCrashed); ok {
			all = append(all, c)
		}
	}
	return all
}

func TestAPlannedStopIsNoCrash(t *testing.T) {
	p := newPost(t)
	p.open()
	p.request(1)
	p.m.beginShut()
	p.perform()
	p.down(RoleConsumer, actors.Shutdown)
	p.down(RoleProducer, actors.Shutdown)
	assert.Empty(t, p.crashes())
	require.ErrorIs(t, p.answers[1].Err, actors.Shutdown)
	p.request(2)
	require.ErrorIs(t, p.answers[2].Err, ErrShut)
}

func TestFenceIsAnsweredByTheNextOpen(t *testing.T) {
	t.Run("of the following incarnation, when one is open", func(t *testing.T) {
		p := newPost(t)
		p.open()
		p.request(1)
		p.m.fence(9)
		p.perform()
		assert.Equal(t, []error{ErrFenced}, p.closed)
		p.down(RoleConsumer, ErrFenced)
		require.ErrorIs(t, p.answers[1].Err, ErrFenced)
		assert.Empty(t, p.crashes(), "a fence is no crash")
		assert.Equal(t, ReplicationFenced{Link: p.m.replication, Incarnation: 1, At: p.now}, p.events[len(p.events)-1], "but its streams are gone")
		p.restart()
		assert.NotContains(t, p.answers, callID(9))
		p.m.opened(RoleConsumer, p.consumer, p.now)
		p.perform()
		require.Contains(t, p.answers, callID(9), "the consumer's OPEN is enough")
	})
	t.Run("of this one, while it connects", func(t *testing.T) {
		p := newPost(t)
		p.m.fence(9)
		p.perform()
		assert.Empty(t, p.closed)
		p.m.opened(RoleConsumer, p.consumer, p.now)
		p.perform()
		require.Contains(t, p.answers, callID(9))
	})
}

func TestCancelOnlyAffectsUnsentRequests(t *testing.T) {
	p := newPost(t)
	p.request(1)
	p.m.cancelWaiting(ErrSuperseded)
	p.perform()
	require.ErrorIs(t, p.answers[1].Err, ErrSuperseded)
	p.open()
	p.request(2)
	p.m.cancelWaiting(ErrSuperseded)
	p.perform()
	assert.NotContains(t, p.answers, callID(2))
}

func TestFenceAfterAnIncarnation(t *testing.T) {
	t.Run("that is open closes it", func(t *testing.T) {
		p := newPost(t)
		p.open()
		p.m.fenceAfter(9, 1)
		p.perform()
		assert.Equal(t, []error{ErrFenced}, p.closed)
		assert.NotContains(t, p.answers, callID(9))
	})
	t.Run("that a later open one has followed is answered at once", func(t *testing.T) {
		p := newPost(t)
		p.open()
		p.down(RoleConsumer, ErrSocketClosed)
		p.restart()
		p.m.fenceAfter(8, 1)
		p.perform()
		assert.NotContains(t, p.answers, callID(8), "not open yet")
		p.open()
		require.Contains(t, p.answers, callID(8))
		p.m.fenceAfter(9, 1)
		p.perform()
		require.Contains(t, p.answers, callID(9))
		assert.Empty(t, p.closed)
	})
}
