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

// A handover moves the actives off a node that is about to stop, by swapping each with one of its
// replicas. Normally a swap waits until all earlier writes are on disk. To save time, the swaps of
// a handover usually only wait for the writes from before the handover began.
//
// Once those writes are on disk, such swaps no longer wait at all, so they wouldn't notice a disk
// that hangs. This file therefore polls the nodes that have the replicas, and allows the shorter
// wait only while they keep persisting writes.

// flushInterval is how often a handover checks the nodes' disks. A disk counts as working if it has
// persisted something within this time.
const flushInterval = time.Second

// flushes is the result of polling the nodes that a [Handover] waits for, to check that their disks
// work. Its field flushing lists the nodes that have persisted something since the previous poll.
type flushes struct {
	work     *bucketWork
	copies   nodeCopies
	flushing []string
}

// flushesDue is the timer message for a handover's next check that the nodes' disks are working. It
// carries the result of the previous check, for comparison.
type flushesDue struct{ last flushes }

// nodeCopies maps each node to the state of its vbucket copies of one bucket.
type nodeCopies = map[string]workercmd.Copies

// readEarlier returns, for each bucket, the seqnos of all copies at the start of a [Handover]. They
// let the moves wait less for the disks: see [move.Mover.ShareWait]. For other kinds of rebalance,
// readEarlier returns nil.
//
// Errors are ignored. If a node's seqnos are missing, its moves are still safe, but wait longer.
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

// readTargets queries the nodes that the bucket's moves wait for. It returns the state of their
// copies, which shows whether their disks are persisting writes. A node that doesn't answer within
// [flushInterval] is left out of the result.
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

// awaitFlushes checks the disks of the nodes that the bucket's moves wait for. If a node has
// unpersisted writes, it waits up to [flushInterval] to see the node persist some of them.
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

// handleFlushes tells the mover which nodes were found to be persisting writes (see
// [move.Mover.ShareWait]), and schedules the next check of their disks.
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
