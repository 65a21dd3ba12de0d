package actors_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
)

// answering handles calls with answer.
type answering struct {
	actors.Base
	answer func(c *actors.Context, from actors.From, msg any) error
}

func (a *answering) HandleCall(c *actors.Context, from actors.From, msg any) error {
	return a.answer(c, from, msg)
}

func startAnswering(t testing.TB, sys *actors.System, f func(*actors.Context, actors.From, any) error) *actors.PID {
	t.Helper()
	pid, err := sys.Start(context.Background(), &answering{answer: f})
	require.NoError(t, err)
	t.Cleanup(pid.Kill)
	return pid
}

func TestCall(t *testing.T) {
	sys := newSystem(t)
	pid := startAnswering(t, sys, func(_ *actors.Context, from actors.From, msg any) error {
		switch msg {
		case "fail":
			from.Fail(errBoom)
		case "twice":
			from.Reply(1)
			from.Reply(2)
			from.Fail(errBoom)
		default:
			from.Reply(msg)
		}
		return nil
	})
	v, err := pid.Call(t.Context(), nil)
	require.NoError(t, err)
	require.Nil(t, v)
	_, err = pid.Call(t.Context(), "fail")
	require.Same(t, errBoom, err)
	v, err = pid.Call(t.Context(), "twice")
	require.NoError(t, err)
	require.Equal(t, 1, v)

	n, err := actors.Call[int](t.Context(), pid, 7)
	require.NoError(t, err)
	require.Equal(t, 7, n)
	_, err = actors.Call[int](t.Context(), pid, "seven")
	require.ErrorAs(t, err, new(*actors.ReplyTypeError))
	require.ErrorContains(t, err, "unexpected reply of type string")
	_, err = actors.Call[int](t.Context(), pid, "fail")
	require.Same(t, errBoom, err)
	none, err := actors.Call[error](t.Context(), pid, nil)
	require.NoError(t, err)
	require.NoError(t, none)
}

// A call fails with the callee's exit reason. As in OTP, an orderly exit reason is wrapped.
func TestCallFailsWithTheExitReason(t *testing.T) {
	sys := newSystem(t)
	for _, reason := range []error{actors.Shutdown, actors.ShutdownWith(errBoom), errBoom, actors.Killed} {
		pid := startAnswering(t, sys, func(*actors.Context, actors.From, any) error { return reason })
		_, err := pid.Call(t.Context(), "x")
		require.EqualError(t, err, reason.Error())
		require.False(t, actors.IsNormal(err))
		if actors.IsNormal(reason) {
			err = errors.Unwrap(err)
		}
		require.Same(t, reason, err)
		_, err = pid.Call(t.Context(), "x")
		require.ErrorIs(t, err, actors.NoProcess)
	}
}

// The callee's normal exit is not the caller's: a caller that returns the call's error has failed.
func TestCallFailsIfCalleeExitsNormally(t *testing.T) {
	sys := newSystem(t)
	callee := startAnswering(t, sys, func(*actors.Context, actors.From, any) error { return actors.Normal })
	_, caller := start(t, sys, false)
	caller.Send(actortest.Func(func(c *actors.Context) error {
		_, err := c.Call(c.Ctx(), callee, "x")
		return fmt.Errorf("asking: %w", err)
	}))
	actortest.AwaitDeath(t, caller)
	require.ErrorIs(t, caller.Reason(), actors.Normal)
	require.Equal(t, &actors.UnansweredError{PID: callee}, errors.Unwrap(caller.Reason()))
	require.False(t, actors.IsNormal(caller.Reason()))
	require.True(t, actors.IsNormal(fmt.Errorf("its own: %w", actors.Normal)))

	asked, asker := start(t, sys, false)
	callee = startAnswering(t, sys, func(*actors.Context, actors.From, any) error { return actors.Normal })
	actortest.Do(t, asker, func(c *actors.Context) error { c.Request(callee, time.Hour, "x", "tag"); return nil })
	actortest.Eventually(t, func() bool { return len(asked.Received()) == 1 })
	require.Equal(t, actors.Response{Tag: "tag", Err: &actors.UnansweredError{PID: callee}}, asked.Received()[0])
}

