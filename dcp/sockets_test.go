package dcp

import (
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Rows about sockets and processes that do not fit into testdata/recorded/processes: they need
// TCP, raw bytes or every opcode, or processes race and only the outcome is certain.

func noop(n byte) *mcbp.Packet { return &mcbp.Packet{Opcode: mcbp.OpDCPNoop, Opaque: mcbp.Opaque{n}} }

func frames(packets ...*mcbp.Packet) (all []mcbp.Frame) {
	for _, p := range packets {
		all = append(all, p.Frame())
	}
	return all
}

// broken closes a socket while a call is in flight. The call fails with that cause, both sockets
// close, both connections are restarted, and their replicator survives.
func broken(s *scriptedCluster, role string, inFlight func() <-chan error, hangUp func()) {
	t := s.t
	done := inFlight()
	s.replication()
	s.c.read()
	replicator := s.process("replicator")
	hangUp()
	err := next(s, done)
	require.ErrorIs(t, err, ErrSocketClosed)
	var crash *CrashError
	require.ErrorAs(t, err, &crash)
	assert.Equal(t, role, crash.Role)
	s.bothClosed()
	assert.ErrorIs(t, s.crash().Reason, error(crash))
	exit := s.exit()
	assert.Equal(t, role+" connection", exit.ID, "the true cause exits first")
	assert.ErrorIs(t, exit.Reason, error(crash))
	s.replication()
	assert.True(t, replicator.Alive())
}

// Differs: the caller always gets the same kind of error, and the connections are restarted by
// themselves.
//
// Rows: crash.fails_pending_calls
func TestAClosedProducerSocketEndsCallsToTheConsumer(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		s.quiet()
		pid := s.process("consumer connection")
		done := s.in(func() error {
			_, err := pid.Call(s.ctx, changeStreams{changes: []streamChange{{VB: 1, Kind: opAdd}}})
			return err
		})
		s.c.read()
		_ = s.p.raw.Close()
		require.ErrorIs(t, next(s, done), actors.Shutdown, "the consumer connection is not the cause")
		exit := s.exit()
		assert.Equal(t, "producer connection", exit.ID)
		require.ErrorIs(t, exit.Reason, ErrSocketClosed)
		s.bothClosed()
	})
}

// Rows: socket.reset
func TestAResetByTheConsumerFailsPendingAdds(t *testing.T) {
	onTCP(t, func(s *scriptedCluster) {
		broken(s, RoleConsumer, func() <-chan error { return s.apply(0, 1) }, func() {
			require.NoError(t, s.c.raw.(*net.TCPConn).SetLinger(0))
			_ = s.c.raw.Close()
		})
	})
}

// Rows: socket.half_closed
func TestAHalfCloseByTheProducerFailsPendingAdds(t *testing.T) {
	onTCP(t, func(s *scriptedCluster) {
		broken(s, RoleProducer, func() <-chan error { return s.apply(0, 1) }, func() {
			require.NoError(t, s.p.raw.(*net.TCPConn).CloseWrite())
		})
	})
}

// Rows: socket.frames_before_half_close
func TestFramesBeforeAHalfCloseAreStillRelayed(t *testing.T) {
	onTCP(t, func(s *scriptedCluster) {
		s.up(0)
		s.p.write(noop(1), noop(2))
		require.NoError(t, s.p.raw.(*net.TCPConn).CloseWrite())
		toConsumer, _ := s.bothClosed()
		assert.Equal(t, frames(noop(1), noop(2)), toConsumer)
		require.ErrorIs(t, s.crash().Reason, ErrSocketClosed)
	})
}

// Rows: socket.closed_during_stop
func TestShutFailsIfTheConsumerClosesItsSocket(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0, 1)
		done := s.in(func() error { return s.manager.Shut(s.ctx) })
		assert.Equal(t, mcbp.OpDCPCloseStream, s.c.read().Opcode())
		_ = s.c.raw.Close()
		err := next(s, done)
		require.ErrorIs(t, err, ErrSocketClosed)
		assert.Equal(t, 1, strings.Count(err.Error(), "replication n0→n1/0"), "%v", err)
		s.bothClosed()
	})
}

// Differs: a frame that is longer than the buffer is streamed. dcp/relay tests that several frames
// are written at once.
//
// Rows: relay.partial_frame
func TestAPartialFrameIsHeldBack(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		whole := frames(noop(1))[0]
		for i := range whole {
			assert.Empty(t, s.c.receivedFrames(), "after %d bytes", i)
			s.p.bytes(whole[i : i+1])
		}
		assert.Equal(t, []mcbp.Frame{whole}, s.c.receivedFrames())
	})
}

