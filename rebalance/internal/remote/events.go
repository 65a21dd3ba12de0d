package remote

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/supervisor"
)

// eventStream delivers an agent's events in order, and holds back each answer until the events that
// preceded it have been delivered: a rebalance must see a crash before it sees the errors caused by
// that crash.
type eventStream struct {
	peer *peer

	mu sync.Mutex
	// instance is the agent process that the events come from. last is the number of the last
	// delivered event.
	instance string
	last     uint64
	waiting  []heldAnswer
	// The keys of es.up are the replications that are connected, according to the events so far.
	// Each value is the Incarnation from the replication's latest event. It is used if the manager
	// has to generate a [dcp.ReplicationCrashed] event itself.
	up map[dcp.Replication]uint64
}

// heldAnswer stands for an agent's answer that the [eventStream] is holding back until all earlier
// events have been delivered. The channel ready is closed once the event with the given number has
// been delivered.
type heldAnswer struct {
	number uint64
	ready  chan struct{}
}

// begin sets the point from which a new session reads the agent's events. If the agent process is
// the same as in the last session, reading resumes after the last delivered event. With a new
// process, it starts at the first event after the session was opened.
func (es *eventStream) begin(w *wire.Welcome) {
	es.mu.Lock()
	defer es.mu.Unlock()
	if es.instance == w.Instance {
		return
	}
	es.instance = w.Instance
	es.last = w.Event
	es.up = map[dcp.Replication]uint64{}
	for _, held := range es.waiting {
		close(held.ready)
	}
	es.waiting = nil
}

// awaitEvent waits until the event with this number has been delivered, or the agent has restarted.
func (es *eventStream) awaitEvent(ctx context.Context, instance string, number uint64) error {
	es.mu.Lock()
	if instance != es.instance || number <= es.last {
		es.mu.Unlock()
		return nil
	}
	held := heldAnswer{number, make(chan struct{})}
	es.waiting = append(es.waiting, held)
	es.mu.Unlock()

	var err error
	select {
	case <-held.ready:
		return nil
	case <-ctx.Done():
		err = interruptionError(ctx, es.peer.node, nil)
	case <-time.After(retryTimeout):
		err = &UnreachableError{es.peer.node, &LostEventsError{es.peer.node}}
	}
	es.mu.Lock()
	defer es.mu.Unlock()
	es.waiting = slices.DeleteFunc(es.waiting, func(h heldAnswer) bool { return h.ready == held.ready })
	return err
}

// markDelivered records that all events up to the given number have been delivered. It releases the
// replies that were held back until then.
func (es *eventStream) markDelivered(number uint64) {
	es.mu.Lock()
	defer es.mu.Unlock()
	es.last = number
	es.waiting = slices.DeleteFunc(es.waiting, func(h heldAnswer) bool {
		if h.number <= number {
			close(h.ready)
		}
		return h.number <= number
	})
}

func (es *eventStream) position() uint64 {
	es.mu.Lock()
	defer es.mu.Unlock()
	return es.last
}

// follow delivers the events of a session.
func (es *eventStream) follow(ctx context.Context, s *session) {
	for pause := minBackoff; ctx.Err() == nil; pause = min(2*pause, maxBackoff) {
		before := es.position()
		err := es.read(ctx, s)
		var gap *wire.Gap
		switch {
		case ctx.Err() != nil:
			return
		case errors.As(err, &gap):
			es.reportCrashes(&LostEventsError{es.peer.node})
			es.markDelivered(max(gap.First, 1) - 1)
			if es.position() != before {
				continue
			}
		case sessionEnded(err), isPermanentRefusal(err):
			s.end()
			return
		}
		es.peer.checkNow()
		if es.position() != before {
			pause = minBackoff
		}
		timing.Sleep(ctx, pause)
	}
}

// eventLine is an event, or the error that ends the stream.
type eventLine struct {
	wire.Event
	Error *errdata.Data `json:"error"`
}

// maxLine limits the size of an event, and so the memory that an agent can make us use.
const maxLine = 1 << 20