// A reply and the caller's deadline at the same moment: the caller gets one of the two, and the
// reply never ends up in a later call.
func TestReplyRacesWithTheDeadline(t *testing.T) {
	sys := newSystem(t)
	keeper := &keeper{froms: make(chan actors.From, 1)}
	pid, err := sys.Start(t.Context(), keeper)
	require.NoError(t, err)
	for i := range 2000 {
		ctx, cancel := context.WithCancelCause(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { from := <-keeper.froms; wg.Go(func() { from.Reply(i) }); cancel(errBoom) })
		v, err := pid.Call(ctx, "x")
		if err != nil {
			require.ErrorIs(t, err, errBoom)
		} else {
			require.Equal(t, i, v)
		}
		wg.Wait()
	}
}

func TestCallWithAContextThatHasEnded(t *testing.T) {
	sys := newSystem(t)
	probe, pid := start(t, sys, false)
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errBoom)
	_, err := pid.Call(ctx, "x")
	require.Equal(t, &actors.WaitError{Op: "call", PID: pid, Err: errBoom}, err)
	require.ErrorIs(t, err, errBoom)
	require.EqualError(t, err, "call of #1: boom")
	settle(t, pid)
	require.Empty(t, probe.Received())
}

func TestFromIdentifiesTheCaller(t *testing.T) {
	sys := newSystem(t)
	callers := make(chan *actors.PID, 3)
	pid := startAnswering(t, sys, func(_ *actors.Context, from actors.From, _ any) error {
		callers <- from.PID()
		from.Reply(nil)
		return nil
	})
	_, caller := start(t, sys, false)
	actortest.Do(t, caller, func(c *actors.Context) error {
		_, err := c.Call(context.Background(), pid, "x")
		assert.NoError(t, err)
		_, err = pid.Call(c.Ctx(), "x")
		return err
	})
	_, err := pid.Call(t.Context(), "x")
	require.NoError(t, err)
	require.Same(t, caller, <-callers)
	require.Same(t, caller, <-callers)
	require.Nil(t, <-callers)

	var nobody actors.From
	nobody.Reply("x")
	nobody.Fail(errBoom)
	require.Nil(t, nobody.PID())
}

// batch is a message that Proto.Actor's mailbox would take apart.
type batch struct{}

func (batch) GetMessages() []any { return []any{1, 2} }

// racing answers each call with its own number. It ends the caller's wait first, so that the answer
// races with the caller's giving up. It also answers the previous call again.
type racing struct {
	actors.Base
	previous actors.From
}

type racingCall struct {
	number int
	giveUp func()
}

func (r *racing) HandleCall(_ *actors.Context, from actors.From, msg any) error {
	call := msg.(racingCall)
	r.previous.Reply("late")
	call.giveUp()
	if call.number%3 == 0 {
		runtime.Gosched()
	}
	from.Reply(call.number)
	r.previous = from
	return nil
}

// Calls and starts reuse the channels on which they wait.
func TestALateAnswerNeverReachesALaterCallOrStart(t *testing.T) {
	sys := newSystem(t)
	pid, err := sys.Start(t.Context(), &racing{})
	require.NoError(t, err)
	var callers sync.WaitGroup
	for range 4 {
		callers.Go(func() {
			for i := range 500 {
				ctx, cancel := context.WithCancel(t.Context())
				if answer, err := pid.Call(ctx, racingCall{i, cancel}); err == nil {
					assert.Equal(t, i, answer)
				} else {
					assert.ErrorIs(t, err, context.Canceled)
				}
				if started, err := sys.Start(ctx, actors.Base{}); err == nil {
					started.Kill()
				}
				answer, err := pid.Call(t.Context(), racingCall{-i, func() {}})
				assert.NoError(t, err)
				assert.Equal(t, -i, answer)
			}
		})
	}
	callers.Wait()
}
