package nodeagent

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/stack"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

const (
	// maxBody is the maximum size of one request. maxBodies is the maximum total size of all
	// requests being read. The states of 65,536 vbuckets take about 10 MB.
	maxBody   = 32 << 20
	maxBodies = 2 * maxBody
	// bodyTimeout is how long a request may take to arrive.
	bodyTimeout = 30 * time.Second
	// maxID limits the combined length of the request ID, manager ID and cluster ID in a request,
	// because the agent keeps these IDs in memory.
	maxID = 256
)

// ServeHTTP answers a request of package wire.
func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name, ok := strings.CutPrefix(r.URL.Path, "/v1/")
	switch {
	case !ok:
		http.NotFound(w, r)
		return
	case r.Method != http.MethodPost:
		w.Header().Set("Allow", http.MethodPost)
		http.Error(w, "requests must use POST", http.StatusMethodNotAllowed)
		return
	}
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	defer context.AfterFunc(s.ctx, func() { cancel(errClosed) })() //nolint:contextcheck // the request ends with either context
	if name == wire.ExchangeRequest {
		s.exchange(ctx, w, r)
		return
	}
	request, status, err := s.read(ctx, w, r)
	if err != nil {
		http.Error(w, err.Error(), status)
		return
	}
	answer := s.answer(ctx, name, request, r.RemoteAddr)
	if answer == nil {
		http.Error(w, context.Cause(ctx).Error(), http.StatusServiceUnavailable)
		return
	}
	s.events.flush() // the manager holds the answer back until it has the events before it
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(answer) // if it fails, the manager asks again
}

// read reads and decodes a request. If that fails, it returns an error and the HTTP status to
// respond with.
func (s *server) read(ctx context.Context, w http.ResponseWriter, r *http.Request) (*wire.Request, int, error) {
	size := r.ContentLength
	switch {
	case size < 0:
		return nil, http.StatusLengthRequired, errors.New("the request has no Content-Length")
	case size > maxBody:
		return nil, http.StatusRequestEntityTooLarge, fmt.Errorf("the request is larger than %d bytes", maxBody)
	}
	ctx, cancel := context.WithTimeout(ctx, bodyTimeout)
	defer cancel()
	if err := s.bodies.Acquire(ctx, size); err != nil {
		return nil, http.StatusServiceUnavailable, errors.New("too many large requests at the same time")
	}
	defer s.bodies.Release(size)
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Now().Add(bodyTimeout)) // if that is not supported, the connection's own timeouts apply
	text := make([]byte, size)
	if _, err := io.ReadFull(r.Body, text); err != nil {
		return nil, http.StatusBadRequest, fmt.Errorf("the request is not complete: %w", err)
	}
	_ = control.SetReadDeadline(time.Time{})
	text, attachment, _ := bytes.Cut(text, []byte{wire.AttachmentMark})
	order, err := decode(text, wire.Order{})
	order.Attachment = attachment
	return &order.Request, http.StatusBadRequest, err
}

// decode parses a request from JSON. The second argument supplies defaults for the fields that the
// JSON omits. That is how the requests nested in a [wire.ExchangeRequest] inherit its sender and
// session.
func decode(text []byte, sender wire.Order) (order wire.Order, err error) {
	order = sender
	if err = json.Unmarshal(text, &order); err == nil && len(order.ID)+len(order.Manager)+len(order.Cluster) > maxID {
		err = errors.New("the combined length of the request ID, manager ID and cluster ID exceeds the limit")
	}
	return order, err
}

// work is a request that is ready to be executed. It says how to start the request, and whether it
// changes anything.
type work struct {
	changes bool
	// endsWithSession means that a change is cancelled when the manager's session ends. It is false
	// for commands to bucket workers, which deal with the loss of the manager on their own.
	endsWithSession bool
	// begin starts the work without blocking. The function that it returns waits for the result.
	begin func() func(ctx context.Context) (any, error)
}

