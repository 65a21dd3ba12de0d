package engine

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
)

// order is the body of a request that asks an agent to run a command on its engine. C is either the
// command's type, or json.RawMessage for a command that is still encoded.
type order[C any] struct {
	// LimitMS is the agent's timeout, 0 if the caller has none.
	LimitMS int64 `json:"limit_ms,omitempty"`
	Command C     `json:"command"`
}

// Limit returns the timeout for running the command on the engine.
func (o order[C]) Limit() time.Duration { return time.Duration(o.LimitMS) * time.Millisecond }

// Send returns a function that sends commands to engines through their agents.
func Send(call Caller) enginecmd.Send {
	return func(ctx context.Context, node, bucket string, o enginecmd.Order) error {
		if publish, ok := o.Command.(enginecmd.Publish); ok {
			return call(ctx, node, o.Name, bucket, publishOrder{LimitOf(ctx), publish}, o.Answer)
		}
		return call(ctx, node, o.Name, bucket, order[any]{LimitOf(ctx), o.Command}, o.Answer)
	}
}

// publishOrder is the request to publish a map on an engine. It has its own type so that the map,
// which is large, can be sent as raw bytes after the request's JSON: see wire.Detachable.
type publishOrder order[enginecmd.Publish]

// Detach implements wire.Detachable.
func (o publishOrder) Detach() (rest any, config []byte) {
	config, o.Command.Config = o.Command.Config, nil
	return o, config
}

// publish returns the handler for a [publishOrder] whose map was sent as raw bytes after the
// request's JSON. The argument holds those bytes.
func (e *Engine) publish(config []byte) Handler {
	return Handle(e, true, func(ctx context.Context, bucket string, o order[enginecmd.Publish]) (any, error) {
		o.Command.Config = config
		return e.Do(ctx, bucket, false, func(ctx context.Context, at enginecmd.Engine) (any, error) { return o.Command.Do(ctx, at) })
	})
}

// Question holds the arguments of this package's requests, except those that carry a [login] or a
// command of package enginecmd. Each kind of request uses only some of the fields.
type Question struct {
	LimitMS int64 `json:"limit_ms,omitempty"`
	// Connection is an ID that the agent has returned in an earlier answer. It identifies a
	// connection to the engine or, in a request for documents, an open [reader].
	Connection uint64   `json:"connection,omitempty"`
	Buckets    []string `json:"buckets,omitempty"`
	// Name is, despite its name, the address of the engine that the agent should contact.
	Name string `json:"name,omitempty"`
	// The remaining fields are for reading documents.
	VB       uint16 `json:"vb,omitempty"`
	Seqno    uint64 `json:"seqno,omitempty"`
	Values   bool   `json:"values,omitempty"`
	Page     uint64 `json:"page,omitempty"`
	OnlyKeys bool   `json:"only_keys,omitempty"`
}

// Limit is how long the engine may take.
func (q Question) Limit() time.Duration { return time.Duration(q.LimitMS) * time.Millisecond }

// LimitOf returns the agent's timeout for a request in milliseconds. It is a little shorter than
// the caller's, so that the agent's error arrives in time.
func LimitOf(ctx context.Context) int64 {
	at, limited := ctx.Deadline()
	if !limited {
		return 0
	}
	left := time.Until(at)
	return max(1, (left - min(left/10, answerMargin)).Milliseconds())
}

// answerMargin is the most that [LimitOf] deducts from a request's timeout, to leave time for the
// agent's answer to reach the manager.
const answerMargin = 500 * time.Millisecond
