package supervisor_test

import (
	"errors"
	"log/slog"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/router"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/supervisor"
)

// actorTree has actors of Proto.Actor as children, and notes when they start and stop.
type actorTree struct {
	*actor.ActorSystem
	t   *testing.T
	sys *actors.System

	mu    sync.Mutex
	notes []string
}

func inHousehold(t *testing.T, test func(t *testing.T, at *actorTree)) {
	synctest.Test(t, func(t *testing.T) {
		system := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger {
			return slog.New(slog.DiscardHandler)
		}))
		t.Cleanup(func() { actortest.Elapse(2 * time.Second) }) // the throttle for dead letters has a goroutine
		test(t, &actorTree{ActorSystem: system, t: t, sys: actortest.NewSystem(t, actors.Options{ActorSystem: system})})
	})
}

func (at *actorTree) note(text string) {
	at.mu.Lock()
	defer at.mu.Unlock()
	at.notes = append(at.notes, text)
}

func (at *actorTree) takeNotes() (notes []string) {
	actortest.Elapse(time.Second)
	at.mu.Lock()
	defer at.mu.Unlock()
	notes, at.notes = at.notes, nil
	return notes
}

// child takes a moment to start and to stop, which only a supervisor that waits keeps in order. It
// runs the functions that it is sent, and answers strings. before sees each message first.
func (at *actorTree) child(name string, before func(actor.Context), opts ...actor.PropsOption) supervisor.ChildSpec {
	return supervisor.Actor(name, actor.PropsFromFunc(func(c actor.Context) {
		if before != nil {
			before(c)
		}
		switch msg := c.Message().(type) {
		case *actor.Started:
			<-time.After(time.Duration('z'-name[0]) * time.Millisecond)
			at.note("start " + name)
		case *actor.Stopped:
			<-time.After(time.Duration(name[0]) * time.Millisecond)
			at.note("stop " + name)
		case func(actor.Context):
			msg(c)
		case string:
			c.Respond(name + " says " + msg)
		}
	}, opts...), actors.WithName(name))
}

func (at *actorTree) start(spec supervisor.Spec) *actors.PID {
	sup, err := at.sys.Start(at.t.Context(), supervisor.New(spec))
	require.NoError(at.t, err)
	return sup
}

func (at *actorTree) tell(name string, do func(actor.Context)) {
	at.Root.Send(at.NewLocalPID(name), do)
}

var errActor = errors.New("the actor has broken")

func panics(actor.Context) { panic(errActor) }

func on[M any](do func(actor.Context)) func(actor.Context) {
	return func(c actor.Context) {
		if _, ok := c.Message().(M); ok {
			do(c)
		}
	}
}

func panicsAt[M any]() actor.PropsOption {
	return actor.WithReceiverMiddleware(func(next actor.ReceiverFunc) actor.ReceiverFunc {
		return func(c actor.ReceiverContext, envelope *actor.MessageEnvelope) {
			if _, ok := envelope.Message.(M); ok {
				panic(errActor)
			}
			next(c, envelope)
		}
	})
}

func TestActorsStartAndStopInOrderUnderRestForOne(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		at.EventStream.Subscribe(func(event any) {
			if e, ok := event.(supervisor.Event); ok && e.Kind == supervisor.ChildRestarting && e.ID == "b" {
				assert.ErrorIs(t, e.Reason, errActor)
				at.note("event")
			}
		})
		sup := at.start(supervisor.Spec{Strategy: supervisor.RestForOne, Children: []supervisor.ChildSpec{
			at.child("a", nil), at.child("b", nil), at.child("c", nil), at.child("d", nil),
		}})
		assert.Equal(t, []string{"start a", "start b", "start c", "start d"}, at.takeNotes())
		at.tell("b", panics)
		assert.Equal(t, []string{"stop b", "event", "stop d", "stop c", "start b", "start c", "start d"}, at.takeNotes())
		answer, err := at.Root.RequestFuture(at.NewLocalPID("b"), "hello", time.Hour).Result()
		require.NoError(t, err)
		assert.Equal(t, "b says hello", answer)
		at.tell("a", func(actor.Context) { at.note("last message") })
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
		assert.Equal(t, []string{"last message", "stop d", "stop c", "stop b", "stop a"}, at.takeNotes())
	})
}

