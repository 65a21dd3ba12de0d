package remote

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

const (
	// linger is how long a request to the agent is held back, so that it can share a write with
	// other requests. Waking up the agent and its engine costs more than executing a request, so
	// batching pays off. When several moves get their replies together, this delay is enough for
	// all their next requests to end up in one batch.
	linger = time.Millisecond
	// maxQueued is how many requests can be queued for the next write to the agent. Further callers
	// wait.
	maxQueued = 256
)

// exchange multiplexes many small requests, called orders, over one long-running
// [wire.ExchangeRequest]. It serves as the body of that HTTP request, to which it writes the orders
// in batches. It also passes each reply to the caller that is waiting for it.
type exchange struct {
	// The channel ended is closed when the exchange is over, and no more replies will arrive. The
	// function end terminates the exchange, and so closes that channel.
	ended <-chan struct{}
	end   context.CancelFunc
	// queued holds the encoded requests that are waiting to be sent to the agent. batch holds those
	// that are being sent.
	queued chan []byte
	batch  bytes.Buffer
	// answers maps the ID of each unanswered order to a chan []byte for its answer.
	answers sync.Map
}

// newExchange returns an [exchange] that lasts until ctx ends. The argument is the encoded
// [wire.ExchangeRequest] that opens the stream, and is sent ahead of everything else.
func newExchange(ctx context.Context, request []byte) *exchange {
	ctx, cancel := context.WithCancel(ctx)
	e := &exchange{ended: ctx.Done(), end: cancel, queued: make(chan []byte, maxQueued)}
	e.addLine(request)
	return e
}

func (e *exchange) addLine(line []byte) {
	e.batch.Write(line)
	e.batch.WriteByte('\n')
}

// Read implements [io.Reader] for the HTTP client, which sends the result of each call to the
// agent. It blocks until an order is queued, and then waits briefly for more, so that they are sent
// together.
func (e *exchange) Read(p []byte) (int, error) {
	if e.batch.Len() == 0 {
		select {
		case first := <-e.queued:
			e.addLine(first)
		case <-e.ended:
			return 0, io.ErrClosedPipe
		}
		timing.SleepOrWake(context.Background(), linger, e.ended)
		for range len(e.queued) {
			e.addLine(<-e.queued)
		}
	}
	return e.batch.Read(p)
}

// Close unblocks Read, and fails all requests that are still waiting for an answer.
func (e *exchange) Close() error {
	e.end()
	return nil
}

// ask sends a request to the agent and waits for the answer.
func (e *exchange) ask(ctx context.Context, r outgoing) (answer wire.Answer, err error) {
	line, err := json.Marshal(r)
	if err != nil {
		return answer, err
	}
	answered := make(chan []byte, 1)
	e.answers.Store(r.ID, answered)
	defer e.answers.Delete(r.ID)
	for queue := e.queued; ; {
		select {
		case queue <- line:
			queue = nil
		case text := <-answered:
			err = json.Unmarshal(text, &answer)
			return answer, err
		case <-e.ended:
			return answer, io.ErrUnexpectedEOF
		case <-ctx.Done():
			return answer, ctx.Err()
		}
	}
}

// routeAnswer takes a line from the agent's response stream. If the line is the answer to an order,
// it passes the answer to the caller that waits for it, if any, and returns true. It returns false
// if the line is an event.
func (e *exchange) routeAnswer(line []byte) bool {
	id, answer, _ := bytes.Cut(line, []byte(" "))
	answered, ok := e.answers.LoadAndDelete(string(id))
	if ok {
		answered.(chan []byte) <- bytes.Clone(answer)
	}
	return ok || line[0] != '{'
}
