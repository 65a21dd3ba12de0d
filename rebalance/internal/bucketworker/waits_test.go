package bucketworker

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

// waitingKV is a node that answers a wait for its disk when the test lets it, and nothing else
// meanwhile.
type waitingKV struct {
	engineconn.KV
	asked  []uint16
	answer chan error
	resets int
}

func (k *waitingKV) SeqnoPersistence(ctx context.Context, vb uint16, _ uint64) error {
	k.asked = append(k.asked, vb)
	select {
	case err := <-k.answer:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (k *waitingKV) Reset() { k.resets++ }

// A node that waits for its disk answers nothing else on that connection.
func TestPersistenceWaitsDoNotBlockEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow, quick := &waitingKV{answer: make(chan error)}, &waitingKV{answer: make(chan error)}
		w := newPersistenceWaits([]engineconn.KV{slow, quick})
		ctx, giveUp := context.WithCancel(t.Context())
		first := make(chan error, 1)
		go func() { first <- w.wait(ctx, 1, 10) }()
		synctest.Wait()
		others := make(chan error, 3)
		for vb := range uint16(3) {
			go func() { others <- w.wait(t.Context(), 2+vb, 10) }()
		}
		for range 3 {
			synctest.Wait()
			quick.answer <- nil
			require.NoError(t, <-others)
		}
		assert.Equal(t, []uint16{1}, slow.asked)
		assert.ElementsMatch(t, []uint16{2, 3, 4}, quick.asked, "one at a time")

		giveUp()
		require.ErrorIs(t, <-first, context.Canceled)
		assert.Equal(t, 1, slow.resets, "the node would hold up the next one")
		refused := errors.New("refused")
		go func() { first <- w.wait(t.Context(), 5, 10) }()
		synctest.Wait()
		quick.answer <- refused
		require.ErrorIs(t, <-first, refused)
		assert.Zero(t, quick.resets, "it has answered")
	})
}

// A manager whose connection has broken asks again, while the node still waits.
func TestEqualPersistenceWaitsShareOneRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, other := &waitingKV{answer: make(chan error)}, &waitingKV{answer: make(chan error)}
		w := newPersistenceWaits([]engineconn.KV{node, other})
		outcomes := make(chan error, 2)
		for range 2 {
			go func() { outcomes <- w.wait(t.Context(), 1, 10) }()
			synctest.Wait()
		}
		assert.Empty(t, other.asked)
		node.answer <- nil
		require.NoError(t, <-outcomes)
		require.NoError(t, <-outcomes)
		assert.Equal(t, []uint16{1}, node.asked)
	})
}

func TestQueuedPersistenceWaitsEndWithoutAConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &waitingKV{answer: make(chan error)}
		w := newPersistenceWaits([]engineconn.KV{node})
		readings := make(chan map[uint16]uint64)
		go w.poll(t.Context(), func(context.Context) map[uint16]uint64 { return <-readings })
		begin := func(vb uint16, seqno uint64) chan error {
			ended := make(chan error, 1)
			go func() { ended <- w.wait(t.Context(), vb, seqno) }()
			synctest.Wait()
			return ended
		}
		begin(1, 10)
		onDisk, behind, missing := begin(2, 10), begin(3, 10), begin(4, 0)

		readings <- map[uint16]uint64{2: 10, 3: 9}
		require.NoError(t, <-onDisk)
		synctest.Wait()
		w.reset()
		require.ErrorIs(t, <-behind, dcp.ErrSuperseded, "it would delay the waits of the next epoch")
		require.ErrorIs(t, <-missing, dcp.ErrSuperseded)
		assert.Equal(t, []uint16{1}, node.asked)
	})
}

func TestASlowPollOfPersistenceWaitsIsRepeatedLessOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newPersistenceWaits(nil)
		polls, answers := make(chan time.Time), make(chan map[uint16]uint64)
		go w.poll(t.Context(), func(context.Context) map[uint16]uint64 {
			polls <- time.Now()
			return <-answers
		})
		ended := make(chan error, 1)
		go func() { ended <- w.wait(t.Context(), 1, 10) }()
		<-polls
		for took, interval := range map[time.Duration]time.Duration{
			time.Millisecond: 250 * time.Millisecond, 50 * time.Millisecond: 750 * time.Millisecond, time.Second: 2 * time.Second,
		} {
			actortest.Elapse(took)
			answers <- nil
			answered := time.Now()
			assert.Equal(t, interval, (<-polls).Sub(answered))
		}
		answers <- map[uint16]uint64{1: 10}
		require.NoError(t, <-ended)
	})
}
