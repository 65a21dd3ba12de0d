package repair

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A node that is failed over may still be alive. Cutting it off at once would lose its last
// non-durable writes. Any change that wasn't replicated would also make its copies look diverged
// for ever.
//
// So the failover first quiesces the node, in two steps. It makes the node refuse writes, and waits
// for the replicas to catch up and for the durable writes to complete. The node still serves reads,
// deletes and touches meanwhile. So the failover then drains the actives, which stops those too,
// and waits for the replicas again. A vbucket whose replicas lack a change even then isn't failed
// over.

// findSlow sets f.slow to the nodes on which the failover shouldn't try to block writes. A slow
// node might apply the block but reply too late, and the failover would never lift it.
//
// Call findSlow before the failed-over nodes' workers are stopped, because those nodes miss every
// poll after that.
func (f *failover) findSlow() {
	// Leaving writes blocked on a failed-over node only does harm if the node keeps some vbuckets.
	// That happens when a survivor is unresponsive too, so that its replicas can't be promoted.
	if slices.ContainsFunc(lists.Exclude(f.doc.Servers, f.nodes...), f.known.MissedPoll) {
		f.slow = lists.Keep(f.nodes, f.known.MissedPoll)
	}
}

// quiesce blocks writes on the nodes being failed over, and waits for their replicas to catch up.
// It skips dead and hung nodes.
func (f *failover) quiesce(ctx context.Context) {
	f.quiesced = f.now().UTC()
	f.silent = lists.Union(f.unreachable, lists.Keep(f.nodes, func(node string) bool { return !f.Workers.Heard(node) }))
	serving := lists.Keep(lists.Exclude(f.nodes, lists.Union(f.silent, f.slow)...), func(node string) bool {
		return slices.ContainsFunc(f.doc.Map, func(chain vbmap.Chain) bool { return chain.Active() == node })
	})
	blocked, failed := engineconn.Each(serving, func(node string) (*workercmd.Block, error) { return f.quiesceNode(ctx, node) })
	maps.DeleteFunc(blocked, func(_ string, block *workercmd.Block) bool { return block == nil })
	f.blocked = blocked
	f.silent = append(f.silent, lists.Keep(serving, func(node string) bool { return errors.Is(failed[node], context.DeadlineExceeded) })...)
}

// quiesceNode quiesces one node. The result is nil unless the node now refuses writes.
func (f *failover) quiesceNode(ctx context.Context, node string) (*workercmd.Block, error) {
	var progress catchUp
	var own map[uint16]kv.VBucketInfo
	var others map[string]workercmd.Copies
	haveCaughtUp := func(ctx context.Context, copies map[uint16]kv.VBucketInfo) bool {
		own, others = copies, f.queryWithin(ctx, stallTimeout, f.ready)
		return progress.isDone(time.Now(), countUnreplicated(f.doc.Map, node, !f.Workers.WritesFail(node), own, others))
	}
	block, err := f.Workers.Quiesce(ctx, f.bucket, node, haveCaughtUp)
	if block == nil {
		return nil, err
	}
	if block.Drained = f.drainable(node, own, others); err == nil && len(block.Drained) > 0 {
		progress = catchUp{}
		err = f.Workers.Drain(ctx, f.bucket, node, *block, haveCaughtUp)
	}
	if err != nil { // the failover compares the copies later anyway
		f.log("failover").Warn("node_not_drained", "node", node, "err", err)
	}
	for vb, info := range own {
		if int(vb) < len(f.doc.Map) && f.doc.Map[vb].Active() == node && block.Copies[vb].State == mcbp.VBucketActive {
			f.lastSeqnos.Store(vb, info.VisibleSeqno)
		}
	}
	return block, nil
}

// drainable returns the vbuckets whose actives on a node are worth draining. A replica must be
// following the active, and the failover must be likely to go through, because a drained active
// serves no reads.
func (f *failover) drainable(node string, own map[uint16]kv.VBucketInfo, others map[string]workercmd.Copies) (vbs []uint16) {
	for i, chain := range f.doc.Map {
		vb := uint16(i)
		if chain.Active() != node || own[vb].State != mcbp.VBucketActive || len(f.unfenced[vb]) > 0 {
			continue
		}
		isFed := func(replica string) bool { return others[replica].Streams[vb] == node }
		// A node that isn't ready might be completing a takeover, so the active couldn't be
		// revived.
		mayMove := f.doc.Target != nil && len(lists.Exclude(f.doc.Target[vb].Members(), lists.Union(f.ready, f.nodes)...)) > 0
		if slices.ContainsFunc(chain.Replicas(), isFed) && !mayMove {
			vbs = append(vbs, vb)
		}
	}
	return vbs
}

