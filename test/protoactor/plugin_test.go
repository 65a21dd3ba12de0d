package protoactor

import (
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/ctxext"
	"github.com/asynkron/protoactor-go/persistence"
	"github.com/asynkron/protoactor-go/plugin"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/supervisor"
)

// sleeper is an account that the passivation plugin stops when it has been idle for a minute.
type sleeper struct {
	plugin.PassivationHolder
	account
}

func (w *world) sleeper(journals provider) *actor.Props {
	return actor.PropsFromProducer(func() actor.Actor {
		s := &sleeper{onReplay: func() {}}
		w.t.Cleanup(func() { // the plugin's goroutine only ends when its timer fires
			s.Reset(0)
			synctest.Wait()
		})
		return s
	}, actor.WithReceiverMiddleware(plugin.Use(&plugin.PassivationPlugin{Duration: time.Minute}), persistence.Using(journals)))
}

func sleeperBalance(c actor.Context) { c.Respond(c.Actor().(*sleeper).balance) }

// startCounter is a plugin that keeps the number of starts in an extension of the context.
type startCounter struct{ starts int }

var startCounterID = ctxext.NextContextExtensionID()

func (startCounter) ExtensionID() ctxext.ContextExtensionID                       { return startCounterID }
func (startCounter) OnOtherMessage(actor.ReceiverContext, *actor.MessageEnvelope) {}

func (startCounter) OnStart(c actor.ReceiverContext) {
	before, _ := c.Get(startCounterID).(startCounter)
	c.Set(startCounter{before.starts + 1})
}

var pluginPrograms = []program{
	{
		name: "plugin/a transient actor is passivated after a crash, and is spawned again with its state",
		want: "100, sleeper terminated, future: dead letter, 100",
		run: func(w *world) {
			w.restart = supervisor.Transient
			props := w.sleeper(newProvider())
			pid := w.spawn("sleeper", props)
			w.send(pid, deposit)
			w.send(pid, crash)
			w.watch(pid)
			w.ask(pid, sleeperBalance)
			actortest.Elapse(61 * time.Second)
			w.ask(pid, sleeperBalance)
			w.ask(w.spawn("sleeper", props), sleeperBalance)
		},
	},
	{
		name: "plugin/a permanent actor is passivated", want: "future: dead letter", supervised: "pong", exception: restartRules,
		run: func(w *world) {
			pid := w.spawn("sleeper", w.sleeper(newProvider()))
			actortest.Elapse(61 * time.Second)
			w.ask(pid, ping)
		},
	},
	{
		// The plugin only cancels its timer on Stopped. So under Proto.Actor, the timer from before
		// the crash stops the actor although it is busy.
		name: "plugin/a busy actor after a crash", want: "pong, future: dead letter", fixed: "pong, pong",
		supervised: "pong, pong", exception: newActor,
		run: func(w *world) {
			w.restart = supervisor.Transient
			pid := w.spawn("sleeper", w.sleeper(newProvider()))
			w.send(pid, crash)
			for range 2 {
				actortest.Elapse(40 * time.Second)
				w.ask(pid, ping)
			}
		},
	},
	{
		name: "plugin/a plugin keeps its state in the context", want: "1, 2", supervised: "1, 1", exception: newActor,
		run: func(w *world) {
			pid := w.spawn("actor", actor.PropsFromFunc(obey, actor.WithReceiverMiddleware(plugin.Use(startCounter{}))))
			starts := func(c actor.Context) { c.Respond(c.Get(startCounterID).(startCounter).starts) }
			w.ask(pid, starts)
			w.send(pid, crash)
			w.ask(pid, starts)
		},
	},
}
