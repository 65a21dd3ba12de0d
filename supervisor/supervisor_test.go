package supervisor_test

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/supervisor"
)

// If a start fails, a child that does not stop in time is killed.
func TestAFailedStartKillsTheChild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sys := newSystem(t)
		leave := make(chan struct{})
		stubborn := supervisor.Worker("stubborn", func() actors.Process {
			return &actortest.Probe{Trap: true, OnTerminate: func(*actors.Context, error) { <-leave }}
		}, actors.WithName("stubborn"))
		stubborn.Shutdown = supervisor.After(3 * time.Second)
		broken := supervisor.Worker("broken", func() actors.Process {
			return &actortest.Probe{OnInit: func(*actors.Context) error { panic(errBoom) }}
		})
		begin := time.Now()
		_, err := sys.Start(t.Context(), supervisor.New(supervisor.Spec{Children: []supervisor.ChildSpec{stubborn, broken}}))
		require.ErrorIs(t, err, errBoom)
		require.Equal(t, 3*time.Second, time.Since(begin))
		require.Nil(t, sys.Whereis("stubborn"))
		close(leave)
	})
}

// A supervisor answers queries while it waits for a child to stop.
func TestAChildIsListedWhileItStops(t *testing.T) {
	sys := newSystem(t)
	leave := make(chan struct{})
	inner := supervisor.Spec{Name: "inner", Children: []supervisor.ChildSpec{
		probe("a"), with(probe("b"), func(c *supervisor.ChildSpec) { c.Shutdown = supervisor.Infinity }),
	}}
	top := start(t, sys, supervisor.Spec{Name: "top", Children: []supervisor.ChildSpec{supervisor.Sub("inner", inner)}})
	sys.Whereis("b").Send(actortest.Func(func(*actors.Context) error { <-leave; return nil }))
	stopped := make(chan error, 1)
	go func() { stopped <- top.Stop(context.Background(), actors.Shutdown) }()
	var b supervisor.Node
	actortest.Eventually(t, func() bool {
		tree, err := supervisor.Tree(t.Context(), top)
		require.NoError(t, err)
		b = tree.Children[0].Children[1]
		return b.State == "stopping"
	})
	require.Equal(t, "b", b.ID)
	close(leave)
	require.NoError(t, <-stopped)
}

// If a start function does not link the child, the supervisor does, because it must
// learn of every death.
func TestSupervisorLinksUnlinkedChild(t *testing.T) {
	sys := newSystem(t)
	sup := start(t, sys, supervisor.Spec{Children: []supervisor.ChildSpec{{
		ID: "a",
		Start: func(c *actors.Context) (*actors.PID, error) {
			return c.Start(actortest.NewProbe(), actors.WithName("a"))
		},
	}}})
	next(t, "a", crash(t, sys, "a"))
	require.True(t, sup.Alive())
}

// The reason is not lost even if the child died before there was a link.
func TestExitReasonIsKeptIfChildDiesBeforeLink(t *testing.T) {
	sys := newSystem(t)
	sup := start(t, sys, supervisor.Spec{Intensity: supervisor.Never})
	_, err := supervisor.StartChild(t.Context(), sup, supervisor.ChildSpec{
		ID: "a",
		Start: func(c *actors.Context) (*actors.PID, error) {
			pid, err := c.Start(actortest.NewProbe())
			actortest.Crash(t, pid, errBoom)
			return pid, err
		},
	})
	require.NoError(t, err)
	requireReason(t, sup, errBoom)
}

// Only a death counts as a death: an exit signal sent by a living child changes nothing.
func TestExitSignalFromLivingChildIsIgnored(t *testing.T) {
	sys := newSystem(t)
	sup := start(t, sys, supervisor.Spec{Intensity: supervisor.Never, Children: []supervisor.ChildSpec{probe("a")}})
	pid := sys.Whereis("a")
	actortest.Do(t, pid, func(c *actors.Context) error { c.Exit(sup, errBoom); return nil })
	require.Same(t, pid, children(t, sup)["a"].PID)
	require.Zero(t, children(t, sup)["a"].Restarts)
	require.True(t, pid.Alive())
}

// A child that stops in time leaves no timer behind.
func TestStoppedChildLeavesNoTimer(t *testing.T) {
	clock := actortest.NewClock(time.Unix(0, 0))
	sys := actortest.NewSystem(t, actors.Options{Clock: clock})
	sup := start(t, sys, supervisor.Spec{Children: []supervisor.ChildSpec{probe("a")}})
	require.Zero(t, clock.Pending())
	require.NoError(t, supervisor.TerminateChild(t.Context(), sup, "a"))
	require.Zero(t, clock.Pending())
}

// A process that comes with an error is killed, because nobody would own it.
func TestStartFunctionReturnsProcessAndError(t *testing.T) {
	sys := newSystem(t)
	sup := start(t, sys, supervisor.Spec{})
	_, err := supervisor.StartChild(t.Context(), sup, supervisor.ChildSpec{ID: "a", Start: func(c *actors.Context) (*actors.PID, error) {
		pid, _ := c.StartLink(actortest.NewProbe(), actors.WithName("comes with an error"))
		return pid, errBoom
	}})
	require.ErrorIs(t, err, errBoom)
	require.Nil(t, sys.Whereis("comes with an error"))
}

