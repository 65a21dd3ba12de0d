package repair

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A node that is failed over may still be alive. Cutting it off at once would have two bad effects:
//
//   - Its last plain writes would be lost.
//   - Its copies would for ever seem to have writes that were lost. Its durable writes do survive,
//     because the new active commits them again. But the old active has committed them too, at
//     seqnos that no other node has received.
//
// So the failover first quiesces the node: it makes the node refuse writes, and gives its replicas
// a moment to catch up. The node still serves deletes and touches meanwhile. These may be lost,
// like the writes of a node that is cut off.

// findSlow sets f.slow to the failed-over nodes on which the failover shouldn't try to block
// writes, because they haven't answered the last poll in time.
//
// Such a node might block writes, but answer too late. The failover wouldn't know of the block, and
// would never lift it. That does harm if some vbuckets can't be failed over, because they would
// stay on a node that refuses writes. And that happens when a surviving server doesn't answer. So
// findSlow only lists any nodes if a surviving server has missed the last poll too.
//
// findSlow must be called before the failed-over nodes' workers are stopped, because those nodes
// miss every poll after that.
func (f *failover) findSlow() {
	if slices.ContainsFunc(lists.Exclude(f.doc.Servers, f.nodes...), f.known.MissedPoll) {
		f.slow = lists.Keep(f.nodes, f.known.MissedPoll)
	}
}

// quiesce blocks writes on the nodes being failed over, and waits for their replicas to catch up.
// It skips dead and hung nodes.
func (f *failover) quiesce(ctx context.Context) {
	f.silent = lists.Union(f.unreachable, lists.Keep(f.nodes, func(node string) bool { return !f.Workers.Heard(node) }))
	serving := lists.Keep(lists.Exclude(f.nodes, lists.Union(f.silent, f.slow)...), func(node string) bool {
		return slices.ContainsFunc(f.doc.Map, func(chain vbmap.Chain) bool { return chain.Active() == node })
	})
	blocked, failed := engineconn.Each(serving, func(node string) (*workercmd.Block, error) {
		var progress catchUp
		block, err := f.Workers.Quiesce(ctx, f.bucket, node, func(ctx context.Context, actives map[uint16]kv.VBucketInfo) bool {
			others := f.queryWithin(ctx, stallTimeout, f.ready)
			return progress.isDone(time.Now(), countUnreplicated(f.doc.Map, node, !f.Workers.WritesFail(node), actives, others))
		})
		if block != nil {
			// Writes are blocked, so it doesn't matter if the wait has failed. The comparison of
			// the copies will show whether everything has arrived.
			err = nil
		}
		return block, err
	})
	maps.DeleteFunc(blocked, func(_ string, block *workercmd.Block) bool { return block == nil })
	f.blocked = blocked
	f.silent = append(f.silent, lists.Keep(serving, func(node string) bool { return errors.Is(failed[node], context.DeadlineExceeded) })...)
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

// countUnreplicated measures how much a node has left to replicate, after writes to it have been
// blocked. It counts the changes in the node's actives that no replica has yet. It adds one for
// each vbucket with a durable write that the active has neither committed nor aborted.
//
// The argument actives has the node's own copies, and the argument others has the answers of the
// other servers. Replicas that don't stream from the node are ignored, because they will get
// nothing more.
//
// The argument persists says whether the node can write to its disk. If it can't, durable writes
// that wait for that disk aren't counted.
func countUnreplicated(
	chains vbmap.Map, node string, persists bool, actives map[uint16]kv.VBucketInfo, others map[string]workercmd.Copies,
) (count uint64) {
	for i, chain := range chains {
		vb := uint16(i)
		info := actives[vb]
		if chain.Active() != node || info.State != mcbp.VBucketActive {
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
		if hasUndecidedWrites(info, persists) {
			count++
		}
	}
	return count
}

// hasUndecidedWrites reports whether an active may have a durable write that it has neither
// committed nor aborted. The argument persists says whether the active's node can write to its
// disk.
//
// Normally such a write shows as a prepared seqno above the completed seqno. But a write that has
// to be persisted doesn't raise the prepared seqno until it is on disk. So if the vbucket has ever
// had a durable write, and the disk works, any unpersisted change counts too. An ephemeral bucket
// is exempt from that rule, and is recognised by its persisted seqno, which is always 0.
func hasUndecidedWrites(active kv.VBucketInfo, persists bool) bool {
	durable := active.HighPreparedSeqno > 0
	return active.HighPreparedSeqno > active.HighCompletedSeqno ||
		(durable && persists && active.PersistedSeqno > 0 && active.PersistedSeqno < active.HighSeqno)
}

// stallTimeout is how long a failover waits for the replicas of a quiesced node while they make no
// progress. It is shorter than the timeout of [Workers].Quiesce.
const stallTimeout = time.Second

// catchUp tracks whether the replicas of a quiesced node make progress. The field least is the
// lowest count of missing changes so far, and since is when that count was reached.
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
