package dcp

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// A cancelled call may still be in the mailbox, so it must not share its arguments with the caller.
func TestACallCopiesItsArguments(t *testing.T) {
	for name, call := range map[string]func(s *scriptedCluster, ctx context.Context, vbs map[uint16]string) error{
		"Apply": func(s *scriptedCluster, ctx context.Context, vbs map[uint16]string) error {
			return s.manager.Apply(ctx, 1, "", vbs)
		},
		"Want": func(s *scriptedCluster, ctx context.Context, vbs map[uint16]string) error {
			return s.manager.Want(ctx, 1, vbs)
		},
		"ResumeLater": func(s *scriptedCluster, ctx context.Context, vbs map[uint16]string) error {
			return s.manager.ResumeLater(ctx, 1, vbs)
		},
		"Retain": func(s *scriptedCluster, ctx context.Context, vbs map[uint16]string) error {
			return s.manager.Retain(ctx, 1, "", vbs)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withScriptedCluster(t, nil, func(s *scriptedCluster) {
				s.up(1, 2)
				busy, leave := make(chan struct{}), make(chan struct{})
				held := s.in(func() error {
					return actors.Inspect(s.ctx, s.manager.pid.Load(), func(*managerProcess) {
						close(busy)
						<-leave
					})
				})
				<-busy
				vbs := map[uint16]string{1: "n0", 2: "n0"}
				ctx, cancel := context.WithTimeout(s.ctx, time.Second)
				defer cancel()
				require.ErrorIs(t, call(s, ctx, vbs), context.DeadlineExceeded)
				clear(vbs)
				vbs[1] = ""
				vbs[3] = "n2"
				close(leave)
				require.NoError(t, next(s, held))
				synctest.Wait()
				status, err := s.manager.Status(s.ctx)
				require.NoError(t, err)
				assert.Equal(t, map[uint16]string{1: "n0", 2: "n0"}, status.Desired)
			})
		})
	}
}

// If one node closed the stream and the other refused, there is no stream, and the status must not
// show one.
func TestTheStatusOmitsHalfClosedStreams(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0, 1)
		closing := s.apply(-1)
		s.c.write(answerTo(s.c.read(), mcbp.StatusSuccess))
		s.p.write(answerTo(s.p.read(), mcbp.StatusBusy))
		var refused *StreamStatusError
		require.ErrorAs(t, next(s, closing), &refused)
		assert.True(t, refused.Gone)
		assert.Equal(t, []uint16{1}, s.status().Streams)
		status, err := s.manager.Status(s.ctx)
		require.NoError(t, err)
		assert.Equal(t, map[uint16]string{0: "n0", 1: "n0"}, status.Desired, "wanted as before")
		require.NoError(t, s.manager.Want(s.ctx, 1, map[uint16]string{0: "n0"}))
		add := s.c.read()
		assert.Equal(t, uint16(0), add.VBucket())
	})
}

// An engine that was restarted has old durable writes in its actives, and commits them as soon as a
// replica acknowledges them. Clients are only admitted after the copies have been compared.
func TestStreamIsNotRestoredUntilProducerAdmitsClients(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		n0 := s.nodes["n0"]
		admit := func(shut string) {
			n0.mu.Lock()
			defer n0.mu.Unlock()
			n0.stats = []string{"ep_degraded_mode", shut}
		}
		admit("true")
		require.NoError(t, s.p.conn.Close())
		s.bothClosed()
		s.replication()
		actortest.Elapse(time.Minute)
		assert.Empty(t, s.c.receivedFrames())
		asked := s.apply(1)
		add := s.c.read()
		assert.EqualValues(t, 1, add.VBucket(), "on request it is opened")
		s.request(1, 1)
		s.c.write(answerTo(add, mcbp.StatusSuccess))
		require.NoError(t, next(s, asked))
		admit("false")
		assert.EqualValues(t, 0, s.c.read().VBucket())
	})
}

