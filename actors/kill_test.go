package actors_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
)

// stuck blocks a probe in a callback until release is called, and then runs after.
func stuck(pid *actors.PID, after actortest.Func) (release func()) {
	inside, leave := make(chan struct{}), make(chan struct{})
	pid.Send(actortest.Func(func(c *actors.Context) error {
		close(inside)
		<-leave
		return after(c)
	}))
	<-inside
	return func() { close(leave) }
}

func nothing(*actors.Context) error { return nil }

// A process whose callback never returns is dead for everybody the moment it is killed.
func TestKillTakesEffectDuringStuckCallback(t *testing.T) {
	sys := newSystem(t)
	probe, watcher := start(t, sys, true)
	victim, pid := start(t, sys, true, actors.WithName("x"))
	var ctx context.Context
	actortest.Do(t, pid, func(c *actors.Context) error { ctx = c.Ctx(); return nil })
	ref := monitor(t, watcher, pid)
	link(t, watcher, pid)
	release := stuck(pid, func(*actors.Context) error { return errBoom })
	pid.Send("never handled")
	answered := make(chan error, 1)
	go func() {
		_, err := pid.Call(context.Background(), "never answered")
		answered <- err
	}()
	actortest.Eventually(t, func() bool { return pid.MailboxLen() == 3 }) // including the one being handled

	pid.Kill()
	require.False(t, pid.Alive())
	require.ErrorIs(t, pid.Reason(), actors.Killed)
	require.ErrorIs(t, ctx.Err(), context.Canceled)
	require.ErrorIs(t, context.Cause(ctx), actors.Killed)
	require.ErrorIs(t, <-answered, actors.Killed)
	probe.Expect(t, actors.Down{Ref: ref, PID: pid, Reason: actors.Killed}, actors.Exit{PID: pid, Reason: actors.Killed})
	require.Equal(t, 1, sys.Lingering())
	require.Zero(t, pid.MailboxLen())
	_, second := start(t, sys, false, actors.WithName("x"))
	require.Same(t, second, sys.Whereis("x"))

	release()
	actortest.Eventually(t, func() bool { return sys.Lingering() == 0 })
	require.Empty(t, victim.Received(), "neither Terminate nor what was in the mailbox")
	require.Same(t, second, sys.Whereis("x"))
}

// keeper keeps the calls it gets.
type keeper struct {
	actors.Base
	froms chan actors.From
}

func (k *keeper) HandleCall(_ *actors.Context, from actors.From, _ any) error {
	k.froms <- from
	return nil
}

// A process that is waiting in a call is woken by its own death.
func TestKillUnblocksProcessWaitingInCall(t *testing.T) {
	sys := newSystem(t)
	keeper := &keeper{froms: make(chan actors.From, 2)}
	callee, err := sys.Start(t.Context(), keeper)
	require.NoError(t, err)
	for _, call := range []func(c *actors.Context) (any, error){
		func(c *actors.Context) (any, error) { return c.Call(context.Background(), callee, "x") },
		func(c *actors.Context) (any, error) { return callee.Call(c.Ctx(), "x") },
	} {
		_, pid := start(t, sys, false)
		failed := make(chan error, 1)
		pid.Send(actortest.Func(func(c *actors.Context) error {
			_, err := call(c)
			failed <- err
			return nil
		}))
		from := <-keeper.froms
		require.Same(t, pid, from.PID())
		pid.Kill()
		require.ErrorIs(t, <-failed, actors.Killed)
		from.Reply("nobody is there")
	}
}

func TestLingeringCountsHelperGoroutines(t *testing.T) {
	sys := newSystem(t)
	_, pid := start(t, sys, false)
	leave := make(chan struct{})
	actortest.Do(t, pid, func(c *actors.Context) error {
		for range 3 {
			c.Go(func(context.Context) any { <-leave; return nil })
		}
		return nil
	})
	require.Zero(t, sys.Lingering())
	release := stuck(pid, nothing)
	pid.Kill()
	require.Equal(t, 4, sys.Lingering())
	release()
	actortest.Eventually(t, func() bool { return sys.Lingering() == 3 })
	close(leave)
	actortest.Eventually(t, func() bool { return sys.Lingering() == 0 })
}