// lastMoments is how far a replica that counts as in sync may be behind its active.
const lastMoments = 5 * time.Second

// knownToLack returns the loss if no surviving copy of a vbucket has the last change that clients
// have seen on its quiesced active, and otherwise nil.
func (f *failover) knownToLack(p *poll, vb uint16) *cluster.PossibleLoss {
	last, isKnown := f.lastSeqnos.Load(vb)
	for _, answer := range p.answers {
		isKnown = isKnown && answer.Copies[vb].HighSeqno < last.(uint64)
	}
	if !isKnown {
		return nil
	}
	return &cluster.PossibleLoss{Since: f.quiesced.Add(-lastMoments)}
}

// admit lifts the block on writes that [failover.quiesce] has put on the failed-over nodes. These
// nodes can then serve the vbuckets that couldn't be failed over, and redirect clients to the new
// actives of the others.
//
// To redirect clients, they need the new map. So admit publishes that map first. It can't be left
// to the end of the failover, because a node gets no more maps once it has been removed from the
// bucket's servers.
func (f *failover) admit(ctx context.Context) {
	if len(f.blocked) == 0 {
		return
	}
	publishing, cancel := context.WithTimeout(ctx, stallTimeout)
	f.Maps.Publish(publishing, f.bucket)
	cancel()
	_, failed := engineconn.Each(slices.Sorted(maps.Keys(f.blocked)), func(node string) (struct{}, error) {
		return struct{}{}, f.Workers.Admit(ctx, f.bucket, node, *f.blocked[node])
	})
	if len(failed) > 0 {
		f.log("failover").Info("clients_not_admitted_again", "err", failed)
	}
}

// countUnreplicated measures how much a node still has to replicate after its writes were blocked.
// It is given the node's own copies, and the copies that the other servers have reported. For each
// of the node's actives, drained or not, that still streams to a replica, it adds up:
//   - The changes that no replica has received yet. Replicas without a stream from the node are
//     ignored, because they will get nothing more.
//   - One, if a durable write is neither committed nor aborted. If persists is false, the node
//     can't write to its disk, and writes that wait for that disk don't count.
func countUnreplicated(
	chains vbmap.Map, node string, persists bool, actives map[uint16]kv.VBucketInfo, others map[string]workercmd.Copies,
) (count uint64) {
	for i, chain := range chains {
		vb := uint16(i)
		info := actives[vb]
		if chain.Active() != node || (info.State != mcbp.VBucketActive && info.State != mcbp.VBucketDead) {
			continue
		}
		fed, arrived := false, uint64(0)
		for _, replica := range chain.Replicas() {
			if others[replica].Streams[vb] == node {
				fed, arrived = true, max(arrived, others[replica].Copies[vb].HighSeqno)
			}
		}
		if !fed {
			continue
		}
		count += info.HighSeqno - min(info.HighSeqno, arrived)
		if info.State == mcbp.VBucketActive && hasUndecidedWrites(info, persists) {
			count++
		}
	}
	return count
}

// hasUndecidedWrites reports whether an active may have a durable write that it has neither
// committed nor aborted. Normally such a write shows as a prepared seqno above the completed seqno.
//
// But a write that must be persisted only raises the prepared seqno once it is on disk. So any
// unpersisted change might be such a write, and counts too, except in these cases:
//   - The vbucket has never had a durable write.
//   - The node can't write to its disk (persists is false).
//   - The bucket is ephemeral, which shows as a persisted seqno of 0.
func hasUndecidedWrites(active kv.VBucketInfo, persists bool) bool {
	durable := active.HighPreparedSeqno > 0
	return active.HighPreparedSeqno > active.HighCompletedSeqno ||
		(durable && persists && active.PersistedSeqno > 0 && active.PersistedSeqno < active.HighSeqno)
}

// stallTimeout is how long [failover.quiesce] keeps waiting for replicas that have stopped catching
// up.
const stallTimeout = time.Second

// catchUp detects when replicas stop catching up with a node whose writes have been blocked. It
// remembers the lowest number of unreplicated changes seen so far, and when that number was first
// seen.
type catchUp struct {
	least uint64
	since time.Time
}

// isDone takes the current count of missing changes, and reports whether the wait is over: either
// nothing is missing, or the count hasn't fallen for [stallTimeout].
func (c *catchUp) isDone(now time.Time, lacking uint64) bool {
	if c.since.IsZero() || lacking < c.least {
		c.least, c.since = lacking, now
	}
	return lacking == 0 || now.Sub(c.since) >= stallTimeout
}
