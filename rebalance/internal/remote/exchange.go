package remote

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

const (
	// linger is how long an order (a request to the agent) waits to be batched with other orders
	// into one write. Batching pays off because waking the agent and its engine costs more than
	// executing an order. This time is long enough for moves whose answers arrived together to send
	// their next orders.
	linger = time.Millisecond
	// maxQueued is the maximum number of orders in one write. Further callers wait.
	maxQueued = 256
)

// exchange is the body of a [wire.ExchangeRequest]: it sends orders in batches, and passes each
// answer to its caller.
type exchange struct {
	// ended is closed when no more answers will arrive. Calling end also closes it.
	ended <-chan struct{}
	end   context.CancelFunc
	// queued holds the encoded orders that are waiting to be written. batch holds those that are
	// being written.
	queued chan []byte
	batch  bytes.Buffer
	// answers maps the ID of each unanswered order to a chan []byte for its answer.
	answers sync.Map
}

// newExchange returns an exchange whose first line is the request itself. It ends with ctx.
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

// Read is called by the HTTP client, which writes each result to the socket.
func (e *exchange) Read(p []byte) (int, error) {
	if e.batch.Len() == 0 {
		select {
		case first := <-e.queued:
			e.addLine(first)
		case <-e.ended:
			return 0, io.ErrClosedPipe
		}
		sleep(context.Background(), linger, e.ended)
		for range len(e.queued) {
			e.addLine(<-e.queued)
		}
	}
	return e.batch.Read(p)
}

// Close unblocks Read, and fails all unanswered orders.
func (e *exchange) Close() error {
	e.end()
	return nil
}

// ask sends an order and waits for the answer.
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
			return decode(bytes.NewReader(text), r.Next != nil)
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
