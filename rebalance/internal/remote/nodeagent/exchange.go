package nodeagent

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/stack"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

const (
	// maxOrder is the maximum size of one request nested in a [wire.ExchangeRequest]. It is small,
	// because the other requests on that stream have to wait behind it.
	maxOrder = 64 << 10
	// ordersAtOnce is how many requests in an exchange may be unanswered at a time. At that limit,
	// the agent stops reading until it has answered one. The value limits their memory to maxBodies
	// bytes, the same as for ordinary HTTP requests.
	ordersAtOnce = maxBodies / maxOrder
	// linger is how long an answer waits to be batched with other answers.
	linger = 5 * time.Millisecond
)

// urgent has the names of the requests whose replies don't wait for other replies. After a
// takeover, clients can't use the vbucket until the manager has published the new active. A batch
// has already waited for its own results.
var urgent = []string{workercmd.SpecOf(workercmd.Takeover{}).Name, workercmd.SpecOf(workercmd.Batch{}).Name}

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
				answers.add(ctx, fmt.Appendf(nil, "%s %s\n", order.ID, answer), slices.Contains(urgent, order.Name))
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

// outbox batches the agent's replies on the stream of a [wire.ExchangeRequest], so that several go
// out in one write.
//
// The zero value is for streams that carry no replies.
type outbox struct {
	answers chan []byte
	// due is signalled when the answers should be sent.
	due chan struct{}

	mu sync.Mutex
	// open counts the requests that have not been answered yet.
	open int
	// timer signals the channel due once the first queued reply has waited for [linger]. It is nil
	// if no reply is queued.
	timer *time.Timer
}

func newOutbox() *outbox {
	return &outbox{answers: make(chan []byte, ordersAtOnce), due: make(chan struct{}, 1)}
}

// expect records that a request has started, whose reply will later be passed to [outbox.add].
func (o *outbox) expect() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.open++
}

// add queues the answer to a request. The queue is sent at once if this answer is urgent, or if all
// requests have now been answered. Otherwise it waits for further answers, for at most [linger].
func (o *outbox) add(ctx context.Context, answer []byte, isUrgent bool) {
	select {
	case o.answers <- answer:
	case <-ctx.Done():
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.open--
	if o.open == 0 || isUrgent {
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
