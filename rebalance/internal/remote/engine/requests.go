package engine

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

// order is a command in a request to an agent, encoded or not.
type order[C any] struct {
	// LimitMS is the agent's timeout, 0 if the caller has none.
	LimitMS int64 `json:"limit_ms,omitempty"`
	Command C     `json:"command"`
}

// Limit is how long the engine may take.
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

// publishOrder is an order whose map can travel as an attachment.
type publishOrder order[enginecmd.Publish]

// Detach implements wire.Detachable.
func (o publishOrder) Detach() (rest any, config []byte) {
	config, o.Command.Config = o.Command.Config, nil
	return o, config
}

// publish returns the handler of a [publishOrder] whose map was attached.
func (e *Engine) publish(config []byte) Handler {
	return Handle(e, true, func(ctx context.Context, bucket string, o order[enginecmd.Publish]) (answer any, err error) {
		o.Command.Config = config
		err = e.Do(ctx, bucket, false, func(ctx context.Context, at enginecmd.Engine) (err error) {
			answer, err = o.Command.Do(ctx, at)
			return err
		})
		return answer, err
	})
}

// Question has the arguments of all requests that are not commands. Each kind uses some of them.
type Question struct {
	LimitMS int64 `json:"limit_ms,omitempty"`
	// Connection is the ID of a connection or reader from an earlier answer.
	Connection uint64   `json:"connection,omitempty"`
	Buckets    []string `json:"buckets,omitempty"`
	// Name is the address of an engine.
	Name string `json:"name,omitempty"`
	// The remaining fields are for reading documents.
	VB     uint16 `json:"vb,omitempty"`
	Seqno  uint64 `json:"seqno,omitempty"`
	Values bool   `json:"values,omitempty"`
	Page   uint64 `json:"page,omitempty"`
}

// Limit is how long the engine may take.
func (q Question) Limit() time.Duration { return time.Duration(q.LimitMS) * time.Millisecond }

// maxWatched is the maximum number of connections that only serve to notice when they break.
const maxWatched = 1024

// watched is a connection that only serves to notice when it breaks.
type watched struct {
	engineconn.KV
	lost <-chan struct{}
}

// connect opens a new connection, and returns its ID for [Engine.disconnected].
func (e *Engine) connect(ctx context.Context, bucket string, _ Question) (any, error) {
	is, lost, err := e.connections.Connect(ctx, bucket)
	if err != nil {
		return nil, err
	}
	return e.watched.Put(watched{is, lost})
}

// disconnected returns true when a connection has broken, and false if the manager should ask again.
func (e *Engine) disconnected(ctx context.Context, _ string, q Question) (any, error) {
	w, done, found := e.watched.Use(q.Connection)
	if !found {
		return true, nil
	}
	defer done()
	select {
	case <-w.lost:
		return true, nil
	case <-ctx.Done():
		return false, nil
	}
}