// Differs: frames with framing extras and requests from the server are passed on. Other
// magics are invalid.
//
// Rows: relay.server_request_magic relay.framing_extras_magic
func TestKnownMagicsAreRelayedAndOthersCrash(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		for _, magic := range []mcbp.Magic{0x82, 0x83, 0x08, 0x18} {
			p := &mcbp.Packet{Magic: magic, Opcode: 0x01, Key: []byte("key")}
			s.p.write(p)
			assert.Equal(t, p.Frame(), s.c.read())
		}
		bad := frames(noop(1))[0]
		bad[0] = 0x42
		s.p.bytes(bad)
		reason := s.crash().Reason
		var (
			malformed *mcbp.MalformedError
			crash     *CrashError
		)
		require.ErrorAs(t, reason, &malformed)
		assert.Equal(t, []byte(bad), malformed.Header[:])
		assert.Contains(t, reason.Error(), "425c0000")
		require.ErrorAs(t, reason, &crash)
		assert.Equal(t, RoleProducer, crash.Role, "the side that read it")
		s.bothClosed()
	})
}

// Rows: relay.unknown_opcode relay.keeps_order
func TestUnknownOpcodesAreRelayed(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		var odd []*mcbp.Packet
		for op := range 256 {
			switch mcbp.Opcode(op) {
			case mcbp.OpDCPStreamEnd, mcbp.OpDCPSetVBucketState, mcbp.OpDCPStreamReq:
			default:
				odd = append(odd, &mcbp.Packet{Opcode: mcbp.Opcode(op), VBucket: 9, Opaque: mcbp.Opaque{byte(op)}})
			}
		}
		s.p.write(odd...)
		s.c.write(odd...)
		for _, p := range odd {
			assert.Equal(t, p.Frame(), s.c.read())
			assert.Equal(t, p.Frame(), s.p.read())
		}
	})
}

// Differs: a message that only a bug of ours could send crashes the process.
//
// Rows: process.unexpected_messages
func TestUnexpectedCallsAreRefusedAndUnexpectedMessagesCrash(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		for _, id := range []string{"consumer connection", "producer connection", "replicator"} {
			pid := s.process(id)
			_, err := pid.Call(s.ctx, "hello")
			require.ErrorIs(t, err, actors.ErrUnexpectedCall, id)
			pid.Cast("hello")
			s.quiet()
			assert.True(t, pid.Alive())
		}
		s.process("consumer connection").Send("hello")
		assert.Equal(t, "consumer connection", s.exit().ID)
	})
}

// Answers to our own requests are not relayed; everything else is.
//
// Rows: relay.withholds_own_answers
func TestAnswersToOurOwnRequestsAreNotRelayed(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		done := s.apply(-1)
		toConsumer, toProducer := s.c.read(), s.p.read()
		assert.Equal(t, mcbp.OpDCPCloseStream, toProducer.Opcode())
		s.c.write(answerTo(toConsumer, mcbp.StatusSuccess), noop(1))
		s.p.write(answerTo(toProducer, mcbp.StatusSuccess), noop(2))
		require.NoError(t, next(s, done))
		assert.Equal(t, frames(noop(1)), s.p.receivedFrames())
		assert.Equal(t, frames(noop(2)), s.c.receivedFrames())
		s.p.write(endOf(0, 1, mcbp.EndClosed))
		assert.Equal(t, mcbp.OpDCPStreamEnd, s.c.read().Opcode())
		s.c.write(&mcbp.Packet{Magic: mcbp.MagicResponse, Opcode: mcbp.OpDCPMutation, Status: mcbp.StatusStreamNotFound})
		assert.Equal(t, mcbp.StatusStreamNotFound, s.p.read().Status(), "a late mutation's refusal is passed on")
	})
}

// Rows: stop.unanswered
func TestShutTimesOutIfNobodyAnswers(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0, 1)
		since := time.Now()
		err := s.manager.Shut(s.ctx)
		require.Error(t, err)
		assert.LessOrEqual(t, time.Since(since), 2*Limits{}.withDefaults().Close)
		toConsumer, toProducer := s.bothClosed()
		assert.Len(t, toConsumer, 2, "the CLOSE_STREAMs that nobody answered")
		assert.Empty(t, toProducer)
		require.NoError(t, s.manager.Stop(s.ctx))
	})
}
