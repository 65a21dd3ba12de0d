package dcp

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/relay"
	"github.com/shearpin/shearpin/supervisor"
)

// stubConsumer stands in for a consumer connection. It completes every request at once.
type stubConsumer struct{ actors.Base }

func (stubConsumer) HandleCall(_ *actors.Context, from actors.From, _ any) error {
	from.Reply(map[uint16]error(nil))
	return nil
}

func (stubConsumer) HandleInfo(*actors.Context, any) error { return nil }

// withReplicationEnv runs a test in a replicator's environment, in virtual time.
func withReplicationEnv(t *testing.T, test func(t *testing.T, env *replicationEnv, start func(actors.Process) *actors.PID)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		sys := actors.NewSystem(actors.Options{})
		defer sys.Close(ctx)
		start := func(p actors.Process) *actors.PID {
			pid, err := sys.Start(ctx, p)
			require.NoError(t, err)
			return pid
		}
		test(t, &replicationEnv{
			replication: Replication{Bucket: "orders", Producer: "n0", Consumer: "n1"}, log: slog.New(slog.DiscardHandler),
			events: actors.NewBus[Event](), manager: start(stubConsumer{}), meter: newReplicationMeter(),
		}, start)
	})
}

// sendOpened tells a replicator that both connections have started and opened.
func sendOpened(replicator, producer, consumer *actors.PID) {
	replicator.Send(connStarted{role: RoleProducer, pid: producer})
	replicator.Send(connStarted{role: RoleConsumer, pid: consumer})
	replicator.Send(connOpened{role: RoleProducer, pid: producer})
	replicator.Send(connOpened{role: RoleConsumer, pid: consumer})
}

// A connection may open and die before its replicator has handled either message. It must not be
// given a call, because no Down would follow to fail it.
func TestReplicatorSendsNoCallToAlreadyDeadConnection(t *testing.T) {
	withReplicationEnv(t, func(t *testing.T, env *replicationEnv, start func(actors.Process) *actors.PID) {
		events := env.events.Subscribe(16)
		defer events.Close()
		r := start(newReplicator(env))
		boom := errors.New("boom")
		dead := start(stubConsumer{})
		dead.Exit(boom)
		<-dead.Done()
		producer, consumer := start(stubConsumer{}), start(stubConsumer{})

		answer := r.SendRequest(streamsRequest{changes: []streamChange{{1, opAdd}}})
		for _, of := range []*actors.PID{dead, consumer} {
			sendOpened(r, producer, of)
		}
		got, err := answer.Wait(t.Context())
		require.NoError(t, err)
		assert.Equal(t, streamsReply{incarnation: 2}, got)
		for {
			if crash, ok := (<-events.C()).(ReplicationCrashed); ok {
				assert.EqualValues(t, 1, crash.Incarnation)
				require.ErrorIs(t, crash.Reason, boom)
				break
			}
		}
	})
}

// An aborted rebalance stops a replication just as its connections are reopened. If their
// handshakes were abandoned, a node might handle a DCP_OPEN late, and close the connection of the
// next rebalance.
func TestAPlannedStopLetsHandshakesFinish(t *testing.T) {
	for name, outcome := range map[string]func(replicator, consumer *actors.PID){
		"opened":  func(r, consumer *actors.PID) { r.Send(connOpened{role: RoleConsumer, pid: consumer}) },
		"refused": func(r, _ *actors.PID) { r.Send(connRefused{role: RoleConsumer, err: io.EOF}) },
		"silent":  func(r, _ *actors.PID) { r.Cast(disconnectRequest{&CrashError{Err: io.EOF}}) },
		"timeout": func(_, _ *actors.PID) { actortest.Elapse(time.Second) },
	} {
		t.Run(name, func(t *testing.T) {
			withReplicationEnv(t, func(t *testing.T, env *replicationEnv, start func(actors.Process) *actors.PID) {
				r, producer, consumer := start(newReplicator(env)), start(stubConsumer{}), start(stubConsumer{})
				r.Send(connStarted{role: RoleProducer, pid: producer})
				r.Send(connStarted{role: RoleConsumer, pid: consumer})
				stop := r.SendRequest(shutRequest{limit: time.Minute})
				r.Send(connOpened{role: RoleProducer, pid: producer})
				synctest.Wait()
				_, done, _ := stop.Check()
				require.False(t, done)

				outcome(r, consumer)
				synctest.Wait()
				_, done, err := stop.Check()
				require.NoError(t, err)
				assert.True(t, done)
			})
		})
	}
}

