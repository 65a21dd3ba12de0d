package actors_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
)

// program is written on Proto.Actor. It runs in virtual time, so a timeout that is not waited for
// proves that none was needed.
type program struct {
	*actor.ActorSystem
	t   *testing.T
	sys *actors.System
}

func inProgram(t *testing.T, test func(t *testing.T, p *program)) {
	synctest.Test(t, func(t *testing.T) {
		system := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger {
			return slog.New(slog.DiscardHandler)
		}))
		t.Cleanup(func() { actortest.Elapse(2 * time.Second) }) // the throttle for dead letters has a goroutine
		test(t, &program{system, t, actortest.NewSystem(t, actors.Options{ActorSystem: system, NamePrefix: "ours/"})})
	})
}

// messageLog collects messages from any goroutine.
type messageLog struct {
	mu  sync.Mutex
	all []any
}

func (l *messageLog) add(msg any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, msg)
}

// take waits until nothing runs any more.
func (l *messageLog) take() (all []any) {
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	all, l.all = l.all, nil
	return all
}

// echo records its messages, and answers a call with its message. A channel holds it up, and an
// error ends it.
type echo struct {
	actors.Base
	*messageLog
}

func (e echo) HandleInfo(_ *actors.Context, msg any) error {
	switch msg := msg.(type) {
	case chan struct{}:
		<-msg
	case error:
		return msg
	default:
		e.add(msg)
	}
	return nil
}

func (e echo) HandleCall(c *actors.Context, from actors.From, msg any) error {
	err := e.HandleInfo(c, msg)
	if err == nil {
		from.Reply(msg)
	}
	return err
}

func (e echo) Terminate(_ *actors.Context, reason error) { e.add(reason) }

func (p *program) echo(opts ...actors.StartOption) (*actors.PID, *messageLog) {
	log := new(messageLog)
	pid, err := p.sys.Start(p.t.Context(), echo{messageLog: log}, opts...)
	require.NoError(p.t, err)
	return pid, log
}

// spawn starts an actor that runs the functions it is sent. It records other messages, and for a
// Terminated the exit reason.
func (p *program) spawn() (*actor.PID, *messageLog) {
	log := new(messageLog)
	return p.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		switch msg := c.Message().(type) {
		case func(actor.Context):
			msg(c)
		case *actor.Terminated:
			log.add(actors.ExitReason(p.ActorSystem, msg.Who))
		case *actor.Started, *actor.Stopping, *actor.Stopped:
		default:
			log.add(msg)
		}
	})), log
}

func (p *program) events() *messageLog {
	log := new(messageLog)
	p.EventStream.Subscribe(log.add)
	return log
}

var errBroke = errors.New("broke")

func TestProtoActorMessagesKeepTheirOrder(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		pid, log := p.echo()
		asker, answers := p.spawn()
		p.Root.Send(asker, func(c actor.Context) {
			c.Send(pid.Actor(), 1)
			c.Request(pid.Actor(), 2)
			c.RequestFuture(pid.Actor(), 3, time.Second)
			c.Request(pid.Actor(), nil)
			c.Request(pid.Actor(), 5)
			c.Poison(pid.Actor())
			c.Send(pid.Actor(), 6)
		})
		assert.Equal(t, []any{1, 2, 3, nil, 5, actors.Shutdown}, log.take())
		assert.Equal(t, []any{2, nil, 5}, answers.take())
	})
}

func TestProtoActorStopOvertakesQueuedMessages(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		pid, log := p.echo()
		busy := make(chan struct{})
		p.Root.Send(pid.Actor(), busy)
		p.Root.Send(pid.Actor(), "in the same batch, or the next")
		synctest.Wait()
		waiting := p.Root.RequestFuture(pid.Actor(), "overtaken", time.Hour)
		stopped := p.Root.StopFuture(pid.Actor())
		close(busy)
		require.NoError(t, stopped.Wait())
		assert.Equal(t, []any{actors.Shutdown}, log.take())
		answer, err := waiting.Result()
		require.NoError(t, err)
		assert.ErrorIs(t, answer.(error), actors.Shutdown)
	})
}

func TestProtoActorRequestGetsExitReasonImmediately(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		pid, _ := p.echo()
		began := time.Now()
		answer, err := p.Root.RequestFuture(pid.Actor(), errBroke, time.Hour).Result()
		require.NoError(t, err)
		assert.Equal(t, errBroke, answer)
		assert.Equal(t, errBroke, actors.ExitReason(p.ActorSystem, pid.Actor()))
		assert.Zero(t, time.Since(began))
	})
}

