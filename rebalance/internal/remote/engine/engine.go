// Package engine implements both ends of the requests that a manager sends to a KV engine through
// the node's agent. Only the agent needs the engine's password. The agent never lets an older map
// replace a newer one.
package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Caller sends a request to a node's agent and waits for the answer. Errors keep their types.
type Caller func(ctx context.Context, node, request, bucket string, args, answer any) error

// Handler handles one kind of request at the agent.
type Handler struct {
	// If Changes is true, only the leading manager may send the request. A closed connection
	// doesn't cancel such a request, because the manager will resend it to learn the outcome. Its
	// context ends when the manager's session ends or another manager takes over.
	//
	// Any other request is cancelled when its connection closes.
	Changes bool
	// Do executes the request, and returns the answer, which is sent as JSON. An error is encoded
	// in such a way that the manager gets an error of the same type.
	Do func(ctx context.Context, bucket string, args json.RawMessage) (any, error)
	// With returns the handler for a request with an attachment. It is nil if the
	// request takes none.
	With func(attachment []byte) Handler
}

// Options configure an [Engine]. All but LocalTLS, Meter, Stops and ReportedStopping are required.
type Options struct {
	// Node is the name of the agent's node.
	Node string
	// Endpoint returns the current settings for connecting to the agent's own engine.
	Endpoint func() kv.Endpoint
	// LocalTLS is as in cluster.AgentConfig.
	LocalTLS string
	// At returns the settings with which the agent connects to an engine at the given address.
	At func(addr string) kv.Endpoint
	// Certificate means that the engine may authenticate the agent by its client certificate.
	Certificate bool
	// Dial opens the connections for requests.
	Dial engineconn.Dial
	// AddProblems adds the agent's own problems to a report about the host. It may be nil.
	AddProblems func(context.Context, *health.Report)
	// Fenced returns [enginecmd.Engine].Fenced for a bucket. It may be nil.
	Fenced func(bucket string) map[uint16]workercmd.Stopped
	// IdleSince lets health checks skip idle buckets. It may be nil.
	IdleSince health.IdleSince
	// Frozen is how long the engine may send nothing during a request before it counts as frozen.
	Frozen time.Duration
	Log    *slog.Logger
	Meter  *hoststat.Meter
	Stops  *handover.Relay
	// ReportedStopping gets a signal each time the agent tells a manager, in the answer to a health
	// check, that the engine is shutting down. The signal is dropped if the channel isn't ready for
	// it.
	ReportedStopping chan<- struct{}
}

// Engine handles all managers' requests to the agent's engine.
type Engine struct {
	Options
	connections *enginecmd.Pool
	watched     enginecmd.HandleTable[watchedConn]
	readers     enginecmd.HandleTable[*reader]
	producers   *Producers
	checker     healthChecker
	// publishing is the lock that is held to compare the engine's map with a new one
	// and replace it.
	publishing enginecmd.KeyedLock

	life     context.Context // the parent of all requests
	end      context.CancelFunc
	mu       sync.Mutex
	handling sync.WaitGroup
}

// New returns an engine without connections.
func New(o Options) *Engine {
	e := &Engine{
		Options:     o,
		connections: enginecmd.NewPool(func(bucket string) (engineconn.KV, error) { return o.Dial(o.Node, bucket) }, true),
		watched:     enginecmd.HandleTable[watchedConn]{Limit: maxWatched, Discard: func(w watchedConn) { _ = w.Close() }},
		readers:     enginecmd.HandleTable[*reader]{Limit: maxReaders, Discard: func(r *reader) { r.end() }},
		producers:   NewProducers(),
	}
	e.life, e.end = context.WithCancel(context.Background())
	e.checker = healthChecker{life: e.life, timeout: 2 * o.Frozen, connect: e.openHealth, log: o.Log}
	return e
}

// Close ends all requests and closes the connections.
func (e *Engine) Close() error {
	e.mu.Lock()
	e.end()
	e.mu.Unlock()
	e.handling.Wait()
	e.connections.Close()
	e.watched.Close()
	e.readers.Close()
	e.producers.Close()
	e.checker.close()
	return nil
}

// begin registers a request, and returns a context for it. That context is derived from ctx, and is
// cancelled when the Engine is closed. The caller must call done when the request ends.
func (e *Engine) begin(ctx context.Context) (within context.Context, done func(), err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.life.Err() != nil {
		return nil, nil, kv.ErrClosed
	}
	e.handling.Add(1)
	within, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(e.life, cancel)
	return within, func() {
		stop()
		cancel()
		e.handling.Done()
	}, nil
}

