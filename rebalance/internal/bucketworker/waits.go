package bucketworker

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

const (
	// persistenceConnections is the number of connections for persistence waits.
	persistenceConnections = 4
	// queuePollInterval is the normal interval at which [persistenceWaits.poll] reads the persisted
	// seqnos.
	//
	// An engine writes to disk at its lowest priority, so on a busy machine frequent polls would
	// delay the very writes that are awaited. Therefore, after a slow poll, the next interval is
	// queuePollFactor times as long as that poll took, up to maxQueuePollInterval.
	queuePollInterval, maxQueuePollInterval = 250 * time.Millisecond, 2 * time.Second
	queuePollFactor                         = 15
)

// persistenceWaits queues the waits for a node to persist writes. Such a wait blocks its connection
// for up to 30 s, and the engine only speeds up persistence for the first vbucket that a connection
// waits for. So each connection has one wait at a time.
//
// The disk may well persist the vbuckets in another order than that of the queue. So the waits that
// have no connection yet share a poll of the persisted seqnos, and each wait ends as soon as the
// poll shows that its seqno is persisted.
type persistenceWaits struct {
	all  []engineconn.KV
	free chan engineconn.KV
	same singleflight.Group
	// resets counts the calls of [persistenceWaits.reset]. Identical waits normally share one
	// request to the node. This count keeps a new wait from sharing a request that a reset has
	// cancelled.
	resets atomic.Int64

	mu     sync.Mutex
	queued map[*queuedWait]bool
	// pollWanted wakes [persistenceWaits.poll].
	pollWanted chan struct{}
}

// queuedWait is a wait that has no connection yet.
type queuedWait struct {
	vb    uint16
	seqno uint64
	ended chan error
}

// end ends the wait. Only the first result counts.
func (q *queuedWait) end(err error) {
	select {
	case q.ended <- err:
	default:
	}
}

func newPersistenceWaits(connections []engineconn.KV) *persistenceWaits {
	w := &persistenceWaits{
		all: connections, free: make(chan engineconn.KV, len(connections)),
		queued: map[*queuedWait]bool{}, pollWanted: make(chan struct{}, 1),
	}
	for _, c := range connections {
		w.free <- c
	}
	return w
}

// wait returns when the node has persisted the vbucket up to seqno, or has given up waiting. A
// caller that has lost the answer asks again, so the same wait may be requested twice. Identical
// waits are sent to the node only once, and share its answer. ctx is the worker's context.
func (w *persistenceWaits) wait(ctx context.Context, vb uint16, seqno uint64) error {
	_, err, _ := w.same.Do(fmt.Sprint(w.resets.Load(), vb, seqno), func() (any, error) { return nil, w.ask(ctx, vb, seqno) })
	return err
}

func (w *persistenceWaits) ask(ctx context.Context, vb uint16, seqno uint64) error {
	q := &queuedWait{vb, seqno, make(chan error, 1)}
	w.enqueue(q)
	defer w.dequeue(q)
	var c engineconn.KV
	select {
	case c = <-w.free:
		w.dequeue(q)
	case err := <-q.ended:
		return err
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

func (w *persistenceWaits) enqueue(q *queuedWait) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.queued[q] = true
	select {
	case w.pollWanted <- struct{}{}:
	default:
	}
}

func (w *persistenceWaits) dequeue(q *queuedWait) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.queued, q)
}

func (w *persistenceWaits) queue() []*queuedWait {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Collect(maps.Keys(w.queued))
}

// poll ends the queued waits whose seqnos are on disk, until ctx ends. read returns the persisted
// seqnos by vbucket.
func (w *persistenceWaits) poll(ctx context.Context, read func(context.Context) map[uint16]uint64) {
	for {
		select {
		case <-w.pollWanted:
		case <-ctx.Done():
			return
		}
		for interval := queuePollInterval; timing.Sleep(ctx, interval); {
			// List the waiting callers before reading the seqnos. A caller that arrives later may
			// be waiting for a newly created copy, and mustn't be released by the persisted seqno
			// of the old copy.
			queue := w.queue()
			if len(queue) == 0 {
				break
			}
			began := time.Now()
			persisted := read(ctx)
			interval = min(max(queuePollFactor*time.Since(began), queuePollInterval), maxQueuePollInterval)
			for _, q := range queue {
				if seqno, exists := persisted[q.vb]; exists && seqno >= q.seqno {
					q.end(nil)
				}
			}
		}
	}
}

// readPersisted returns the persisted seqnos of the node's copies, or nil if they can't be read.
func (w *worker) readPersisted(ctx context.Context) map[uint16]uint64 {
	ctx, cancel := context.WithTimeout(ctx, w.Limits.Query)
	defer cancel()
	persisted := map[uint16]uint64{}
	err := w.nodes.main.Stats(ctx, "vbucket-seqno", func(key, value string) {
		if vb, name, ok := stat.CutVBucket(key); ok && name == "last_persisted_seqno" {
			if seqno, err := strconv.ParseUint(value, 10, 64); err == nil {
				persisted[vb] = seqno
			}
		}
	})
	if err != nil {
		// Just log the error, because this poll is only a shortcut. Every [queuedWait] also sends
		// its own request once a connection is free, and reports any error then.
		w.log.Debug("persisted_seqnos_not_read", "err", err)
		return nil
	}
	return persisted
}

// reset ends all waits.
func (w *persistenceWaits) reset() {
	w.resets.Add(1)
	for _, q := range w.queue() {
		q.end(dcp.ErrSuperseded)
	}
	for _, c := range w.all {
		c.Reset()
	}
}
