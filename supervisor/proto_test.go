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

// household has actors of Proto.Actor as children, and notes when they start and stop.
type household struct {
	*actor.ActorSystem
	t   *testing.T
	sys *actors.System

	mu    sync.Mutex
	notes []string
}

func inHousehold(t *testing.T, test func(t *testing.T, f *household)) {
	synctest.Test(t, func(t *testing.T) {
		system := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }))
		t.Cleanup(func() { actortest.Elapse(2 * time.Second) }) // the throttle for dead letters has a goroutine
		test(t, &household{ActorSystem: system, t: t, sys: actortest.NewSystem(t, actors.Options{ActorSystem: system})})
	})
}

func (f *household) note(text string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.notes = append(f.notes, text)
}

func (f *household) noted() (notes []string) {
	actortest.Elapse(time.Second)
	f.mu.Lock()
	defer f.mu.Unlock()
	notes, f.notes = f.notes, nil
	return notes
}

// child takes a moment to start and to stop, which only a supervisor that waits keeps in order. It runs the functions that it is sent, and
// answers strings. before sees each message first.
func (f *household) child(name string, before func(actor.Context), opts ...actor.PropsOption) supervisor.ChildSpec {
	return supervisor.Actor(name, actor.PropsFromFunc(func(c actor.Context) {
		if before != nil {
			before(c)
		}
		switch msg := c.Message().(type) {
		case *actor.Started:
			<-time.After(time.Duration('z'-name[0]) * time.Millisecond)
			f.note("start " + name)
		case *actor.Stopped:
			<-time.After(time.Duration(name[0]) * time.Millisecond)
			f.note("stop " + name)
		case func(actor.Context):
			msg(c)
		case string:
			c.Respond(name + " says " + msg)
		}
	}, opts...), actors.WithName(name))
}

func (f *household) start(spec supervisor.Spec) *actors.PID {
	sup, err := f.sys.Start(f.t.Context(), supervisor.New(spec))
	require.NoError(f.t, err)
	return sup
}

func (f *household) tell(name string, do func(actor.Context)) { f.Root.Send(f.NewLocalPID(name), do) }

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
	inHousehold(t, func(t *testing.T, f *household) {
		f.EventStream.Subscribe(func(event any) {
			if e, ok := event.(supervisor.Event); ok && e.Kind == supervisor.ChildRestarting && e.ID == "b" {
				assert.ErrorIs(t, e.Reason, errActor)
				f.note("event")
			}
		})
		sup := f.start(supervisor.Spec{Strategy: supervisor.RestForOne, Children: []supervisor.ChildSpec{
			f.child("a", nil), f.child("b", nil), f.child("c", nil), f.child("d", nil),
		}})
		assert.Equal(t, []string{"start a", "start b", "start c", "start d"}, f.noted())
		f.tell("b", panics)
		assert.Equal(t, []string{"stop b", "event", "stop d", "stop c", "start b", "start c", "start d"}, f.noted())
		answer, err := f.Root.RequestFuture(f.NewLocalPID("b"), "hello", time.Hour).Result()
		require.NoError(t, err)
		assert.Equal(t, "b says hello", answer)
		f.tell("a", func(actor.Context) { f.note("last message") })
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
		assert.Equal(t, []string{"last message", "stop d", "stop c", "stop b", "stop a"}, f.noted())
	})
}

func TestTheRestartLimitOfActorsEscalates(t *testing.T) {
	inHousehold(t, func(t *testing.T, f *household) {
		sup := f.start(supervisor.Spec{Intensity: 2, Period: time.Minute, Children: []supervisor.ChildSpec{f.child("a", nil)}})
		for range 3 {
			require.True(t, sup.Alive())
			f.tell("a", panics)
			f.noted()
		}
		require.ErrorAs(t, sup.Reason(), new(*supervisor.GaveUpError))
		var panicked *actors.PanicError
		require.ErrorAs(t, sup.Reason(), &panicked)
		assert.Equal(t, errActor, panicked.Value)
		assert.Contains(t, panicked.Stack(), "supervisor_test.panics")
	})
}

func TestAnActorThatDoesNotStopIsKilledAfterItsTimeout(t *testing.T) {
	inHousehold(t, func(t *testing.T, f *household) {
		stuck := make(chan struct{})
		child := f.child("b", on[*actor.Stopping](func(actor.Context) { <-stuck }))
		child.Shutdown = supervisor.After(time.Minute)
		sup := f.start(supervisor.Spec{Children: []supervisor.ChildSpec{f.child("a", nil), child}})
		pid, began := f.sys.Whereis("b"), time.Now()
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
		assert.Equal(t, time.Minute, time.Since(began).Truncate(time.Second))
		assert.Equal(t, actors.Killed, pid.Reason())
		assert.Equal(t, []string{"start a", "start b", "stop a"}, f.noted())
		assert.Equal(t, 1, f.sys.Lingering())
		close(stuck)
		f.noted()
		assert.Zero(t, f.sys.Lingering())
	})
}