func TestTheRestartLimitOfActorsEscalates(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		sup := at.start(supervisor.Spec{Intensity: 2, Period: time.Minute, Children: []supervisor.ChildSpec{at.child("a", nil)}})
		for range 3 {
			require.True(t, sup.Alive())
			at.tell("a", panics)
			at.takeNotes()
		}
		require.ErrorAs(t, sup.Reason(), new(*supervisor.GaveUpError))
		var panicked *actors.PanicError
		require.ErrorAs(t, sup.Reason(), &panicked)
		assert.Equal(t, errActor, panicked.Value)
		assert.Contains(t, panicked.Stack(), "supervisor_test.panics")
	})
}

func TestAnActorThatDoesNotStopIsKilledAfterItsTimeout(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		stuck := make(chan struct{})
		child := at.child("b", on[*actor.Stopping](func(actor.Context) { <-stuck }))
		child.Shutdown = supervisor.After(time.Minute)
		sup := at.start(supervisor.Spec{Children: []supervisor.ChildSpec{at.child("a", nil), child}})
		pid, began := at.sys.Whereis("b"), time.Now()
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
		assert.Equal(t, time.Minute, time.Since(began).Truncate(time.Second))
		assert.Equal(t, actors.Killed, pid.Reason())
		assert.Equal(t, []string{"start a", "start b", "stop a"}, at.takeNotes())
		assert.Equal(t, 1, at.sys.Lingering())
		close(stuck)
		at.takeNotes()
		assert.Zero(t, at.sys.Lingering())
	})
}

func TestEveryActorTerminationMapsToExitReason(t *testing.T) {
	stop := func(c actor.Context) { c.Stop(c.Self()) }
	escalating := actor.WithSupervisor(actor.NewOneForOneStrategy(1, time.Second, func(any) actor.Directive {
		return actor.EscalateDirective
	}))
	for name, test := range map[string]struct {
		before, do func(actor.Context)
		opts       []actor.PropsOption
		want       error
	}{
		"it stops itself":       {do: stop, want: actors.Normal},
		"a panic":               {do: panics, want: errActor},
		"Goexit":                {do: func(actor.Context) { runtime.Goexit() }, want: actors.ErrGoexit},
		"a panic in Stopping":   {before: on[*actor.Stopping](panics), do: stop, want: errActor},
		"a panic in Stopped":    {before: on[*actor.Stopped](panics), do: stop, want: errActor},
		"a panic in middleware": {opts: []actor.PropsOption{panicsAt[*actor.Stopping]()}, do: stop, want: errActor},
		"a panic in middleware, after its children": {
			opts: []actor.PropsOption{panicsAt[*actor.Stopped]()}, want: errActor, do: func(c actor.Context) {
				c.Spawn(actor.PropsFromFunc(func(actor.Context) {}))
				stop(c)
			},
		},
		"a child escalates": {opts: []actor.PropsOption{escalating}, want: errActor, do: func(c actor.Context) {
			c.Spawn(actor.PropsFromFunc(on[*actor.Started](panics)))
		}},
		"a panic in a continuation": {want: errActor, do: func(c actor.Context) {
			c.ReenterAfter(actor.NewFuture(c.ActorSystem(), time.Millisecond), func(any, error) { panic(errActor) })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inHousehold(t, func(t *testing.T, at *actorTree) {
				at.Root.WithSpawnMiddleware(func(next actor.SpawnFunc) actor.SpawnFunc { return next }) // it would drop a guardian
				child := at.child("a", test.before, test.opts...)
				child.Restart = supervisor.Temporary
				at.start(supervisor.Spec{Children: []supervisor.ChildSpec{child}})
				pid := at.sys.Whereis("a")
				_, err := pid.Call(t.Context(), test.do) // it is never answered
				require.ErrorIs(t, err, test.want)
				require.ErrorIs(t, pid.Reason(), test.want)
				at.takeNotes()
				assert.Zero(t, at.sys.Lingering())
			})
		})
	}
}

func TestAnActorThatPanicsInStartedFailsTheStart(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		_, err := at.sys.Start(t.Context(), supervisor.New(supervisor.Spec{
			Children: []supervisor.ChildSpec{at.child("a", nil), at.child("b", on[*actor.Started](panics))},
		}))
		require.ErrorAs(t, err, new(*supervisor.StartError))
		require.ErrorIs(t, err, errActor)
		assert.Equal(t, []string{"start a", "stop b", "stop a"}, at.takeNotes())
	})
}