// A connection process that is stuck is abandoned after answerLimit.
func TestSupervisorEventsNameTheirReplication(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(1)
		synctest.Wait()
		want, tagged := Replication{Bucket: "orders", Producer: "n0", Consumer: "n1"}, []string{}
		for len(s.tree.C()) > 0 {
			e := s.event()
			if replication, ok := ReplicationOf(e); ok {
				assert.Equal(s.t, want, replication)
				tagged = append(tagged, e.ID)
			}
		}
		assert.Equal(s.t, []string{ReplicatorID, ProducerConnectionID, ConsumerConnectionID, "connection supervisor", want.Name()}, tagged)
	})
}

func TestCallToStuckConnectionStillReturns(t *testing.T) {
	h := newReplicatorHarness(t)
	h.open()
	h.request(1)
	h.m.handleCallFailure(1, context.DeadlineExceeded)
	h.perform()
	var replication *ReplicationError
	require.ErrorAs(t, h.answers[1].Err, &replication)
	require.ErrorIs(t, h.answers[1].Err, context.DeadlineExceeded)
	assert.EqualValues(t, 1, h.answers[1].Incarnation, "an engine may have been told")
	h.down(RoleConsumer, ErrSocketClosed)
	h.m.handleCallFailure(1, ErrSocketClosed)
	h.perform()
}

// The state of its streams is unknown, so it must be closed.
func TestConnectionWithOverdueReplyIsClosed(t *testing.T) {
	h := newReplicatorHarness(t)
	h.open()
	h.request(1)
	h.m.handleCallFailure(1, context.DeadlineExceeded)
	h.perform()
	require.Len(t, h.closed, 1)
	require.ErrorIs(t, h.closed[0], context.DeadlineExceeded)
	h.down(RoleConsumer, h.closed[0])
	assert.IsType(t, ReplicationCrashed{}, h.events[len(h.events)-1])
}

// While a node is down its fences wait. Callers that time out and try again must not
// make them pile up.
func TestNumberOfPendingFencesIsBounded(t *testing.T) {
	h := newReplicatorHarness(t)
	h.m.limits.Calls = 2
	for id := range callID(3) {
		h.m.fence(id)
		h.perform()
	}
	var refused *OverloadedError
	require.ErrorAs(t, h.answers[2].Err, &refused)
	assert.Equal(t, OverloadedError{What: "pending fences on the replication", Limit: 2}, *refused)
	assert.Len(t, h.answers, 1)
	h.open()
	assert.Len(t, h.answers, 3)
	assert.NoError(t, h.answers[0].Err)
	h.m.fence(3)
	h.perform()
	assert.NotContains(t, h.answers, callID(3), "there is room again")
}

// When a producer connection dies, its socket closes. The relay may notice before the death is
// known, but its reason is still the true cause.
func TestTheSocketOfADeadConnectionReturnsItsExitReason(t *testing.T) {
	sys := actors.NewSystem(actors.Options{})
	defer sys.Close(t.Context())
	boom := errors.New("boom")
	closed := &relay.Failure{Side: relay.Producer, Err: io.ErrClosedPipe}
	for reason, want := range map[error]struct {
		role string
		err  error
	}{
		boom:            {RoleProducer, boom},
		actors.Killed:   {RoleProducer, actors.Killed},
		actors.Shutdown: {RoleConsumer, ErrSocketClosed},
	} {
		producer, err := sys.Start(t.Context(), stubConsumer{})
		require.NoError(t, err)
		producer.Exit(reason)
		producer.Kill() // who traps exits
		<-producer.Done()
		require.ErrorIs(t, producer.Reason(), reason)
		cc := newConsumerConn(&replicationEnv{log: slog.New(slog.DiscardHandler)})
		cc.flight, cc.producer = newFlightRecorder(16, flightStart), producer
		process := actortest.NewProbe().Start(t, sys)
		cc.env.replicator.Store(process)
		actortest.Do(t, process, func(c *actors.Context) error {
			cc.handleRelayStopped(c, closed)
			if cc.lost { // its death was not reported in time
				return cc.HandleInfo(c, producerLate{err: io.ErrClosedPipe})
			}
			return nil
		})
		require.NotNil(t, cc.crash)
		assert.Equal(t, want.role, cc.crash.Role, "%v", reason)
		assert.ErrorIs(t, cc.crash, want.err)
	}
}

