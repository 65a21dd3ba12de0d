package dcp

import (
	"bytes"
	"io"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// Differs: the time is read from the relays on demand, exact to the last read. Judging a node's
// health from it is left to callers.
//
// Rows: traffic.last_data
func TestTheStatusSaysWhenEachNodeLastSentData(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		actortest.Elapse(time.Minute)
		heard := func() map[string]time.Time {
			status, err := s.manager.Status(s.ctx)
			require.NoError(t, err)
			return status.Heard
		}
		before := heard()
		s.p.write(noop(1))
		s.c.read()
		after := heard()
		assert.Equal(t, time.Now(), after["n0"].Round(0).Local())
		assert.Equal(t, before["n1"], after["n1"])
		assert.NotContains(t, after, "n2", "no replication, nothing heard")
		_ = s.p.raw.Close()
		s.crash()
		s.replication()
		assert.False(t, heard()["n0"].Before(after["n0"]), "over restarts")
	})
}

// The manager of a node's replicators.

func nobody(string) (kv.Endpoint, bool) { return kv.Endpoint{}, false }

// Differs: it is an option with a default.
//
// Rows: manager.connection_count
func TestTheNumberOfConnectionsIsAnOptionFrom1To64(t *testing.T) {
	for n, want := range map[int]int{0: 1, 1: 1, 64: 64} {
		opts, err := Options{Bucket: "orders", Consumer: "n1", Endpoints: nobody, Connections: n}.validate()
		require.NoError(t, err)
		assert.Equal(t, want, opts.Connections)
	}
	for _, n := range []int{-1, 65} {
		_, err := Options{Bucket: "orders", Consumer: "n1", Endpoints: nobody, Connections: n}.validate()
		require.ErrorContains(t, err, "Connections")
	}
	h := newManagerHarness(t)
	h.m.conns = 4
	assert.Equal(t, replicationKey{"n1", 3}, h.m.key("n1", 1023))
}

// A restarted manager must know how many connections there are.
func TestRestartedManagerKnowsItsConnectionCount(t *testing.T) {
	withScriptedCluster(t, func(s *scriptedCluster) { s.conns = 4 }, func(s *scriptedCluster) {
		s.up(3)
		name := ConnectionName("n0", "n1", "orders", 3)
		require.Equal(t, name, string(s.c.open.Key()))
		s.manager.pid.Load().Kill()
		s.bothClosed()
		synctest.Wait()
		var stale *StaleEpoch
		require.ErrorAs(t, next(s, s.apply(3)), &stale)
		require.NoError(t, s.manager.Prepare(s.ctx, 1))
		s.c = nil
		s.up(3)
		assert.Equal(t, name, string(s.c.open.Key()))
	})
}

// Differs: features are negotiated as for any connection, and this happens in the first epoch of a
// manager, not in every rebalance.
//
// Rows: supervisor.leftover_connections
func TestConnectionsOfEarlierManagersAreClosed(t *testing.T) {
	stats := []string{
		"eq_dcpq:replication:n7->n1:orders:type", "consumer",
		"eq_dcpq:replication:n1->n8:orders:type", "producer",
		"eq_dcpq:somebody's view:type", "consumer",
		"eq_dcpq:replication:n9->n1:orders/3:type", "consumer",
		"eq_dcpq:replication:n9->n1:orders/3:created", "1",
	}
	withScriptedCluster(t, func(s *scriptedCluster) { s.nodes["n1"].stats = stats }, func(s *scriptedCluster) {
		var names []string
		for range 2 {
			p := next(s, s.nodes["n1"].opened)
			names = append(names, string(p.open.Key()))
			assert.Equal(t, byte(0), p.open.Extras()[7]&1, "as a consumer")
			assert.Empty(t, p.rest(), "and closed again")
		}
		assert.ElementsMatch(t, []string{"replication:n7->n1:orders", "replication:n9->n1:orders/3"}, names)
		assert.Empty(t, s.nodes["n1"].opened)
	})
}

// The processes of one replication.

// Differs: both processes exist before their sockets.
//
// Rows: proxy.start
func TestProcessesExistBeforeTheirSockets(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		for _, n := range s.nodes {
			n.mu.Lock()
			n.hanging = true
			n.mu.Unlock()
		}
		done := s.apply(0)
		for _, id := range []string{"producer connection", "consumer connection"} {
			assert.True(t, s.process(id).Alive(), id)
		}
		s.quiet()
		assert.Equal(t, "connecting", s.status().State)
		var unconnected *NotConnectedError
		require.ErrorAs(t, next(s, done), &unconnected)
		s.quiet()
	})
}

// Frames are passed on whole and in order, however the bytes were split.
//
// Rows: proxy.split_frames
func TestFramesAreRelayedWholeAndInOrder(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		var sent []mcbp.Frame
		for i := range 50 {
			sent = append(sent, (&mcbp.Packet{
				Opcode: mcbp.OpDCPMutation, Opaque: mcbp.Opaque{byte(i)}, Extras: make([]byte, 31), Value: make([]byte, i*i),
			}).Frame())
		}
		stream := bytes.Join(toBytes(sent), nil)
		for size := 1; len(stream) > 0; size = size%97 + 13 {
			n := min(size, len(stream))
			s.p.bytes(stream[:n])
			stream = stream[n:]
		}
		for _, f := range sent {
			assert.Equal(t, f, s.c.read())
		}
	})
}