// maxTimeout is the maximum duration of a request other than a compaction, even if the manager has
// set no timeout.
const maxTimeout = time.Hour

// Do runs the given function with a pooled connection to the engine, and returns its result.
func (e *Engine) Do(
	ctx context.Context, bucket string, exclusive bool, do func(ctx context.Context, at enginecmd.Engine) (any, error),
) (answer any, err error) {
	err = e.connections.Do(ctx, bucket, exclusive, func(ctx context.Context, at enginecmd.Engine) (err error) {
		// Commands that publish the same bucket's map take the same lock, so that concurrent
		// requests can't replace a newer map with an older one.
		at.Publishing, at.Meter = &e.publishing, e.Meter
		if e.Fenced != nil {
			at.Fenced = e.Fenced(bucket)
		}
		answer, err = do(ctx, at)
		return err
	})
	return answer, err
}

// Handlers returns the handlers for all requests of this package, by name.
func (e *Engine) Handlers() map[string]Handler {
	all := map[string]Handler{
		"connect":      Handle(e, false, e.connect),
		"disconnected": Handle(e, false, e.awaitDisconnect),

		"health_connect": Handle(e, false, e.healthConnect),
		"health_noop":    Handle(e, false, e.healthNoop),
		"health_lost":    Handle(e, false, e.awaitHealthLost),
		"health_unready": Handle(e, false, e.healthUnready),
		"health_usage":   Handle(e, false, e.healthUsage),
		"health_machine": Handle(e, false, e.healthMachine),

		"login":      Handle(e, false, e.login),
		"may_change": Handle(e, false, e.mayChange),
		"documents":  Handle(e, false, e.documents),
		"list_at":    Handle(e, false, e.listAt),
	}
	for _, k := range enginecmd.Kinds {
		run := func(ctx context.Context, bucket string, o order[json.RawMessage]) (any, error) {
			do, err := k.Read(o.Command)
			if err != nil {
				return nil, malformed(err)
			}
			return e.Do(ctx, bucket, k.Exclusive, do)
		}
		handler := Handle(e, k.Changes, run)
		switch k.Name {
		case enginecmd.NameOf(enginecmd.Publish{}):
			handler.With = e.publish
		case enginecmd.NameOf(enginecmd.Compact{}):
			handler = e.compaction(run)
		}
		all[k.Name] = handler
	}
	return all
}

// Handle returns a handler that decodes the arguments of a request and applies its timeout.
func Handle[Q interface{ Limit() time.Duration }](
	e *Engine, changes bool, do func(ctx context.Context, bucket string, q Q) (any, error),
) Handler {
	return handleWithoutTimeout(e, changes, func(ctx context.Context, bucket string, q Q) (any, error) {
		limit := q.Limit()
		if limit <= 0 || limit > maxTimeout {
			limit = maxTimeout
		}
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		return do(ctx, bucket, q)
	})
}

func handleWithoutTimeout[Q any](e *Engine, changes bool, do func(ctx context.Context, bucket string, q Q) (any, error)) Handler {
	return Handler{Changes: changes, Do: func(ctx context.Context, bucket string, args json.RawMessage) (any, error) {
		var q Q
		if err := json.Unmarshal(args, &q); err != nil {
			return nil, malformed(err)
		}
		ctx, done, err := e.begin(ctx)
		if err != nil {
			return nil, err
		}
		defer done()
		return do(ctx, bucket, q)
	}}
}

func malformed(err error) error { return fmt.Errorf("malformed request: %w", err) }

// Errors are the codecs of the errors that only this package's requests return.
func Errors() []errdata.Codec {
	return []errdata.Codec{
		errdata.Sentinel("unknown_user", mgmt.ErrUnknownUser),
		errdata.Sentinel("no_access", mgmt.ErrNoAccess),
		errdata.Sentinel("not_persisted", vbstream.ErrNotPersisted),
		errdata.Sentinel("stream_stalled", vbstream.ErrStalled),
		errdata.Plain[*vbstream.EndedError]("reader_stream_ended"),
		errdata.Plain[*health.Trouble]("engine_trouble"),
		errdata.Plain[*enginecmd.OldMapError]("old_map"),
	}
}
