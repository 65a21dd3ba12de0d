package demo

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance"
)

// events is a function that iterates over the manager's event log, starting after the event with
// the given sequence number. If its follow argument is true, it then waits for new events until ctx
// ends.
type events func(ctx context.Context, since uint64, follow bool) iter.Seq2[rebalance.LoggedEvent, error]

// maxExits limits how many exits are recorded; only the earliest ones matter.
const maxExits = 64

// logReader reads the manager's event log in the background, and keeps track of the exits and
// restarts of replication connections. Call its close method before reading the results from its
// fields.
type logReader struct {
	events events
	stop   context.CancelFunc
	done   chan struct{}

	// last is the number of the last event read. missed counts the events that were dropped before
	// they could be read.
	last, missed uint64
	// restarts is how often consumer connections were restarted.
	restarts int
	// ended is the set of connections that have exited and have not restarted.
	ended map[string]bool
	// exits are oldest first.
	exits []exit
}

// readLog starts reading the manager's event log in the background. Reading continues until
// [logReader.close] is called.
func readLog(ctx context.Context, events events) *logReader {
	l := &logReader{events: events, ended: map[string]bool{}}
	l.follow(ctx)
	return l
}

func (l *logReader) follow(ctx context.Context) {
	ctx, stop := context.WithCancel(context.WithoutCancel(ctx)) // until close
	l.stop, l.done = stop, make(chan struct{})
	eventLog := l.events(ctx, l.last, true)
	go func() {
		defer close(l.done)
		l.read(eventLog)
	}()
}

// next restarts reading after the manager has been replaced. The new manager has its own event log,
// which is numbered from the beginning again.
func (l *logReader) next(ctx context.Context) {
	l.stop()
	<-l.done
	l.last = 0
	l.follow(ctx)
}

// close stops the background reading, and then processes any events that it had not read yet.
func (l *logReader) close(ctx context.Context) {
	l.stop()
	<-l.done
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	l.read(l.events(ctx, l.last, false))
}

func (l *logReader) read(eventLog iter.Seq2[rebalance.LoggedEvent, error]) {
	for event, err := range eventLog {
		if err != nil {
			return
		}
		l.event(event)
	}
}

func (l *logReader) event(e rebalance.LoggedEvent) {
	l.missed += e.Seq - l.last - 1
	l.last = e.Seq
	switch e.Type {
	case "dcpReplicatorStart":
		if l.ended[e.Connection] {
			l.restarts++
			delete(l.ended, e.Connection)
		}
	case "dcpReplicatorTerminate":
		l.ended[e.Connection] = true
		if e.Role != "" && len(l.exits) < maxExits {
			link := dcp.Replication{Bucket: e.Bucket, Producer: e.Producer, Consumer: e.Node}
			l.exits = append(l.exits, exit{link: link, role: e.Role, cause: e.Cause, at: e.At})
		}
	}
}

// exitsSince returns the abnormal exits of connections since the given time.
func (l *logReader) exitsSince(armed time.Time) []exit {
	return slices.DeleteFunc(l.exits, func(e exit) bool { return e.at.Before(armed) })
}

// exit is the abnormal end of a connection process.
type exit struct {
	link dcp.Replication
	// role is [dcp.RoleConsumer] or [dcp.RoleProducer].
	role string
	// cause is the exit reason as a chain of wrapped errors: one message per error, outermost
	// first.
	cause []string
	at    time.Time
}

func (e exit) String() string {
	return fmt.Sprintf("%s connection of %s→%s%s", e.role, e.link.Producer, e.link.Consumer, because(e.cause))
}
