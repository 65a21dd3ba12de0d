package protoactor

import (
	"testing"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/actor/middleware/opentelemetry"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/propagation"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
)

func TestOpenTelemetryTracesTheSameUnderBothKindsOfSupervision(t *testing.T) {
	program{want: "spans 2, spans 2", run: func(w *world) {
		recorder := tracetest.NewSpanRecorder()
		otel.SetTracerProvider(sdk.NewTracerProvider(sdk.WithSpanProcessor(recorder)))
		otel.SetTextMapPropagator(propagation.TraceContext{})
		pid := w.spawn("actor", actor.PropsFromFunc(obeyAfter(func(c actor.Context) { c.Spawn(actor.PropsFromFunc(obey)) }),
			actor.WithReceiverMiddleware(opentelemetry.ReceiverMiddleware()), actor.WithSenderMiddleware(opentelemetry.SenderMiddleware()),
			actor.WithSpawnMiddleware(opentelemetry.TracingMiddleware())))
		trace := func() {
			ctx, caller := otel.Tracer("test").Start(w.t.Context(), "caller")
			headers := propagation.MapCarrier{}
			otel.GetTextMapPropagator().Inject(ctx, headers)
			w.send(pid, &actor.MessageEnvelope{Header: map[string]string(headers), Message: toChild(func(actor.Context) {})})
			spans := 0
			for _, span := range recorder.Ended() {
				if span.SpanContext().TraceID() == caller.SpanContext().TraceID() {
					spans++
				}
			}
			w.see("spans", spans)
		}
		trace()
		w.send(pid, crash)
		trace()
	}}.compare(t)
}
