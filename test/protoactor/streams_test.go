package protoactor

import (
	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/eventstream"
	"github.com/asynkron/protoactor-go/stream"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

var streamPrograms = []program{
	{
		name: "stream/an actor sends to a typed stream", want: "before, after",
		run: func(w *world) {
			s, pid := stream.NewTypedStream[string](w.ActorSystem), w.spawn("actor", actor.PropsFromFunc(obey))
			defer s.Close()
			w.send(pid, func(c actor.Context) { c.Send(s.PID(), "before"); crash(c) })
			w.send(pid, func(c actor.Context) { c.Send(s.PID(), 1); c.Send(s.PID(), "after") })
			w.see(<-s.C())
			w.see(<-s.C())
		},
	},
	{
		name: "stream/an untyped stream collects responses", want: "pong, pong",
		supervised: "pong, panic: broken, pong", exception: lostMailbox,
		run: func(w *world) {
			s, pid := stream.NewUntypedStream(w.ActorSystem), w.spawn("actor", actor.PropsFromFunc(obey))
			defer s.Close()
			go func() {
				for response := range s.C() {
					w.see(response)
				}
			}()
			for _, request := range []do{ping, crash, ping} {
				w.send(pid, &actor.MessageEnvelope{Message: request, Sender: s.PID()})
			}
		},
	},
}

// subscriber is an actor that subscribes to strings while it runs.
type subscriber struct {
	w            *world
	subscription *eventstream.Subscription
}

func (s *subscriber) Receive(c actor.Context) {
	switch msg := c.Message().(type) {
	case *actor.Started:
		self := c.Self()
		s.subscription = s.w.EventStream.SubscribeWithPredicate(func(event any) { s.w.Root.Send(self, event) }, is[string])
	case *actor.Restarting, *actor.Stopping:
		s.w.EventStream.Unsubscribe(s.subscription)
	case string:
		s.w.see(msg)
	default:
		obey(c)
	}
}

var eventStreamPrograms = []program{
	{
		name: "eventstream/an actor subscribes and publishes", want: "before, after",
		run: func(w *world) {
			pid := w.spawn("actor", actor.PropsFromProducer(func() actor.Actor { return &subscriber{w: w} }))
			w.send(pid, func(c actor.Context) { c.ActorSystem().EventStream.Publish("before") })
			w.send(pid, crash)
			w.send(pid, func(c actor.Context) { c.ActorSystem().EventStream.Publish("after") })
		},
	},
	{
		name: "eventstream/a message to a stopped actor is a dead letter", want: "dead letter actor hello",
		run: func(w *world) {
			w.restart = supervisor.Transient
			pid := w.spawn("actor", actor.PropsFromFunc(obey))
			w.send(pid, crash)
			w.send(pid, &actor.PoisonPill{})
			w.EventStream.Subscribe(func(event any) {
				if letter, ok := event.(*actor.DeadLetterEvent); ok {
					w.see("dead letter", letter.PID.Id, letter.Message)
				}
			})
			w.send(pid, "hello")
		},
	},
	{
		name: "eventstream/a child crashes, and then its parent", want: "SupervisorEvent, SupervisorEvent",
		supervised: "SupervisorEvent, actors.Crashed", exception: noParentActor,
		run: func(w *world) {
			w.EventStream.Subscribe(func(event any) {
				if is[*actor.SupervisorEvent](event) || is[actors.Crashed](event) {
					w.see(event)
				}
			})
			pid := w.spawn("actor", w.parentOf(actor.PropsFromFunc(obey)))
			w.send(pid, toChild(crash))
			w.send(pid, crash)
		},
	},
}