func TestWatchesAndRequestsRaceWithProcessExit(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		watcher, log := p.spawn()
		began := time.Now()
		for i := range 2000 {
			pid, _ := p.echo(actors.WithName("racer"))
			address := []func() *actor.PID{pid.Actor, func() *actor.PID { return p.NewLocalPID("ours/racer") }}[i%2]
			reason := fmt.Errorf("death %d", i)
			go pid.Exit(reason)
			p.Root.Send(watcher, func(c actor.Context) { c.Watch(address()) })
			answer, err := p.Root.RequestFuture(address(), "hello", time.Hour).Result()
			if !errors.Is(err, actor.ErrDeadLetter) {
				require.NoError(t, err)
				require.Contains(t, []any{"hello", reason}, answer)
			}
			require.Equal(t, []any{reason}, log.take())
		}
		assert.Zero(t, time.Since(began))
	})
}

func TestWatchIsIdempotent(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		pid, _ := p.echo()
		twice, log := p.spawn()
		never, nothing := p.spawn()
		p.Root.Send(twice, func(c actor.Context) { c.Watch(pid.Actor()); c.Watch(pid.Actor()) })
		p.Root.Send(never, func(c actor.Context) { c.Watch(pid.Actor()); c.Unwatch(pid.Actor()) })
		synctest.Wait()
		assert.NoError(t, actors.ExitReason(p.ActorSystem, pid.Actor()))
		pid.Kill()
		assert.Equal(t, []any{actors.Killed}, log.take())
		assert.Empty(t, nothing.take())
	})
}

func TestMessagesToDeadProcessesAreDeadLetters(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		pid, _ := p.echo()
		used := pid.Actor() // it keeps a pointer to the process
		p.Root.Send(used, errBroke)
		events := p.events()
		synctest.Wait()
		events.take()
		for _, address := range []*actor.PID{used, pid.Actor()} {
			p.Root.Send(address, "late")
			assert.Equal(t, []any{&actor.DeadLetterEvent{PID: address, Message: "late"}}, events.take())
			require.ErrorIs(t, p.Root.RequestFuture(address, "late", time.Hour).Wait(), actor.ErrDeadLetter)
			require.NoError(t, p.Root.StopFuture(address).Wait())
			events.take()
		}
	})
}

func TestNameResolvesToCurrentIncarnation(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		name := p.NewLocalPID("ours/echo")
		for i := range 2 {
			pid, log := p.echo(actors.WithName("echo"))
			_, err := p.sys.Start(t.Context(), echo{}, actors.WithName("echo"))
			require.ErrorAs(t, err, new(*actors.AlreadyStartedError))
			p.Root.Send(name, i)
			assert.Equal(t, []any{i}, log.take())
			pid.Kill()
			require.ErrorIs(t, p.Root.RequestFuture(name, i, time.Hour).Wait(), actor.ErrDeadLetter)
		}
		require.NoError(t, p.sys.Close(t.Context()))
		p.sys = actortest.NewSystem(t, actors.Options{ActorSystem: p.ActorSystem, NamePrefix: "ours/"})
		pid, log := p.echo(actors.WithName("echo"))
		p.Root.Send(name, "in the next system")
		assert.Equal(t, []any{"in the next system"}, log.take())
		pid.Kill()

		_, err := p.Root.SpawnNamed(actor.PropsFromFunc(func(actor.Context) {}), "ours/echo")
		require.NoError(t, err, "the name is free")
		_, err = p.sys.Start(t.Context(), echo{}, actors.WithName("echo"))
		require.EqualError(t, err, `name "ours/echo" is taken`)
	})
}

func TestActorSystemIsCreatedOnFirstUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &program{t: t, sys: actortest.NewSystem(t, actors.Options{})}
		p.echo(actors.WithName("early"))
		p.ActorSystem = p.sys.ActorSystem()
		answer, err := p.Root.RequestFuture(p.NewLocalPID("early"), "hello", time.Hour).Result()
		require.NoError(t, err)
		assert.Equal(t, "hello", answer)
	})
}

func TestCrashesAppearOnTheEventStream(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		events := p.events()
		witness, _ := p.echo()
		p.EventStream.Subscribe(func(any) { // a subscriber may wait for a process, and may panic
			assert.NoError(t, p.Root.RequestFuture(witness.Actor(), "hello", time.Hour).Wait())
			panic("subscriber")
		})
		var want []any
		for _, reason := range []error{errBroke, actors.Normal, actors.Shutdown, actors.Killed} {
			pid, _ := p.echo()
			pid.Send(reason)
			synctest.Wait()
			if !actors.IsNormal(reason) {
				want = append(want, actors.Crashed{PID: pid, Reason: reason})
			}
		}
		assert.Equal(t, want, events.take())
	})
}