// find looks up how to execute a request: either as a command to a bucket's worker, or with one of
// the server's handlers.
func (s *server) find(name string, r *wire.Request) (work, error) {
	command, ok, err := wire.DecodeCommand(name, r.Args)
	if err != nil {
		return work{}, fmt.Errorf("%s: %w", name, err)
	}
	if ok {
		return work{changes: !workercmd.SpecOf(command).Read, begin: func() func(context.Context) (any, error) {
			answered := s.Workers.Worker(r.Bucket, s.Node).SendRequest(command)
			return func(ctx context.Context) (any, error) {
				value, err := answered.Wait(ctx)
				if err != nil {
					answered.Abandon()
					return nil, err
				}
				answer, _ := value.(workercmd.Answer)
				if results, ok := answer.Value.(workercmd.Results); ok {
					return wire.EncodeResults(results, s.Errors), nil
				}
				copies, ok := answer.Value.(workercmd.Copies)
				if !ok || answer.Err != nil {
					return answer.Value, answer.Err
				}
				copies.FencedLoad = s.Fence.fencedLoad(r.Bucket, copies)
				if r.Packed {
					return s.encodings.of(r.Bucket, copies, s.buckets)
				}
				return copies, nil
			}
		}}, nil
	}
	handler, ok := s.requests[name]
	if !ok {
		return work{}, &wire.UnknownRequest{Request: name}
	}
	if r.Attachment != nil {
		if handler.With == nil {
			return work{}, fmt.Errorf("%s takes no attachment", name)
		}
		handler = handler.With(r.Attachment)
	}
	return work{changes: handler.Changes, endsWithSession: true, begin: func() func(context.Context) (any, error) {
		return func(ctx context.Context) (any, error) { return handler.Do(ctx, r.Bucket, r.Args) }
	}}, nil
}

// answer executes a request and returns the encoded answer, or nil if ctx ends first.
func (s *server) answer(ctx context.Context, name string, r *wire.Request, addr string) []byte {
	switch name {
	case wire.HelloRequest:
		return s.encode(s.hello(ctx, r, addr, s.Clock.Now()))
	case wire.BeatRequest:
		defer s.recordAgain(ctx)
		return s.encode(s.heartbeat(r, s.Clock.Now()))
	case wire.ReachRequest: // it comes from another agent, so it has no session
		return s.encode(s.requests[name].Do(ctx, "", r.Args))
	}
	w, err := s.find(name, r)
	if err != nil {
		return s.encode(nil, err)
	}
	if !w.changes {
		return s.runQuery(ctx, r, w)
	}
	one, err := s.order(name, r, w, s.Clock.Now()) //nolint:contextcheck // a change outlives the connection
	if err != nil {
		return s.encode(nil, err)
	}
	select {
	case <-one.done:
		return one.answer
	case <-ctx.Done():
		return nil
	}
}

// runQuery executes a request that changes nothing. The request is cancelled when its
// connection closes.
func (s *server) runQuery(ctx context.Context, r *wire.Request, w work) []byte {
	s.mu.Lock()
	err := s.leadership.admit(r, false, time.Time{})
	s.mu.Unlock()
	if err != nil {
		return s.encode(nil, err)
	}
	value, err := s.runRecovering(ctx, w.begin())
	if ctx.Err() != nil {
		return nil
	}
	answer := s.result(value, err)
	shorten(&answer, r)
	return s.text(answer)
}

// needsNoRecord lists the changes that the agent makes even if it can't record the leader on its
// disk. The addresses are part of opening a session. The others keep clients from a node that is
// failed over, or undo that, and such a node's disk is often the reason for the failover.
var needsNoRecord = []string{
	wire.DirectoryRequest, wire.StartRequest, wire.EndRequest, wire.DemoteRequest, wire.ArmRequest, wire.LiftRequest,
	enginecmd.NameOf(enginecmd.Shut{}), enginecmd.NameOf(enginecmd.Drain{}), enginecmd.NameOf(enginecmd.Demote{}),
	enginecmd.NameOf(enginecmd.Revive{}), enginecmd.NameOf(enginecmd.Admit{}),
}

// order starts to execute a request that changes something, and returns the record that will hold
// its reply. If the manager has sent the same request before, order returns the existing record
// instead.
func (s *server) order(name string, r *wire.Request, w work, arrived time.Time) (*order, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.Clock.Now()
	s.expire(now)
	id := orderID{r.Manager, r.ID}
	if known := s.orders.find(id); known != nil {
		return known, nil
	}
	if s.closed {
		return nil, errClosed
	}
	if err := s.leadership.admit(r, true, now); err != nil {
		return nil, err
	}
	if refusal := s.unrecorded.Load(); refusal != nil && !slices.Contains(needsNoRecord, name) {
		return nil, refusal
	}
	if limit := time.Duration(r.BeginMS) * time.Millisecond; limit > 0 && now.Sub(arrived) > limit {
		return nil, &wire.TooLate{Request: name}
	}
	one, err := s.orders.begin(id)
	if err != nil {
		return nil, err
	}
	// Start the request while still holding s.mu, so that the session can't end between the checks
	// above and the start. A bucket worker thus always receives a command before it is told that
	// the command's session has ended.
	outcome, led := w.begin(), s.sessionCtx
	s.running.Start(func() error {
		stack.Grow()
		ctx := s.ctx //nolint:contextcheck // a change outlives the connection
		if w.endsWithSession {
			ctx = led
		}
		value, err := s.runRecovering(ctx, outcome)
		s.end(one, r, value, err, errors.Is(err, dcp.ErrSuspended) || (err != nil && ctx.Err() != nil))
		return nil
	}, func(crash error) { task.Report(s.Log, crash) })
	return one, nil
}

