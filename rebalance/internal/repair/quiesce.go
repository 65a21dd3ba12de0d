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

// A node that is failed over may still be alive. Cutting it off at once would lose its last plain
// writes. Durable writes would survive, because the new active commits them again. But the old
// active's own commits would be at seqnos that no other node has, and would look like lost writes
// forever. So the node first stops taking writes, and its replicas get a moment to catch up. It
// still serves deletes and touches, which may then be lost, like the writes of a node that is cut
// off.

// findSlow finds the nodes that are too slow to be quiesced. A slow node might block clients
// without confirming the block, and would then stop serving vbuckets that are held for an
// unresponsive survivor. Call findSlow before stopping the nodes' workers, because the nodes miss
// every poll after that.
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
			err = nil // comparing the copies will show whether everything has arrived
		}
		return block, err
	})
	maps.DeleteFunc(blocked, func(_ string, block *workercmd.Block) bool { return block == nil })
	f.blocked = blocked
	f.silent = append(f.silent, lists.Keep(serving, func(node string) bool { return errors.Is(failed[node], context.DeadlineExceeded) })...)
}

// admit readmits clients on the quiesced nodes, so that these nodes can serve the vbuckets that got
// no new active, and redirect clients for the rest. It publishes the new map first, because a node
// gets no more maps once it is removed from the bucket's servers.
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

// countUnreplicated counts the changes to a node's active vbuckets that no replica has yet, plus
// one for each vbucket with an undecided durable write. Replicas that do not stream from the node
// get nothing more, and are not waited for. Nor is the node's disk, unless persists is set.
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

// hasUndecidedWrites reports whether active may still commit a durable write. A write that requires
// persistence does not count as prepared until it is on disk. Ephemeral buckets persist nothing.
func hasUndecidedWrites(active kv.VBucketInfo, persists bool) bool {
	durable := active.HighPreparedSeqno > 0
	return active.HighPreparedSeqno > active.HighCompletedSeqno ||
		(durable && persists && active.PersistedSeqno > 0 && active.PersistedSeqno < active.HighSeqno)
}

// stallTimeout is how long to wait for replicas that make no progress. It is shorter than the
// timeout for quiescing.
const stallTimeout = time.Second

// catchUp tracks the progress of replicas: the lowest count of missing changes so far, and when it
// was reached.
type catchUp struct {
	least uint64
	since time.Time
}

// isDone reports whether there is nothing more to wait for.
func (c *catchUp) isDone(now time.Time, lacking uint64) bool {
	if c.since.IsZero() || lacking < c.least {
		c.least, c.since = lacking, now
	}
	return lacking == 0 || now.Sub(c.since) >= stallTimeout
}