func TestBridgeMemoryIsBounded(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		events, blocked := p.events(), make(chan struct{})
		p.EventStream.Subscribe(func(any) { <-blocked })
		actors.Publish(p.sys, -1)
		synctest.Wait()
		for i := range 70000 {
			actors.Publish(p.sys, i)
		}
		close(blocked)
		assert.Len(t, events.take(), 1+65536)

		var gone []*actor.PID
		for i := range 5000 {
			pid, _ := p.echo(actors.WithName(fmt.Sprint(i)))
			gone = append(gone, pid.Actor(), p.NewLocalPID(fmt.Sprint("ours/", i)))
			pid.Kill()
		}
		for _, pid := range gone {
			_, registered := p.ProcessRegistry.GetLocal(pid.Id)
			require.False(t, registered, pid.Id)
		}
		require.NoError(t, actors.ExitReason(p.ActorSystem, gone[0]))
		assert.Equal(t, actors.Killed, actors.ExitReason(p.ActorSystem, gone[len(gone)-4000]))
	})
}

func TestAProcessMonitorsAnActor(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		probe := actortest.NewProbe()
		self := probe.Start(t, p.sys)
		monitor := func(pid *actor.PID) (ref actors.Ref) {
			actortest.Do(t, self, func(c *actors.Context) error { ref = c.MonitorActor(pid); return nil })
			return ref
		}
		downs := func() map[actors.Ref][]error {
			synctest.Wait()
			all := map[actors.Ref][]error{}
			for _, msg := range probe.Received() {
				if down, ok := msg.(actors.Down); ok {
					all[down.Ref] = append(all[down.Ref], down.Reason)
				}
			}
			return all
		}
		theirs, _ := p.spawn()
		ours, _ := p.echo()
		first, second, dropped, known := monitor(theirs), monitor(theirs), monitor(theirs), monitor(ours.Actor())
		actortest.Do(t, self, func(c *actors.Context) error { c.Demonitor(dropped); return nil })
		require.Empty(t, downs())
		p.Root.Stop(theirs)
		ours.Exit(errBroke)
		synctest.Wait()
		late := monitor(theirs)
		got := downs()
		require.Len(t, got, 4)
		require.ErrorIs(t, errors.Join(got[first]...), actors.ErrActorTerminated)
		assert.Len(t, got[second], 1)
		assert.Equal(t, []error{errBroke}, got[known])
		assert.Equal(t, []error{actors.NoProcess}, got[late])

		for range 500 {
			racing, _ := p.spawn()
			go p.Root.Stop(racing)
			ref := monitor(racing)
			require.Len(t, downs()[ref], 1)
		}
	})
}

func TestQueuedMessagesBecomeDeadLetters(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		pid, _ := p.echo()
		events, busy, address := p.events(), make(chan struct{}), pid.Actor()
		for _, msg := range []any{busy, actors.Normal, "waiting"} {
			p.Root.Send(address, msg)
		}
		close(busy)
		assert.Equal(t, []any{&actor.DeadLetterEvent{PID: address, Message: "waiting"}}, events.take())
	})
}

func TestASubscriberMayCloseTheSystem(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		closed := make(chan error, 1)
		p.EventStream.Subscribe(func(any) { closed <- p.sys.Close(t.Context()) })
		actors.Publish(p.sys, "the end")
		require.NoError(t, <-closed)
	})
}

func TestShuttingDownTheActorSystemStopsNoProcess(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		pid, _ := p.echo()
		p.Shutdown()
		_, err := pid.Call(t.Context(), "hello")
		require.NoError(t, err)
	})
}

func TestOurActorSystemLogsDeadLettersWithoutTheirContent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		system := actortest.NewSystem(t, actors.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))}).ActorSystem()
		system.Root.Send(system.NewLocalPID("nobody"), "the password")
		actortest.Elapse(2 * time.Second) // the throttle for dead letters has a goroutine
		assert.Contains(t, log.String(), "type=string")
		assert.NotContains(t, log.String(), "password")
	})
}

// blocked is a requester that accepts no answer until it is closed.
type blocked chan struct{}

func (b blocked) SendUserMessage(*actor.PID, any) { <-b }
func (blocked) SendSystemMessage(*actor.PID, any) {}
func (blocked) Stop(*actor.PID)                   {}

func TestAnswersThatPileUpBecomeDeadLetters(t *testing.T) {
	inProgram(t, func(t *testing.T, p *program) {
		pid, _ := p.echo()
		events, asker := p.events(), make(blocked)
		defer close(asker)
		sender, _ := p.ProcessRegistry.Add(asker, "asker")
		p.Root.RequestWithCustomSender(pid.Actor(), "blocks", sender)
		synctest.Wait()
		for i := range 65536 + 1 {
			p.Root.RequestWithCustomSender(pid.Actor(), i, sender)
		}
		assert.Equal(t, []any{&actor.DeadLetterEvent{PID: sender, Message: 65536}}, events.take())
	})
}