// A child that cannot be restarted does not block the supervisor, even if it fails so fast that the
// supervisor does nothing but retry. (OTP's slow loop is TestOTP_hanging_restart_loop.)
func TestRestartLoop(t *testing.T) {
	sys := newSystem(t)
	var broken bool
	child := supervisor.Worker("a", func() actors.Process {
		return &actortest.Probe{OnInit: func(*actors.Context) error {
			if broken {
				return errBoom
			}
			return nil
		}}
	}, actors.WithName("a"))
	sup := start(t, sys, supervisor.Spec{Intensity: 1 << 30, Children: []supervisor.ChildSpec{child, probe("b")}})
	b := sys.Whereis("b")
	// broken is read only by the starts that this exit causes, until the loop ends.
	broken = true
	crash(t, sys, "a")
	actortest.Eventually(t, func() bool { return children(t, sup)["a"].State == "restarting" })
	require.NoError(t, supervisor.TerminateChild(t.Context(), sup, "a"))
	broken = false
	pid, err := supervisor.RestartChild(t.Context(), sup, "a")
	require.NoError(t, err)
	require.Same(t, pid, sys.Whereis("a"))
	require.Same(t, b, sys.Whereis("b"))

	broken = true
	crash(t, sys, "a")
	actortest.Eventually(t, func() bool { return children(t, sup)["a"].State == "restarting" })
	require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
}

// Events and log lines agree.
func TestEventsAndLog(t *testing.T) {
	var log bytes.Buffer
	sys := newSystem(t)
	bus := actors.NewBus[supervisor.Event]()
	events := bus.Subscribe(100)
	sup := start(t, sys, supervisor.Spec{
		Name: "top", Intensity: 1, Events: bus,
		Log:      slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug})),
		Children: []supervisor.ChildSpec{probe("a"), probe("b")},
	})
	first := crash(t, sys, "a")
	second := next(t, "a", first)
	b := sys.Whereis("b")
	crash(t, sys, "a")
	actortest.AwaitDeath(t, sup)
	events.Close()
	var got []supervisor.Event
	for e := range events.C() {
		assert.WithinDuration(t, time.Now(), e.At, time.Minute)
		e.At = time.Time{}
		got = append(got, e)
	}
	top := func(kind supervisor.EventKind, id string, pid *actors.PID, incarnation int, reason error) supervisor.Event {
		return supervisor.Event{Kind: kind, Supervisor: "top", ID: id, PID: pid, Incarnation: incarnation, Reason: reason}
	}
	want := []supervisor.Event{
		top(supervisor.ChildStarted, "a", first, 1, nil),
		top(supervisor.ChildStarted, "b", b, 1, nil),
		top(supervisor.ChildExited, "a", first, 1, errBoom),
		top(supervisor.ChildRestarting, "a", nil, 1, errBoom),
		top(supervisor.ChildStarted, "a", second, 2, nil),
		top(supervisor.ChildExited, "a", second, 2, errBoom),
		top(supervisor.GaveUp, "a", nil, 2, errBoom),
		top(supervisor.ChildExited, "b", b, 1, actors.Shutdown),
	}
	require.Len(t, got, len(want))
	for i := range want {
		if want[i] != got[i] {
			require.Failf(t, "unexpected event", "event %d: %v, want %v", i, got[i], want[i])
		}
	}
	for i, line := range []string{
		"level=DEBUG msg=child_started part=supervisor supervisor=top child=a incarnation=1",
		"level=DEBUG msg=child_started part=supervisor supervisor=top child=b incarnation=1",
		"level=INFO msg=child_exited part=supervisor supervisor=top child=a incarnation=1 err=boom",
		"level=DEBUG msg=child_restarting part=supervisor supervisor=top child=a incarnation=1 err=boom",
		"level=INFO msg=child_restarted part=supervisor supervisor=top child=a incarnation=2",
		"level=INFO msg=child_exited part=supervisor supervisor=top child=a incarnation=2 err=boom",
		"level=WARN msg=supervisor_gave_up part=supervisor supervisor=top child=a incarnation=2 err=boom",
		"level=DEBUG msg=child_exited part=supervisor supervisor=top child=b incarnation=1 err=shutdown",
	} {
		require.True(t, strings.HasSuffix(strings.Split(log.String(), "\n")[i], line), "line %d of\n%s", i, log.String())
	}
}

// An unexpected message is logged and changes nothing.
func TestUnexpectedMessage(t *testing.T) {
	var out bytes.Buffer
	sup := start(t, actortest.NewSystem(t, actors.Options{Logger: slog.New(slog.NewTextHandler(&out, nil))}), supervisor.Spec{})
	sup.Send("x")
	_, err := supervisor.CountChildren(t.Context(), sup)
	require.NoError(t, err)
	require.Contains(t, out.String(), "level=WARN msg=unexpected_message")
	require.Contains(t, out.String(), "type=string")
}