func toBytes(frames []mcbp.Frame) (all [][]byte) {
	for _, f := range frames {
		all = append(all, f)
	}
	return all
}

// Differs: there are more valid magics. An invalid one crashes the end that read it.
//
// Rows: proxy.bad_magic
func TestABadMagicCrashesTheEndThatReadIt(t *testing.T) {
	for _, role := range []string{RoleConsumer, RoleProducer} {
		withScriptedCluster(t, nil, func(s *scriptedCluster) {
			s.up(0)
			from := s.c
			if role == RoleProducer {
				from = s.p
			}
			from.bytes(append([]byte{0x7f}, make([]byte, mcbp.HeaderLen-1)...))
			var crash *CrashError
			require.ErrorAs(t, s.crash().Reason, &crash)
			assert.Equal(t, role, crash.Role)
			s.bothClosed()
		})
	}
}

// Rows: proxy.socket_closed
func TestAClosedSocketCrashesItsConnection(t *testing.T) {
	for _, role := range []string{RoleConsumer, RoleProducer} {
		withScriptedCluster(t, nil, func(s *scriptedCluster) {
			s.up(0)
			closed := s.c
			if role == RoleProducer {
				closed = s.p
			}
			_ = closed.raw.Close()
			reason := s.crash().Reason
			require.ErrorIs(t, reason, ErrSocketClosed)
			var crash *CrashError
			require.ErrorAs(t, reason, &crash)
			assert.Equal(t, role, crash.Role)
			assert.Equal(t, role+" connection", s.exit().ID)
		})
	}
	for _, err := range []error{io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, io.ErrClosedPipe} {
		require.ErrorIs(t, closedSocket(err), ErrSocketClosed)
		require.ErrorIs(t, closedSocket(err), err)
	}
	require.NotErrorIs(t, closedSocket(relay.ErrStalled), ErrSocketClosed)
}

// Rows: proxy.tls_error
func TestATLSErrorReachesTheCaller(t *testing.T) { brokenTLS(t, RoleProducer) }

// Rows: proxy.unknown_call
func TestAConnectionRefusesUnknownCalls(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		for _, id := range []string{"consumer connection", "producer connection"} {
			_, err := s.process(id).Call(s.ctx, struct{}{})
			require.ErrorIs(t, err, actors.ErrUnexpectedCall)
		}
		s.quiet()
	})
}

// Differs: frames are never logged, at any level.
//
// Rows: proxy.frame_log
func TestFramesAreNeverLogged(t *testing.T) {
	var log bytes.Buffer
	handler := slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug - 8})
	withScriptedCluster(t, func(s *scriptedCluster) { s.log = slog.New(handler) }, func(s *scriptedCluster) {
		s.up(0, 1)
		s.quiet()
		lines := bytes.Count(log.Bytes(), []byte("\n"))
		for i := range 20 {
			s.p.write(&mcbp.Packet{Opcode: mcbp.OpDCPMutation, Extras: make([]byte, 31)}, endOf(9, uint32(i), mcbp.EndClosed))
			s.c.write(&mcbp.Packet{Magic: mcbp.MagicResponse, Opcode: mcbp.OpDCPSetVBucketState})
		}
		assert.Len(t, s.c.receivedFrames(), 40)
		assert.Equal(t, lines, bytes.Count(log.Bytes(), []byte("\n")))
	})
}

// Rows: producer.other_frame
func TestAnyOtherFrameIsRelayedWithoutADecision(t *testing.T) {
	table := relay.DefaultTable(relay.Producer)
	for _, op := range []mcbp.Opcode{mcbp.OpDCPMutation, mcbp.OpDCPSnapshotMarker, mcbp.OpDCPNoop, mcbp.OpDCPPrepare, 0xee} {
		assert.Equal(t, relay.ActionPass, table.Action(mcbp.MagicRequest, op))
	}
}

// Differs: the relay passes a frame on only after the decision, so the answer can't come too early.
// Even the fastest answer completes the takeover.
//
// Rows: producer.state_before_its_answer
func TestTheFastestAnswerStillCompletesATakeover(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		done := s.takeover(3)
		s.replication()
		add := s.c.read()
		s.request(3, 1)
		s.c.write(answerTo(add, mcbp.StatusSuccess))
		for _, state := range []mcbp.VBucketState{mcbp.VBucketPending, mcbp.VBucketActive} {
			s.p.write(&mcbp.Packet{Opcode: mcbp.OpDCPSetVBucketState, VBucket: 3, Opaque: streamOpaque(1), Extras: []byte{byte(state)}})
			s.c.write(answerTo(s.c.read(), mcbp.StatusSuccess))
			assert.Equal(t, streamOpaque(1), s.p.read().Opaque())
		}
		require.NoError(t, next(s, done))
		s.p.write(endOf(3, 1, mcbp.EndOK))
		assert.Equal(t, mcbp.OpDCPStreamEnd, s.c.read().Opcode())
		s.quiet()
	})
}

// Rows: replicator.unknown_call
func TestAReplicatorRefusesUnknownCalls(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		_, err := s.process("replicator").Call(s.ctx, struct{}{})
		require.ErrorIs(t, err, actors.ErrUnexpectedCall)
		s.quiet()
	})
}
