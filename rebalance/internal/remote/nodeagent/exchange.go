package nodeagent

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/stack"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

const (
	// maxOrder is the maximum size of an order in an exchange, where other orders have to wait
	// behind it.
	maxOrder = 64 << 10
	// ordersAtOnce is the maximum number of unanswered orders in an exchange. At that limit, the
	// agent reads no further orders until one is answered. So the orders of an exchange take at
	// most maxBodies bytes, which is the same limit as for the requests outside exchanges.
	ordersAtOnce = maxBodies / maxOrder
	// linger is how long an answer waits to be batched with other answers.
	linger = 5 * time.Millisecond
)

// takeover is the name of the order for a vbucket takeover. Its answer is never delayed for
// batching, because clients can't use the vbucket until the manager has published its new active.
var takeover = workercmd.SpecOf(workercmd.Takeover{}).Name

// exchange answers a [wire.ExchangeRequest].
func (s *server) exchange(ctx context.Context, w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	lines := bufio.NewScanner(r.Body)
	lines.Buffer(nil, maxOrder)
	lines.Scan()
	first, err := decode(lines.Bytes(), wire.Order{})
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	sender, answers := first, newOutbox()
	sender.Args = nil
	orders, ctx := task.WithContext(ctx)
	orders.SetLimit(ordersAtOnce)
	orders.Go(func() error {
		defer cancel()
		for lines.Scan() {
			order, err := decode(lines.Bytes(), sender)
			if err != nil {
				return err
			}
			answers.expect()
			orders.Go(func() error {
				stack.Grow()
				answer := s.answer(ctx, order.Name, &order.Request, r.RemoteAddr)
				answers.add(ctx, fmt.Appendf(nil, "%s %s\n", order.ID, answer), order.Name == takeover)
				return nil
			})
		}
		return lines.Err()
	})
	s.stream(ctx, w, &first.Request, answers)
	cancel()
	_ = r.Body.Close()
	_ = orders.Wait() // the manager repeats orders without an answer
}

// outbox collects the answers to the orders of an exchange, so that several of them are sent in one
// write. That also batches the traffic in the other direction: if the manager's moves get their
// answers together, they send their next orders together.
//
// The zero value is an outbox that always stays empty.
type outbox struct {
	answers chan []byte
	// due is signalled when the answers should be sent.
	due chan struct{}

	mu sync.Mutex
	// open counts the orders without an answer.
	open int
	// timer signals due after linger. It is nil if no answer is waiting.
	timer *time.Timer
}

func newOutbox() *outbox {
	return &outbox{answers: make(chan []byte, ordersAtOnce), due: make(chan struct{}, 1)}
}

// expect registers a pending answer, which add queues later.
func (o *outbox) expect() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.open++
}

// add queues the answer to an order. The queued answers are sent at once if this one is urgent, or
// if no other order is waiting for its answer. Otherwise they wait for further answers, for at most
// [linger].
func (o *outbox) add(ctx context.Context, answer []byte, urgent bool) {
	select {
	case o.answers <- answer:
	case <-ctx.Done():
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.open--
	if o.open == 0 || urgent {
		o.signal()
	} else if o.timer == nil {
		o.timer = time.AfterFunc(linger, o.signal)
	}
}

func (o *outbox) signal() {
	select {
	case o.due <- struct{}{}:
	default:
	}
}

// take removes and returns all answers.
func (o *outbox) take() (answers [][]byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.timer != nil {
		o.timer.Stop()
		o.timer = nil
	}
	for range len(o.answers) {
		answers = append(answers, <-o.answers)
	}
	return answers
}