func TestStopOvertakesTheMailboxOfASupervisedActor(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		at.start(supervisor.Spec{Children: []supervisor.ChildSpec{at.child("a", nil)}})
		at.tell("a", func(actor.Context) { <-time.After(time.Millisecond) })
		at.tell("a", func(actor.Context) { at.note("overtaken") })
		synctest.Wait()
		require.NoError(t, at.Root.StopFuture(at.NewLocalPID("a")).Wait())
		assert.Equal(t, []string{"start a", "stop a", "start a"}, at.takeNotes())
	})
}

func TestRequestsToAnActorThatCrashesGetTheReason(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		at.start(supervisor.Spec{Children: []supervisor.ChildSpec{at.child("a", nil)}})
		var futures []interface{ Result() (any, error) } // actor.Future is a struct or an interface, depending on the version
		for _, msg := range []any{"first", func(actor.Context) { <-time.After(time.Millisecond); panic(errActor) }, "queued"} {
			futures = append(futures, at.Root.RequestFuture(at.NewLocalPID("a"), msg, time.Hour))
		}
		for i, future := range futures {
			answer, err := future.Result()
			require.NoError(t, err)
			if reason, _ := answer.(error); i > 0 {
				require.ErrorIs(t, reason, errActor)
			} else {
				assert.Equal(t, "a says first", answer)
			}
		}
		at.takeNotes()
		_, err := at.sys.Whereis("a").Call(t.Context(), func(c actor.Context) { c.Forward(at.NewLocalPID("nobody")) })
		require.ErrorIs(t, err, actor.ErrDeadLetter)
	})
}

func TestStartSucceedsIfActorStopsImmediately(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		job := actor.PropsFromFunc(on[*actor.Started](func(c actor.Context) { c.Stop(c.Self()) }))
		for range 500 {
			pid, err := at.sys.Start(t.Context(), actors.FromProps(job))
			require.NoError(t, err)
			<-pid.Done()
			require.Equal(t, actors.Normal, pid.Reason())
		}
	})
}

func TestARouterCanBeAChild(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		pool := router.NewRoundRobinPool(2, actor.WithFunc(on[string](func(c actor.Context) { c.Respond(c.Self().Id) })))
		sup := at.start(supervisor.Spec{Children: []supervisor.ChildSpec{supervisor.Actor("pool", pool, actors.WithName("pool"))}})
		pid, routees := at.sys.Whereis("pool"), map[string]bool{}
		for range 4 {
			id, err := actors.Call[string](t.Context(), pid, "who")
			require.NoError(t, err)
			routees[id] = true
		}
		assert.Len(t, routees, 2)
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
		assert.Equal(t, actors.Shutdown, pid.Reason())
	})
}

// Proto.Actor's routers pick a routee in the sender's goroutine, and panic if none is left.
func TestARequestToAPoolThatIsStoppingGetsTheReason(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		pool := router.NewRoundRobinPool(2, actor.WithFunc(on[string](func(c actor.Context) { c.Respond(c.Parent()) })))
		sup := at.supervise("pool", pool)
		owner, err := actors.Call[*actor.PID](t.Context(), at.sys.Whereis("pool"), "who is your parent")
		require.NoError(t, err)
		at.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
			switch msg := c.Message().(type) {
			case *actor.Started:
				c.Watch(owner)
			case *actor.Terminated: // the routees are gone, and the process has yet to exit
				c.Request(at.NewLocalPID("pool"), "late")
			case error:
				at.note(msg.Error())
			}
		}, actor.WithDispatcher(actor.NewSynchronizedDispatcher(10))))
		synctest.Wait()
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
		assert.Equal(t, []string{"shutdown"}, at.takeNotes())
	})
}

// hashFunc is a message that runs while a router picks its routee.
type hashFunc func() string

func (f hashFunc) Hash() string { return f() }

func TestOnlyTheSendersOwnCodePanicsWhileAMessageIsRouted(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		sup := at.supervise("pool", router.NewConsistentHashPool(2, actor.WithFunc(nothing)))
		pid := at.NewLocalPID("pool")
		assert.Panics(t, func() { at.Root.Send(pid, hashFunc(func() string { panic(errActor) })) })
		assert.ErrorIs(t, at.Root.RequestFuture(pid, hashFunc(func() string {
			assert.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
			return "the routees are gone"
		}), time.Second).Wait(), actor.ErrDeadLetter)
	})
}