// A rebalance that fails with a crash learns of it before the connection spends time on closing
// everything.
func TestCrashIsPublishedBeforeConnectionExits(t *testing.T) {
	withReplicationEnv(t, func(t *testing.T, env *replicationEnv, start func(actors.Process) *actors.PID) {
		env.endpoints = func(string) (kv.Endpoint, bool) { return kv.Endpoint{}, false }
		env.jitter = func(time.Duration) time.Duration { return 0 }
		probe := actortest.NewProbe()
		env.replicator.Store(start(probe))
		conn := start(newConsumerConn(env))
		synctest.Wait()
		conn.Send(producerLate{err: io.EOF})
		call := conn.SendRequest(changeStreams{changes: []streamChange{{VB: 1}}})
		synctest.Wait()
		reported, ok := probe.Received()[len(probe.Received())-1].(consumerCrashed)
		require.True(t, ok, "the replicator knows why")
		assert.True(t, conn.Alive())
		_, done, _ := call.Check()
		assert.False(t, done, "nothing is decided any more")
		conn.Send(exitNow{})
		_, err := call.Wait(t.Context())
		assert.Equal(t, reported.reason, err)
	})
}

// gate blocks any goroutine that logs a certain message until it is opened.
type gate struct {
	slog.Handler
	message string
	open    chan struct{}
}

func (g gate) Enabled(context.Context, slog.Level) bool { return true }

func (g gate) WithAttrs([]slog.Attr) slog.Handler { return g }

func (g gate) Handle(_ context.Context, r slog.Record) error {
	if r.Message == g.message {
		<-g.open
	}
	return nil
}

// One crash too many ends the replication. However busy its replicator is, it must report that
// crash and fail the calls with it, or callers would only see "shutdown".
func TestReplicationReportsLastCrashWhenGivingUp(t *testing.T) {
	withReplicationEnv(t, func(t *testing.T, env *replicationEnv, start func(actors.Process) *actors.PID) {
		busy := gate{Handler: slog.DiscardHandler, message: "link_up", open: make(chan struct{})}
		env.log = slog.New(busy)
		events := env.events.Subscribe(16)
		defer events.Close()
		replication := start(supervisor.New(supervisor.Spec{Children: []supervisor.ChildSpec{
			supervisor.Worker("replicator", func() actors.Process { return newReplicator(env) }),
		}}))
		children, err := supervisor.WhichChildren(t.Context(), replication)
		require.NoError(t, err)
		r, producer, consumer := children[0].PID, start(stubConsumer{}), start(stubConsumer{})
		answer := r.SendRequest(streamsRequest{changes: []streamChange{{1, opAdd}}})
		sendOpened(r, producer, consumer)
		synctest.Wait()

		boom := errors.New("boom")
		consumer.Exit(boom)
		replication.Exit(actors.Shutdown)
		synctest.Wait()
		close(busy.open)
		got, err := answer.Wait(t.Context())
		require.NoError(t, err)
		reply, _ := got.(streamsReply)
		require.ErrorIs(t, reply.err, boom)
		<-r.Done()
		var crash ReplicationCrashed
		for len(events.C()) > 0 {
			if e, ok := (<-events.C()).(ReplicationCrashed); ok {
				crash = e
			}
		}
		assert.ErrorIs(t, crash.Reason, boom)
	})
}

// mute never answers.
type mute struct{ stubConsumer }

func (mute) HandleCall(*actors.Context, actors.From, any) error { return nil }

// listener calls a replicator and records the answer and the events in order.
type listener struct {
	actors.Base
	replicator *actors.PID
	heard      chan any
}

func (l *listener) Init(c *actors.Context) error {
	c.Request(l.replicator, time.Hour, streamsRequest{changes: []streamChange{{1, opAdd}}}, nil)
	return nil
}

func (l *listener) HandleInfo(_ *actors.Context, msg any) error {
	l.heard <- msg
	return nil
}

// A subscriber gets the cause first: a crash is published before the answers that it causes.
func TestCrashIsPublishedBeforePendingCallsFail(t *testing.T) {
	withReplicationEnv(t, func(t *testing.T, env *replicationEnv, start func(actors.Process) *actors.PID) {
		r, producer, consumer := start(newReplicator(env)), start(stubConsumer{}), start(mute{})
		sendOpened(r, producer, consumer)
		synctest.Wait()
		l := &listener{replicator: r, heard: make(chan any, 8)}
		env.events.Forward(start(l), nil)
		synctest.Wait()
		require.Empty(t, l.heard)
		consumer.Exit(errors.New("boom"))
		synctest.Wait()
		assert.IsType(t, ReplicationCrashed{}, <-l.heard)
		assert.IsType(t, actors.Response{}, <-l.heard)
	})
}
