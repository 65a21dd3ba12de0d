package supervisor_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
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

// peer starts a probe. Called with shutDown, it exits instead of answering.
func peer(c *actors.Context) *actors.PID {
	pid, _ := c.Start(actortest.NewProbe()) // if it fails, so does the call
	return pid
}

var shutDown = actortest.Func(func(c *actors.Context) error {
	c.Exit(c.Self(), actors.Shutdown)
	return nil
})

func interruptedCall(c *actors.Context) error {
	_, err := c.Call(c.Ctx(), peer(c), shutDown)
	return err
}

func failedSubtree(c *actors.Context) error {
	_, err := c.StartLink(supervisor.New(supervisor.Spec{Name: "subtree", Children: []supervisor.ChildSpec{
		supervisor.Worker("bad", func() actors.Process { return failsToStart(errBoom) }),
	}}))
	return err
}

func failsToStart(err error) actors.Process {
	return &actortest.Probe{OnInit: func(*actors.Context) error { return err }}
}

// refuser answers each call with the call's message, which is an error.
type refuser struct{ actors.Base }

func (refuser) HandleCall(_ *actors.Context, from actors.From, msg any) error {
	from.Fail(msg.(error))
	return nil
}

// OTP 25 agrees, except in two cases: it takes an uncaught exit of a call, {shutdown, {gen_server,
// call, …}}, for an orderly one, and also error(shutdown), which becomes {shutdown, Stack}.
func TestAFailureIsNeverAnOrderlyExit(t *testing.T) {
	for name, tc := range map[string]struct {
		end     actortest.Func
		orderly bool
	}{
		"the error of a call":          {end: interruptedCall},
		"the error of a call, wrapped": {end: func(c *actors.Context) error { return fmt.Errorf("not saved: %w", interruptedCall(c)) }},
		"the error of a call, joined":  {end: func(c *actors.Context) error { return errors.Join(errBoom, interruptedCall(c)) }},
		"a panic with that error":      {end: func(c *actors.Context) error { panic(interruptedCall(c)) }},
		"a panic with Shutdown":        {end: func(*actors.Context) error { panic(actors.Shutdown) }},
		"a panic with Normal":          {end: func(*actors.Context) error { panic(actors.Normal) }},
		"a subtree that did not start": {end: failedSubtree},
		"an Init that returned Normal": {end: func(c *actors.Context) error {
			_, err := c.Start(failsToStart(actors.Normal))
			return err
		}},
		"the error of a request": {end: func(c *actors.Context) error {
			_, err := c.SendRequest(peer(c), shutDown).Wait(c.Ctx())
			return err
		}},
		"a refusal with Shutdown": {end: func(c *actors.Context) error {
			pid, _ := c.Start(refuser{})
			_, err := c.Call(c.Ctx(), pid, actors.Shutdown)
			return err
		}},
		"a wait that another process's exit has ended": {end: func(c *actors.Context) error {
			ctx, cancel := context.WithCancelCause(c.Ctx())
			cancel(actors.Shutdown)
			_, err := c.Call(ctx, peer(c), "too late")
			return err
		}},
		"the answer to a request through Proto.Actor": {end: func(c *actors.Context) error {
			answer, _ := c.System().ActorSystem().Root.RequestFuture(peer(c).Actor(), shutDown, time.Minute).Result()
			return answer.(error)
		}},

		"its own Shutdown":          {orderly: true, end: func(*actors.Context) error { return actors.Shutdown }},
		"its own Shutdown, wrapped": {orderly: true, end: func(*actors.Context) error { return fmt.Errorf("done: %w", actors.Shutdown) }},
		"its own Shutdown, with the error of a call": {orderly: true, end: func(c *actors.Context) error {
			return actors.ShutdownWith(interruptedCall(c))
		}},
		"its own Shutdown, beside the error of a call": {orderly: true, end: func(c *actors.Context) error {
			return fmt.Errorf("%w: %w", interruptedCall(c), actors.Shutdown)
		}},
		"a Shutdown over a link": {orderly: true, end: func(c *actors.Context) error {
			pid, err := c.StartLink(actortest.NewProbe())
			c.Send(pid, shutDown)
			return err
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log bytes.Buffer
				sys := actortest.NewSystem(t, actors.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
				child := of(supervisor.Transient,
					supervisor.Worker("child", func() actors.Process { return actortest.NewProbe() }, actors.WithName("child")))
				child.Significant = true
				sup := start(t, sys, supervisor.Spec{
					Name: "sup", AutoShutdown: supervisor.AnySignificant, Children: []supervisor.ChildSpec{child},
				})
				old := sys.Whereis("child")
				old.Send(tc.end)
				synctest.Wait()

				require.False(t, old.Alive())
				assert.True(t, errors.Is(old.Reason(), actors.Shutdown) || errors.Is(old.Reason(), actors.Normal),
					"errors.Is still finds the cause")
				assert.Equal(t, !tc.orderly, sys.Whereis("child").Alive(), "restarted")
				assert.Equal(t, tc.orderly, !sup.Alive(), "the significant child has ended its supervisor")
				assert.Equal(t, !tc.orderly, strings.Contains(log.String(), "process_crashed"), "logged")
			})
		})
	}
}

func TestAPanicWithErrIgnoreIsAFailedStart(t *testing.T) {
	_, err := newSystem(t).Start(t.Context(), supervisor.New(supervisor.Spec{Name: "sup", Children: []supervisor.ChildSpec{
		supervisor.Worker("child", func() actors.Process {
			return &actortest.Probe{OnInit: func(*actors.Context) error { panic(actors.ErrIgnore) }}
		}),
	}}))
	require.ErrorAs(t, err, new(*actors.PanicError))
}
