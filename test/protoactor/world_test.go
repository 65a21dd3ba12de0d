package protoactor

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/supervisor"
)

// world is what one run of a program has: an ActorSystem, one kind of supervision, and a record of
// what the callers have seen.
type world struct {
	*actor.ActorSystem
	t                       *testing.T
	isSupervised, isVirtual bool
	// sys runs the supervisors. It is nil under Proto.Actor's own supervision.
	sys *actors.System
	// restart is the restart type of the supervised actors.
	restart supervisor.Restart

	mu           sync.Mutex
	observations []string
}

func newWorld(t *testing.T, isSupervised, isVirtual bool) *world {
	w := &world{t: t, isSupervised: isSupervised, isVirtual: isVirtual}
	if isVirtual {
		t.Cleanup(func() { actortest.Elapse(time.Minute) }) // the throttle for dead letters has a goroutine
	}
	w.reboot(slog.DiscardHandler)
	return w
}

func newActorSystem(log slog.Handler) *actor.ActorSystem {
	return actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(log) }))
}

// reboot gives the program a new ActorSystem, as its next run would have.
func (w *world) reboot(log slog.Handler) {
	w.ActorSystem = newActorSystem(log)
	if w.isSupervised {
		w.sys = actortest.NewSystem(w.t, actors.Options{ActorSystem: w.ActorSystem})
	}
}

// trySpawn starts an actor under the world's kind of supervision, and returns the PID of its name.
func (w *world) trySpawn(name string, props *actor.Props) (*actor.PID, error) {
	if w.isVirtual {
		defer synctest.Wait()
	}
	if !w.isSupervised {
		return w.Root.SpawnNamed(props, name)
	}
	child := supervisor.Actor(name, props, actors.WithName(name))
	child.Restart = w.restart
	_, err := w.sys.Start(w.t.Context(), supervisor.New(supervisor.Spec{Children: []supervisor.ChildSpec{child}}))
	return w.NewLocalPID(name), err
}

func (w *world) spawn(name string, props *actor.Props) *actor.PID {
	pid, err := w.trySpawn(name, props)
	require.NoError(w.t, err)
	return pid
}

// see records an observation.
func (w *world) see(values ...any) {
	var words []string
	for _, value := range values {
		words = append(words, describe(value))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.observations = append(w.observations, strings.Join(words, " "))
}

func (w *world) seen() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Join(w.observations, ", ")
}

func describe(value any) string {
	switch value := value.(type) {
	case *wrapperspb.StringValue:
		return value.GetValue()
	case string, int, int64, bool, error:
		return fmt.Sprint(value)
	}
	return strings.TrimPrefix(fmt.Sprintf("%T", value), "*actor.")
}

// send sends a message, and waits for its effects.
func (w *world) send(pid *actor.PID, message any) {
	w.Root.Send(pid, message)
	synctest.Wait()
}

// ask sends a request, and records the response or the error.
func (w *world) ask(pid *actor.PID, message any) {
	w.seeResult(w.Root.RequestFuture(pid, message, time.Second).Result())
	synctest.Wait()
}

func (w *world) seeResult(response any, err error) {
	if err != nil {
		response = err
	}
	w.see(response)
}

// watch records when an actor terminates.
func (w *world) watch(pid *actor.PID) {
	w.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		switch msg := c.Message().(type) {
		case *actor.Started:
			c.Watch(pid)
		case *actor.Terminated:
			w.see(msg.Who.Id, "terminated")
		}
	}))
	synctest.Wait()
}

// do is a message that an actor runs.
type do = func(c actor.Context)

// obey is an actor that runs the functions that it is sent.
func obey(c actor.Context) {
	if f, ok := c.Message().(do); ok {
		f(c)
	}
}

// obeyAfter returns an actor like [obey] that first runs a function when it starts.
func obeyAfter(start do) actor.ReceiveFunc {
	return func(c actor.Context) {
		if _, ok := c.Message().(*actor.Started); ok {
			start(c)
		}
		obey(c)
	}
}

func crash(actor.Context) { panic("broken") }

func ping(c actor.Context) { c.Respond("pong") }

// toChild returns a message that makes an actor forward a message to its first child.
func toChild(message any) do {
	return func(c actor.Context) { c.RequestWithCustomSender(c.Children()[0], message, c.Sender()) }
}

// parentOf returns an actor that spawns one child, named "kid".
func (w *world) parentOf(child *actor.Props, options ...actor.PropsOption) *actor.Props {
	return actor.PropsFromFunc(obeyAfter(func(c actor.Context) {
		if _, err := c.SpawnNamed(child, "kid"); err != nil {
			w.see(err)
		}
	}), options...)
}

// onlyOnce returns a function that calls f the first time, and then does nothing.
func onlyOnce(f func()) func() {
	var once sync.Once
	return func() { once.Do(f) }
}