// read reads events until their stream ends.
func (es *eventStream) read(ctx context.Context, s *session) error {
	first, err := json.Marshal(outgoing{Request: es.peer.withSender(s, wire.Request{}), Args: wire.Events{After: es.position()}})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	orders := newExchange(ctx, first)
	body, err := es.peer.open(ctx, es.peer.control, wire.ExchangeRequest, orders)
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }()
	s.orders.Store(orders)
	defer s.orders.Store(nil)
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, maxLine)
	lines.Split(wholeLines)
	unreadable := func() error { return &wire.Gap{First: es.position() + 2} }
	for lines.Scan() {
		if len(bytes.TrimSpace(lines.Bytes())) == 0 || orders.routeAnswer(lines.Bytes()) {
			continue // a keepalive or an answer
		}
		var next eventLine
		if json.Unmarshal(lines.Bytes(), &next) != nil {
			return unreadable()
		}
		if next.Error != nil {
			return es.peer.Errors.Decode(next.Error)
		}
		switch last := es.position(); {
		case next.Number <= last:
			continue // it was delivered before the connection broke
		case next.Number > last+1:
			es.reportCrashes(&LostEventsError{es.peer.node})
		}
		es.deliver(next.Decode(es.peer.Errors))
		es.markDelivered(next.Number)
	}
	switch err := lines.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		return unreadable()
	case err != nil:
		return err
	}
	return io.EOF
}

// wholeLines is [bufio.ScanLines], but drops an incomplete last line.
func wholeLines(data []byte, _ bool) (advance int, line []byte, err error) {
	if i := bytes.IndexByte(data, '\n'); i >= 0 {
		return i + 1, data[:i], nil
	}
	return 0, nil, nil
}

// deliver publishes an event.
func (es *eventStream) deliver(event any) {
	switch e := event.(type) {
	case dcp.Event:
		es.publish(es.track(e), e)
	case supervisor.Event:
		es.peer.SupervisorEvents.Publish(e)
	case wire.StateSet:
		es.peer.StateSet(e.Bucket, e.Node, e.CopyState)
	case wire.StopAsked:
		es.peer.StopAsked(es.peer.node)
	}
}

// publish forwards an event of a replication. instance is the agent process that sent the event, or
// "" if the manager has inferred the event itself.
func (es *eventStream) publish(instance string, e dcp.Event) {
	if es.peer.Announce != nil {
		es.peer.Announce(instance, e)
	}
	es.peer.Events.Publish(e)
}

// track updates the set of connected replications from an event. It returns the ID of the agent
// process that the events come from.
func (es *eventStream) track(event dcp.Event) (instance string) {
	es.mu.Lock()
	defer es.mu.Unlock()
	switch e := event.(type) {
	case dcp.ConsumerStarted:
		es.up[e.Link] = e.Incarnation
	case dcp.ReplicationUp:
		es.up[e.Link] = e.Incarnation
	case dcp.ReplicationCrashed:
		delete(es.up, e.Link)
	case dcp.ReplicationGaveUp:
		delete(es.up, e.Link)
	}
	return es.instance
}

// reportCrashes publishes a crash event for every replication into the node. It is called when the
// agent has restarted, or when some of its events were lost. In the second case the replications
// may still be running, but a rebalance that missed a real crash would hang. It is better that the
// rebalance fails needlessly.
func (es *eventStream) reportCrashes(reason error) {
	reason = es.peer.publicError(reason)
	es.mu.Lock()
	up := es.up
	es.up = map[dcp.Replication]uint64{}
	es.mu.Unlock()
	known := map[string]bool{}
	for link := range up {
		known[link.Bucket] = true
	}
	// The manager has seen no events from replications that started before it first connected to
	// the agent, but their crashes must be reported too. So if no replication is known for a
	// bucket, assume that there is one from every node that has sent data to this node.
	for _, bucket := range es.peer.wantedBuckets() {
		if !known[bucket] {
			es.peer.heardFrom(func(producer string, _ time.Time) {
				up[dcp.Replication{Bucket: bucket, Producer: producer, Consumer: es.peer.node}] = 0
			})
		}
	}
	for link, incarnation := range up {
		es.publish("", dcp.ReplicationCrashed{Link: link, Incarnation: incarnation, Reason: reason, At: time.Now()})
	}
}
