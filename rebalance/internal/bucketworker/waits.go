package bucketworker

import (
	"context"
	"fmt"
	"sync/atomic"

	"golang.org/x/sync/singleflight"

	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

// persistenceConnections is the number of connections for persistence waits.
const persistenceConnections = 4

// persistenceWaits queues the waits for a node to persist writes. Such a wait blocks its connection
// for up to 30 s, and the node speeds up persistence only for the first vbucket. So each connection
// has one wait at a time.
type persistenceWaits struct {
	all  []engineconn.KV
	free chan engineconn.KV
	same singleflight.Group
	// resets counts the calls of reset, to distinguish the waits before a reset from
	// those after it.
	resets atomic.Int64
}

func newPersistenceWaits(connections []engineconn.KV) *persistenceWaits {
	w := &persistenceWaits{all: connections, free: make(chan engineconn.KV, len(connections))}
	for _, c := range connections {
		w.free <- c
	}
	return w
}

// wait returns when the node has persisted the vbucket up to seqno, or has given up waiting. A
// caller that has lost the answer asks again, so identical waits are sent to the node once and
// share its answer. ctx is the worker's context.
func (w *persistenceWaits) wait(ctx context.Context, vb uint16, seqno uint64) error {
	_, err, _ := w.same.Do(fmt.Sprint(w.resets.Load(), vb, seqno), func() (any, error) { return nil, w.ask(ctx, vb, seqno) })
	return err
}

func (w *persistenceWaits) ask(ctx context.Context, vb uint16, seqno uint64) error {
	var c engineconn.KV
	select {
	case c = <-w.free:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() { w.free <- c }()
	err := c.SeqnoPersistence(ctx, vb, seqno)
	if err != nil && ctx.Err() != nil {
		c.Reset() // the node is still waiting, and would block the next request
	}
	return err
}

// reset ends all waits.
func (w *persistenceWaits) reset() {
	w.resets.Add(1)
	for _, c := range w.all {
		c.Reset()
	}
}
