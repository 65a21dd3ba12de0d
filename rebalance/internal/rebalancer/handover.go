package rebalancer

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A handover moves its buckets one after the other, but only waits once for the disks. Before an
// active swaps roles with its replica, the swap only waits until the writes from before the whole
// handover are persisted. By the time a later bucket moves, those writes have long been persisted,
// so its swaps wouldn't notice a disk that has hung since. A bucket may therefore only rely on the
// shared wait while the nodes that get its actives keep persisting writes. This file polls those
// nodes to check that they do.

// flushInterval is how recently a disk must have persisted something to count as working.
const flushInterval = time.Second

// flushes is the result of one poll of the copies on the nodes that get a bucket's actives. The
// field flushing lists the nodes that have persisted something since the previous poll.
type flushes struct {
	work     *bucketWork
	copies   nodeCopies
	flushing []string
}

// flushesDue means that it is time for the next poll.
type flushesDue struct{ last flushes }

// nodeCopies has the copies of a bucket, by node.
type nodeCopies = map[string]workercmd.Copies

// readEarlier reads the copies of all buckets of a handover, so that their swaps can share one wait
// for the disks. It ignores errors: without an answer, a swap only waits longer.
func (p *Parts) readEarlier(ctx context.Context, order Order, buckets []string) map[string]nodeCopies {
	if order.Kind != Handover {
		return nil
	}
	earlier, _ := engineconn.Each(buckets, func(bucket string) (nodeCopies, error) {
		doc, err := p.Buckets.Get(ctx, bucket)
		if err != nil {
			return nil, err
		}
		return p.Workers.Query(ctx, bucket, doc.Servers)
	})
	return earlier
}

// readTargets reads the copies on the nodes that the bucket's moves go to. It leaves out the nodes
// that don't answer in time, so those don't count as flushing.
func (w *bucketWork) readTargets(ctx context.Context) nodeCopies {
	ctx, cancel := context.WithTimeout(ctx, flushInterval)
	defer cancel()
	var targets []string
	for _, plan := range w.plans {
		targets = lists.Union(targets, plan.Build)
	}
	copies, _ := w.Workers.Query(ctx, w.name, targets)
	return copies
}

// awaitFlushes checks the disks of the nodes that the bucket's moves go to. If such a node has
// unpersisted writes, it gets up to [flushInterval] to persist some, which shows that its disk
// works.
func (w *bucketWork) awaitFlushes(ctx context.Context) flushes {
	first, began := w.readTargets(ctx), time.Now()
	f := flushes{work: w, copies: first}
	_, stalled := move.Flushing(first, first)
	for pause := flushInterval / 32; stalled != nil && time.Since(began) < flushInterval && timing.Sleep(ctx, pause); pause *= 2 {
		f.copies = w.readTargets(ctx)
		f.flushing, stalled = move.Flushing(first, f.copies)
	}
	return f
}

// handleFlushes reports to the mover which nodes have working disks, and schedules the next poll.
func (r *rebalancer) handleFlushes(c *actors.Context, f flushes) {
	if f.work == r.current && !r.mover.Over {
		r.mover.machine.ShareWait(r.earlier[f.work.name], f.flushing)
		c.SendAfter(flushInterval, flushesDue{f})
	}
}

func (r *rebalancer) readFlushes(c *actors.Context, last flushes) {
	if last.work != r.current || !r.inMoves {
		return
	}
	c.Go(func(ctx context.Context) any {
		next := flushes{work: last.work, copies: last.work.readTargets(ctx)}
		next.flushing, _ = move.Flushing(last.copies, next.copies)
		return next
	})
}
