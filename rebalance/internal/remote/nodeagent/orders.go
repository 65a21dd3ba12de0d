package nodeagent

import (
	"time"

	"github.com/shearpin/shearpin/dcp"
)

// orders remembers the recent requests that change something, along with their replies, so that
// none is executed twice. A manager whose connection breaks can't know whether its requests have
// arrived, so it sends them again. Executing them again would do harm: a second takeover of a
// vbucket would fail, for example.
type orders struct {
	byID map[orderID]*order
	// running is the number of orders without an answer.
	running int
	// answered holds the requests that have been answered, oldest first. size is the memory that
	// they take.
	answered []*order
	size     int
}

// orderID identifies a request. IDs are unique per manager.
type orderID struct{ manager, id string }

type order struct {
	id orderID
	// done is closed when there is an answer.
	done   chan struct{}
	answer []byte
	at     time.Time
}

const (
	// answerLifetime is how long an answer is kept in case the manager resends its request.
	// Managers keep resending for 30 s.
	answerLifetime = time.Minute
	// maxOrders is the maximum number of requests in progress. maxAnswers is the maximum total
	// size, in bytes, of the answers that are kept for resent requests.
	maxOrders  = 1 << 14
	maxAnswers = 16 << 20
	// orderOverhead is roughly the memory that an order takes besides its answer.
	orderOverhead = 256
)

func newOrders() orders { return orders{byID: map[orderID]*order{}} }

// find returns the record of the request with the given ID, or nil. Requests without an ID are not
// recorded.
func (o *orders) find(id orderID) *order { return o.byID[id] }

// begin adds a new order.
func (o *orders) begin(id orderID) (*order, error) {
	if o.running >= maxOrders {
		return nil, &dcp.OverloadedError{What: "requests", Limit: maxOrders}
	}
	one := &order{id: id, done: make(chan struct{})}
	o.running++
	if id.id != "" {
		o.byID[id] = one
	}
	return one, nil
}

// end stores the reply to a request, and wakes up those who wait for it. If the request wasn't
// carried out, it is forgotten, so that it is executed if the manager sends it again.
func (o *orders) end(one *order, answer []byte, carriedOut bool, now time.Time) {
	one.answer, one.at = answer, now
	close(one.done)
	o.running--
	if !carriedOut || one.id.id == "" {
		delete(o.byID, one.id)
		return
	}
	o.answered = append(o.answered, one)
	o.size += len(answer) + orderOverhead
	o.forget(now)
}

// forget drops expired answers, and the oldest ones if they take too much memory.
func (o *orders) forget(now time.Time) {
	for len(o.answered) > 0 && (o.size > maxAnswers || now.Sub(o.answered[0].at) >= answerLifetime) {
		oldest := o.answered[0]
		o.answered[0] = nil
		o.answered = o.answered[1:]
		o.size -= len(oldest.answer) + orderOverhead
		delete(o.byID, oldest.id)
	}
	if len(o.answered) == 0 {
		o.answered = nil
	}
}
