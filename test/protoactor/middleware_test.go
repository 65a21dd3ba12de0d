package protoactor

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/actor/middleware"
	tracing "github.com/asynkron/protoactor-go/actor/middleware/opentracing"
	"github.com/asynkron/protoactor-go/actor/middleware/propagator"
	"github.com/asynkron/protoactor-go/actor/middleware/protozip"
	"github.com/asynkron/protoactor-go/persistence"
	"github.com/opentracing/opentracing-go"
	"github.com/opentracing/opentracing-go/mocktracer"

	"github.com/shearpin/shearpin/actors/actortest"
)

// messageLog passes on the attributes of the lines that the middleware for logging writes.
type messageLog struct {
	slog.Handler
	see func(self *actor.PID, message any)
}

func (messageLog) Enabled(context.Context, slog.Level) bool { return true }

func (l messageLog) Handle(_ context.Context, record slog.Record) error {
	attrs := map[string]any{}
	record.Attrs(func(attr slog.Attr) bool {
		attrs[attr.Key] = attr.Value.Any()
		return true
	})
	if record.Message == "Actor got message" {
		l.see(attrs["self"].(*actor.PID), attrs["message"])
	}
	return nil
}

// logThroughCrash sends a logged actor a message before a crash, and one after it.
func (w *world) logThroughCrash(see func(self *actor.PID, message any)) {
	w.reboot(messageLog{slog.DiscardHandler, see})
	pid := w.spawn("actor", actor.PropsFromFunc(obey, actor.WithReceiverMiddleware(middleware.Logger)))
	for _, message := range []any{"before", crash, "after"} {
		w.send(pid, message)
	}
}

// seeStrings is middleware that records the strings that an actor receives.
func (w *world) seeStrings(next actor.ReceiverFunc) actor.ReceiverFunc {
	return func(c actor.ReceiverContext, envelope *actor.MessageEnvelope) {
		if is[string](envelope.Message) {
			w.see(envelope.Message)
		}
		next(c, envelope)
	}
}

// traceThroughCrash sends a request through an actor to its child, before a crash and after it. It
// records how many spans lead from the caller to the child.
func (w *world) traceThroughCrash(options ...actor.PropsOption) {
	tracer := mocktracer.New()
	opentracing.SetGlobalTracer(tracer)
	w.t.Cleanup(func() { opentracing.SetGlobalTracer(opentracing.NoopTracer{}) })
	props := actor.PropsFromFunc(obeyAfter(func(c actor.Context) { c.Spawn(actor.PropsFromFunc(obey)) }), options...)
	pid := w.spawn("actor", props)
	for range 2 {
		caller, headers := tracer.StartSpan("caller").Context(), opentracing.TextMapCarrier{}
		if err := tracer.Inject(caller, opentracing.TextMap, headers); err != nil {
			w.see(err)
		}
		w.send(pid, &actor.MessageEnvelope{Header: map[string]string(headers), Message: toChild(func(actor.Context) {})})
		w.see("spans", descendants(tracer.FinishedSpans(), caller.(mocktracer.MockSpanContext).SpanID))
		w.send(pid, crash)
		actortest.Elapse(time.Minute) // so that the crashes don't exceed the supervisor's intensity
	}
}

// descendants returns the length of the chain of spans below the given one.
func descendants(spans []*mocktracer.MockSpan, id int) int {
	i := slices.IndexFunc(spans, func(span *mocktracer.MockSpan) bool { return span.ParentID == id })
	if i < 0 {
		return 0
	}
	return 1 + descendants(spans, spans[i].SpanContext.SpanID)
}

// traced are the options that trace an actor and all its descendants.
func traced() []actor.PropsOption {
	return []actor.PropsOption{
		actor.WithReceiverMiddleware(tracing.ReceiverMiddleware()), actor.WithSenderMiddleware(tracing.SenderMiddleware()),
		actor.WithSpawnMiddleware(tracing.TracingMiddleware()),
	}
}

// persistentParent is an account that spawns a child.
type persistentParent struct{ account }