// A restarted engine gets no replication until it is admitted, and that needs a new epoch.
func TestATakeoverIsFencedBeforeItsConsumerIsAdmitted(t *testing.T) {
	withScriptedCluster(t, func(s *scriptedCluster) { s.requireTraffic = true }, func(s *scriptedCluster) {
		s.up(0)
		takeover := s.takeover(3)
		s.c.read()
		n1 := s.nodes["n1"]
		n1.mu.Lock()
		n1.stats = []string{"ep_degraded_mode", "true"}
		n1.mu.Unlock()
		require.NoError(t, s.c.conn.Close())
		require.Error(t, next(s, takeover))

		require.NoError(t, s.manager.Prepare(s.ctx, 2))
		assert.Equal(t, ConnectionName("n0", "n1", "orders", 0), string(next(s, n1.opened).open.Key()))
	})
}

// Frames of its stream count as progress and may never stop. The caller gets an answer anyway. The
// state of the connection's streams is unknown, so it is replaced.
func TestAnEndlessTakeoverTimesOutDespiteProgress(t *testing.T) {
	withScriptedCluster(t, func(s *scriptedCluster) { s.limit = 4 * time.Hour }, func(s *scriptedCluster) {
		s.up(0)
		done := s.takeover(3)
		add := s.c.read()
		s.request(3, 9)
		s.c.write(answerTo(add, mcbp.StatusSuccess))
		since := time.Now()
		for len(done) == 0 && time.Since(since) < 3*answerLimit {
			s.p.write(&mcbp.Packet{Opcode: mcbp.OpDCPMutation, VBucket: 3, Opaque: streamOpaque(9), Extras: make([]byte, 31)})
			s.c.receivedFrames()
			actortest.Elapse(time.Minute)
		}
		var replication *ReplicationError
		require.ErrorAs(t, next(s, done), &replication)
		require.ErrorIs(t, replication, context.DeadlineExceeded)
		require.ErrorContains(t, replication, "consumer connection", "it is the one that owes")
		assert.LessOrEqual(t, time.Since(since), answerLimit+time.Minute)
		given := time.Now()
		s.bothClosed()
		assert.Zero(t, time.Since(given), "nobody waits for the takeover's own limit")
		s.replication()
		assert.EqualValues(t, 0, s.c.read().VBucket(), "its neighbours come back")
		assert.Equal(t, "up", s.status().State)
	})
}

// Limits.Connect applies to every handshake, including those of fences and of the search for
// connections left by an earlier manager.
func TestConnectTimeoutAppliesToEveryHandshake(t *testing.T) {
	slow := func(f mcbp.Frame) *mcbp.Packet {
		virtually(20 * time.Second)
		answer := answerTo(f, mcbp.StatusSuccess)
		answer.Value = f.Value()
		return answer
	}
	withScriptedCluster(t, func(s *scriptedCluster) {
		s.limits.Connect = 30 * time.Second
		s.nodes["n1"].replies[mcbp.OpHello] = slow
		s.nodes["n1"].stats = []string{"eq_dcpq:" + ConnectionName("n0", "n1", "orders", 0) + ":type", "consumer"}
	}, func(s *scriptedCluster) { // the epoch has been prepared
		require.NoError(t, s.manager.Fence(s.ctx, 0, "n0"))
		for range 2 {
			next(s, s.nodes["n1"].opened).rest()
		}
		s.up(0)
	})
}

// When a replication gives up, its replicator is shut down. Callers must still get the
// cause of the crash.
func TestACallToAFailedReplicationReturnsTheLastCrash(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.nodes["n1"].on(mcbp.OpDCPOpen, silent)
		adding := s.apply(0)
		synctest.Wait() // now there is a replication
		fencing := s.in(func() error { return s.manager.Fence(s.ctx, 0, "n0") })
		synctest.Wait()
		boom := errors.New("boom")
		for range connRestarts + 1 {
			delete(s.started, "producer connection")
			s.process("producer connection").Exit(boom)
			synctest.Wait()
		}
		for name, answer := range map[string]<-chan error{"Apply": adding, "Fence": fencing} {
			var replication *ReplicationError
			err := next(s, answer)
			require.ErrorAs(t, err, &replication, name)
			require.ErrorIs(t, replication, boom, name)
			assert.Equal(t, 1, strings.Count(err.Error(), "replication n0→n1/0"), "%v", err)
		}
	})
}
