package store

import (
	"context"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/rebalance/internal/record"
)

// epochQueue lets concurrent calls of [Buckets.NextEpoch] share one write to the epoch counter.
// Such calls are common, because a failover needs an epoch for every bucket at once. If each caller
// did its own compare-and-set on the counter, all but one would conflict and have to try again.
type epochQueue struct {
	// writing is a semaphore with one slot. The caller that holds it allocates the epochs for all
	// waiting callers.
	writing chan struct{}

	mu      sync.Mutex
	waiting []chan uint64
}

// NextEpoch allocates a new epoch, larger than every epoch that this store has allocated before.
// The first is 1.
func (b *Buckets) NextEpoch(ctx context.Context) (uint64, error) {
	q, allocated := &b.epochs, make(chan uint64, 1)
	q.join(allocated)
	defer q.leave(allocated)
	select {
	case epoch := <-allocated:
		return epoch, nil
	case <-ctx.Done():
		return 0, ctx.Err()
	case q.writing <- struct{}{}:
	}
	defer func() { <-q.writing }()
	if len(allocated) > 0 { // the previous writer has allocated our epoch
		return <-allocated, nil
	}
	batch := q.callers()
	last, err := b.add(ctx, record.Epoch, uint64(len(batch)))
	if err != nil {
		return 0, err // the other callers make their own attempts
	}
	for i, caller := range batch {
		q.leave(caller)
		caller <- last - uint64(len(batch)-1-i)
	}
	return <-allocated, nil
}

func (q *epochQueue) join(caller chan uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, caller)
}

func (q *epochQueue) leave(caller chan uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = slices.DeleteFunc(q.waiting, func(other chan uint64) bool { return other == caller })
}

func (q *epochQueue) callers() []chan uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.Clone(q.waiting)
}