func (*persistentParent) Receive(c actor.Context) {
	obeyAfter(func(c actor.Context) { c.Spawn(actor.PropsFromFunc(obey)) })(c)
}

var middlewarePrograms = []program{
	{
		name: "logging/the messages", want: "Started, before, func(actor.Context), Restarting, Started, after",
		supervised: "Started, before, func(actor.Context), Stopping, Stopped, Started, after", exception: newActor,
		run: func(w *world) { w.logThroughCrash(func(_ *actor.PID, message any) { w.see(message) }) },
	},
	{
		name: "logging/the IDs", want: "before true, after true", supervised: "before false, after false", exception: newID,
		run: func(w *world) {
			w.logThroughCrash(func(self *actor.PID, message any) {
				if is[string](message) {
					w.see(message, self.Id == "actor")
				}
			})
		},
	},
	{
		name: "propagator/middleware reaches a grandchild", want: "before, after",
		run: func(w *world) {
			spread := propagator.New().WithItselfForwarded().WithReceiverMiddleware(w.seeStrings).SpawnMiddleware
			// The propagator changes the props that it is given, so each child gets new ones.
			spawnsLeaf := obeyAfter(func(c actor.Context) { c.Spawn(actor.PropsFromFunc(obey)) })
			spawnsChild := obeyAfter(func(c actor.Context) { c.Spawn(actor.PropsFromFunc(spawnsLeaf)) })
			pid := w.spawn("actor", actor.PropsFromFunc(spawnsChild, actor.WithSpawnMiddleware(spread)))
			for _, message := range []any{toChild(toChild("before")), crash, toChild(toChild("after"))} {
				w.send(pid, message)
			}
		},
	},
	{
		name: "propagator/it gives a child the persistence plugin", want: "100, bank/kid",
		run: func(w *world) {
			spread := propagator.New().WithReceiverMiddleware(persistence.Using(newProvider())).SpawnMiddleware
			pid := w.spawn("bank", actor.PropsFromFunc(obeyAfter(func(c actor.Context) {
				child := actor.PropsFromProducer(func() actor.Actor { return &account{onReplay: func() {}} })
				if _, err := c.SpawnNamed(child, "kid"); err != nil {
					w.see(err)
				}
			}), actor.WithSpawnMiddleware(spread)))
			w.send(pid, toChild(deposit))
			w.send(pid, crash)
			w.ask(pid, toChild(balance))
			w.ask(pid, toChild(key))
		},
	},
	{
		name: "propagator/it is installed on the root context", want: "hello, pong", supervised: "pong", exception: noParentActor,
		run: func(w *world) {
			w.Root.WithSpawnMiddleware(propagator.New().WithReceiverMiddleware(w.seeStrings).SpawnMiddleware)
			pid := w.spawn("actor", actor.PropsFromFunc(obey))
			w.send(pid, crash)
			w.send(pid, "hello")
			w.ask(pid, ping)
		},
	},
	{
		name: "opentracing/a trace passes through an actor to its child", want: "spans 2, spans 2",
		run: func(w *world) { w.traceThroughCrash(traced()...) },
	},
	{
		name: "opentracing/the actor is persistent", want: "spans 2, spans 2",
		run: func(w *world) {
			w.traceThroughCrash(append([]actor.PropsOption{
				actor.WithProducer(func() actor.Actor { return new(persistentParent) }),
				actor.WithReceiverMiddleware(persistence.Using(newProvider())),
			}, traced()...)...)
		},
	},
	{
		name: "protozip/the ID of a trace is passed on", want: "before, after",
		run: func(w *world) {
			pid := w.spawn("actor", w.parentOf(actor.PropsFromFunc(obey), actor.WithSenderMiddleware(protozip.ZipkinTracer)))
			seeTrace := toChild(func(c actor.Context) { w.see(c.MessageHeader().Get("trace-id")) })
			w.send(pid, &actor.MessageEnvelope{Header: map[string]string{"trace-id": "before"}, Message: seeTrace})
			w.send(pid, crash)
			w.send(pid, &actor.MessageEnvelope{Header: map[string]string{"trace-id": "after"}, Message: seeTrace})
		},
	},
}
