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

// In a handover, the active copy of a vbucket swaps roles with a replica. Before such a swap,
// earlier writes have to be persisted. A handover moves its buckets one after the other, and to
// save time they all share one wait for the disks: a swap only waits for the writes that were made
// before the whole handover began.
//
// By the time a later bucket moves, those writes have long been persisted. Its swaps then don't
// wait at all, so they wouldn't notice a disk that has hung in the meantime. A bucket may therefore
// only use the shared wait while the nodes that get its active copies are seen to persist writes.
// This file polls those nodes to check that.

// flushInterval is how recently a disk must have persisted something to count as working.
const flushInterval = time.Second

// flushes is the result of one poll that checks the disks during a handover. The field copies has
// the bucket's copies on the nodes that are getting its active copies. The field flushing lists
// those of the nodes that have written something to disk since the previous poll.
type flushes struct {
	work     *bucketWork
	copies   nodeCopies
	flushing []string
}

// flushesDue means that it is time to poll the nodes again, to check that their disks still persist
// writes. It carries the result of the previous poll.
type flushesDue struct{ last flushes }

// nodeCopies maps each node to the state of its vbucket copies of one bucket.
type nodeCopies = map[string]workercmd.Copies

// readEarlier reads the seqnos of all copies at the start of a handover, by bucket. It returns nil
// for other kinds of rebalance. When an active later swaps roles with its replica, it only has to
// wait until these seqnos are persisted, so all buckets share one wait for the disks.
//
// It ignores errors. Without a node's answer, a swap is still safe, and only waits longer.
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

// readTargets reads the state of the copies on the nodes that the bucket's moves go to. It leaves
// out nodes that don't answer within [flushInterval], so their disks don't count as working.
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