func TestEveryEndOfAnActorIsAnExitReason(t *testing.T) {
	stop := func(c actor.Context) { c.Stop(c.Self()) }
	escalating := actor.WithSupervisor(actor.NewOneForOneStrategy(1, time.Second, func(any) actor.Directive { return actor.EscalateDirective }))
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
		"a panic in middleware, after its children": {opts: []actor.PropsOption{panicsAt[*actor.Stopped]()}, want: errActor, do: func(c actor.Context) {
			c.Spawn(actor.PropsFromFunc(func(actor.Context) {}))
			stop(c)
		}},
		"a child escalates": {opts: []actor.PropsOption{escalating}, want: errActor, do: func(c actor.Context) {
			c.Spawn(actor.PropsFromFunc(on[*actor.Started](panics)))
		}},
		"a panic in a continuation": {want: errActor, do: func(c actor.Context) {
			c.ReenterAfter(actor.NewFuture(c.ActorSystem(), time.Millisecond), func(any, error) { panic(errActor) })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inHousehold(t, func(t *testing.T, f *household) {
				f.Root.WithSpawnMiddleware(func(next actor.SpawnFunc) actor.SpawnFunc { return next }) // it would drop a guardian
				child := f.child("a", test.before, test.opts...)
				child.Restart = supervisor.Temporary
				f.start(supervisor.Spec{Children: []supervisor.ChildSpec{child}})
				pid := f.sys.Whereis("a")
				_, err := pid.Call(t.Context(), test.do) // it is never answered
				require.ErrorIs(t, err, test.want)
				require.ErrorIs(t, pid.Reason(), test.want)
				f.noted()
				assert.Zero(t, f.sys.Lingering())
			})
		})
	}
}

func TestAnActorThatPanicsInStartedFailsTheStart(t *testing.T) {
	inHousehold(t, func(t *testing.T, f *household) {
		_, err := f.sys.Start(t.Context(), supervisor.New(supervisor.Spec{Children: []supervisor.ChildSpec{f.child("a", nil), f.child("b", on[*actor.Started](panics))}}))
		require.ErrorAs(t, err, new(*supervisor.StartError))
		require.ErrorIs(t, err, errActor)
		assert.Equal(t, []string{"start a", "stop b", "stop a"}, f.noted())
	})
}

func TestStopOvertakesTheMailboxOfASupervisedActor(t *testing.T) {
	inHousehold(t, func(t *testing.T, f *household) {
		f.start(supervisor.Spec{Children: []supervisor.ChildSpec{f.child("a", nil)}})
		f.tell("a", func(actor.Context) { <-time.After(time.Millisecond) })
		f.tell("a", func(actor.Context) { f.note("overtaken") })
		synctest.Wait()
		require.NoError(t, f.Root.StopFuture(f.NewLocalPID("a")).Wait())
		assert.Equal(t, []string{"start a", "stop a", "start a"}, f.noted())
	})
}

func TestRequestsToAnActorThatCrashesGetTheReason(t *testing.T) {
	inHousehold(t, func(t *testing.T, f *household) {
		f.start(supervisor.Spec{Children: []supervisor.ChildSpec{f.child("a", nil)}})
		var futures []interface{ Result() (any, error) } // actor.Future is a struct or an interface, depending on the version
		for _, msg := range []any{"first", func(actor.Context) { <-time.After(time.Millisecond); panic(errActor) }, "queued"} {
			futures = append(futures, f.Root.RequestFuture(f.NewLocalPID("a"), msg, time.Hour))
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
		f.noted()
		_, err := f.sys.Whereis("a").Call(t.Context(), func(c actor.Context) { c.Forward(f.NewLocalPID("nobody")) })
		require.ErrorIs(t, err, actor.ErrDeadLetter)
	})
}

func TestAnActorThatEndsAtOnceHasStarted(t *testing.T) {
	inHousehold(t, func(t *testing.T, f *household) {
		job := actor.PropsFromFunc(on[*actor.Started](func(c actor.Context) { c.Stop(c.Self()) }))
		for range 500 {
			pid, err := f.sys.Start(t.Context(), actors.FromProps(job))
			require.NoError(t, err)
			<-pid.Done()
			require.Equal(t, actors.Normal, pid.Reason())
		}
	})
}

func TestARouterCanBeAChild(t *testing.T) {
	inHousehold(t, func(t *testing.T, f *household) {
		pool := router.NewRoundRobinPool(2, actor.WithFunc(on[string](func(c actor.Context) { c.Respond(c.Self().Id) })))
		sup := f.start(supervisor.Spec{Children: []supervisor.ChildSpec{supervisor.Actor("pool", pool, actors.WithName("pool"))}})
		pid, routees := f.sys.Whereis("pool"), map[string]bool{}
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
