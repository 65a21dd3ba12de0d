package supervisor_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

func stopsItself(c actor.Context) { c.Stop(c.Self()) }

// hangsUntil returns an actor that doesn't finish stopping until released is closed.
func hangsUntil(released <-chan struct{}) *actor.Props {
	return actor.PropsFromFunc(on[*actor.Stopping](func(actor.Context) { <-released }))
}

// request sends a request by name, and returns a function that waits for the first response. It
// doesn't use a future, which has a data race if several routees respond.
func (at *actorTree) request(name string, msg any) func() any {
	responses := make(chan any, 8)
	asker := at.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		switch response := c.Message().(type) {
		case *actor.Started:
		case *actor.DeadLetterResponse:
			responses <- actor.ErrDeadLetter
		default:
			responses <- response
		}
	}))
	at.Root.RequestWithCustomSender(at.NewLocalPID(name), msg, asker)
	return func() any {
		select {
		case response := <-responses:
			return response
		case <-time.After(time.Hour):
			return actor.ErrTimeout
		}
	}
}

func TestADescendantThatPanicsWhileStoppingStillStops(t *testing.T) {
	withChild := func(fault func(actor.Context)) *actor.Props {
		return actor.PropsFromFunc(func(c actor.Context) {
			on[*actor.Started](func(actor.Context) { c.Spawn(actor.PropsFromFunc(nothing)) })(c)
			fault(c)
		})
	}
	for name, child := range map[string]*actor.Props{
		"in Stopping":                 actor.PropsFromFunc(on[*actor.Stopping](panics)),
		"in Stopped":                  actor.PropsFromFunc(on[*actor.Stopped](panics)),
		"a grandchild":                parentOf("baby", actor.PropsFromFunc(on[*actor.Stopping](panics))),
		"before it stops its child":   withChild(on[*actor.Stopping](panics)),
		"when its child has finished": withChild(on[*actor.Terminated](panics)),
	} {
		t.Run(name, func(t *testing.T) {
			inHousehold(t, func(t *testing.T, at *actorTree) {
				sup := at.supervise("top", parentOf("kid", child))
				first, began := at.sys.Whereis("top"), time.Now()
				at.tell("top", panics)
				synctest.Wait()
				require.ErrorIs(t, first.Reason(), errActor)
				second := at.sys.Whereis("top")
				require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
				assert.Equal(t, actors.Shutdown, second.Reason())
				assert.Zero(t, time.Since(began))
				synctest.Wait()
				assert.Zero(t, at.sys.Lingering())
			})
		})
	}
}

func TestAChildThatCrashesTogetherWithItsParentIsNotRevived(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		slow := actor.PropsFromFunc(on[*actor.Stopping](func(actor.Context) { <-time.After(time.Millisecond) }))
		sup := at.supervise("top", parentOf("kid", actor.PropsFromFunc(func(c actor.Context) {
			on[*actor.Started](func(actor.Context) { at.note("started"); c.Spawn(slow) })(c)
			on[string](func(actor.Context) { <-time.After(time.Millisecond); panics(c) })(c)
		})))
		first := at.sys.Whereis("top")
		at.tell("top", func(c actor.Context) { c.Send(c.Children()[0], "crash"); <-time.After(time.Microsecond); panics(c) })
		assert.Equal(t, []string{"started", "started"}, at.takeNotes())
		assert.ErrorIs(t, first.Reason(), errActor)
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
	})
}

func TestTheExitOfAnActorWhoseChildHangsIsBounded(t *testing.T) {
	for name, test := range map[string]struct {
		end   func(actor.Context)
		after time.Duration
		want  error
	}{
		"it crashes":      {panics, 5 * time.Second, errActor},
		"it stops itself": {stopsItself, time.Minute, actors.Normal},
	} {
		t.Run(name, func(t *testing.T) {
			inHousehold(t, func(t *testing.T, at *actorTree) {
				log, released := at.newLoggedSystem(), make(chan struct{})
				at.supervise("top", parentOf("kid", hangsUntil(released)))
				first, began := at.sys.Whereis("top"), time.Now()
				at.tell("top", test.end)
				<-first.Done()
				assert.Equal(t, test.after, time.Since(began))
				require.ErrorIs(t, first.Reason(), test.want)
				synctest.Wait()
				assert.NotNil(t, at.sys.Whereis("top"))
				assert.Contains(t, log.String(), "msg=actor_not_stopped process=top")
				assert.Equal(t, 1, at.sys.Lingering())
				close(released)
				synctest.Wait()
				assert.Zero(t, at.sys.Lingering())
			})
		})
	}
}

func TestTheStopOfAnActorWhoseSupervisorWasKilledIsBounded(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		released := make(chan struct{})
		defer close(released)
		sup := at.supervise("top", parentOf("kid", hangsUntil(released)))
		pid, began := at.sys.Whereis("top"), time.Now()
		sup.Kill()
		<-pid.Done()
		assert.Equal(t, time.Minute, time.Since(began))
	})
}

func TestACrashIsPublishedAndAnsweredAlthoughAChildHangs(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		released := make(chan struct{})
		defer close(released)
		at.EventStream.Subscribe(func(event any) {
			if crashed, ok := event.(actors.Crashed); ok {
				at.note(crashed.PID.Name())
			}
		})
		at.supervise("top", parentOf("kid", hangsUntil(released)))
		for _, response := range []func() any{at.request("top", panics), at.request("top", nothing)} {
			assert.ErrorIs(t, response().(error), errActor)
		}
		assert.Equal(t, []string{"top"}, at.takeNotes())
	})
}

func TestAFailedStartReportsItsPanicAlthoughAChildHangs(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		released := make(chan struct{})
		defer close(released)
		_, err := at.sys.Start(t.Context(), actors.FromProps(actor.PropsFromFunc(on[*actor.Started](func(c actor.Context) {
			c.Spawn(hangsUntil(released))
			panics(c)
		}))))
		assert.ErrorIs(t, err, errActor)
	})
}

func TestASlowChildGetsTheWholeShutdownTimeout(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		slow := actor.PropsFromFunc(on[*actor.Stopping](func(actor.Context) { <-time.After(9 * time.Minute); at.note("done") }))
		child := supervisor.Actor("top", parentOf("kid", slow))
		child.Shutdown = supervisor.After(10 * time.Minute)
		require.NoError(t, at.start(supervisor.Spec{Children: []supervisor.ChildSpec{child}}).Stop(t.Context(), actors.Shutdown))
		assert.Equal(t, []string{"done"}, at.takeNotes())
	})
}