// end saves the reply to a finished request, in case the manager sends the request again. If the
// request was cut short because its session ended, the reply is an error that says so, and isn't
// saved.
func (s *server) end(one *order, r *wire.Request, value any, err error, dropped bool) {
	if dropped {
		s.mu.Lock()
		if err = s.leadership.admit(r, true, s.Clock.Now()); err == nil {
			err = &wire.NoSession{Session: r.Session} // the manager is back with a new session
		}
		s.mu.Unlock()
	}
	answer := s.encode(value, err)
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.Clock.Now()
	s.orders.end(one, answer, !dropped, now)
	s.schedule(now)
}

// runRecovering calls f and recovers from panics, so that a bug in one request does not end the
// process and all replications.
func (s *server) runRecovering(ctx context.Context, f func(context.Context) (any, error)) (value any, err error) {
	defer func() {
		if p := recover(); p != nil {
			crash := task.Recovered(p)
			s.Log.Error("request_panicked", "panic", crash.Value, "stack", crash.Stack())
			err = fmt.Errorf("the agent has failed: %v", crash.Value)
		}
	}()
	return f(ctx)
}

// encode returns the JSON of the [wire.Answer] for a request's result.
func (s *server) encode(value any, err error) []byte { return s.text(s.result(value, err)) }

func (s *server) result(value any, err error) wire.Answer {
	answer := wire.Answer{Error: s.Errors.Encode(err), Event: s.events.number(), Carried: s.Workers.Carried()}
	if ready, ok := value.(encodedAnswer); ok && err == nil {
		answer.Value, answer.Digest = ready.value, ready.digest
	} else if err == nil && value != nil {
		if answer.Value, err = json.Marshal(value); err != nil {
			answer.Error = s.Errors.Encode(err)
		}
	}
	return answer
}

func (s *server) text(answer wire.Answer) []byte {
	text, err := json.Marshal(answer)
	if err != nil { // an error has fields that can't be encoded
		s.Log.Error("answer_unreadable", "err", err)
		text = fmt.Appendf(nil, `{"error":{"text":"the answer cannot be written as JSON"},"event":%d}`, answer.Event)
	}
	return text
}

const (
	// keepaliveInterval is the time without events after which a keepalive is sent, to notice when
	// the reader is gone.
	keepaliveInterval = 10 * time.Second
	// writeTimeout is the timeout for writing to a manager's event stream.
	writeTimeout = 30 * time.Second
)

// stream writes the agent's events to a long-running HTTP response. It begins after the event
// number in the request, and goes on with new events as they occur. Any replies that are queued in
// the given outbox are written to the same response. The stream ends when another manager becomes
// the leader, or if the manager reads too slowly.
func (s *server) stream(ctx context.Context, w http.ResponseWriter, r *wire.Request, answers *outbox) {
	var from wire.Events
	malformed := unmarshal(r.Args, &from)
	w.Header().Set("Content-Type", "application/x-ndjson")
	control := http.NewResponseController(w)
	keepalive := time.NewTimer(keepaliveInterval)
	defer keepalive.Stop()
	for silent := true; ctx.Err() == nil; {
		s.mu.Lock()
		refused := s.leadership.admit(r, false, time.Time{})
		s.mu.Unlock()
		answered := answers.take()
		lines, more, gap := s.events.after(from.After)
		if err := cmp.Or(malformed, refused, gap); err != nil {
			_, _ = w.Write(append(s.encode(nil, err), '\n'))
			return
		}
		from.After += uint64(len(lines))
		if len(lines)+len(answered) > 0 || silent {
			_ = control.SetWriteDeadline(time.Now().Add(writeTimeout)) // if that is not supported, the connection's own timeouts apply
			if _, err := w.Write(append(bytes.Join(append(lines, answered...), nil), '\n')); err != nil || control.Flush() != nil {
				return
			}
			_ = control.SetWriteDeadline(time.Time{})
			keepalive.Reset(keepaliveInterval)
		}
		silent = false
		if len(lines) == eventsAtOnce { // there may be more
			continue
		}
		select {
		case <-more:
		case <-answers.due:
		case <-keepalive.C:
			silent = true
		case <-ctx.Done():
		}
	}
}
