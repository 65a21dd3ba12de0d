package repair

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A node that is failed over may still be alive. If it were cut off at once, the last writes that it acknowledged would be lost.
// Durable writes would not, because the others have them prepared and commit them. But the node has committed them too, at a
// point in its history that no other node has, and that looks like a lost write forever. So it stops taking writes first, and the
// others get a moment to catch up.

// findSlow finds the nodes that must not be quiesced. A slow node might shut clients out without confirming it, and would then no longer serve the
// vbuckets that have to wait for a silent survivor. Call it before the workers of the nodes are stopped: from then on they miss every poll.
func (f *failover) findSlow() {
	if slices.ContainsFunc(lists.Exclude(f.doc.Servers, f.nodes...), f.known.MissedPoll) {
		f.slow = lists.Keep(f.nodes, f.known.MissedPoll)
	}
}

// quiesce never holds up the failover of a dead or hung node.
func (f *failover) quiesce(ctx context.Context) {
	f.silent = lists.Union(f.beyond, lists.Keep(f.nodes, func(node string) bool { return !f.Workers.Heard(node) }))
	serving := lists.Keep(lists.Exclude(f.nodes, lists.Union(f.silent, f.slow)...), func(node string) bool {
		return slices.ContainsFunc(f.doc.Map, func(chain vbmap.Chain) bool { return chain.Active() == node })
	})
	stopped, failed := engineconn.Each(serving, func(node string) (bool, error) {
		var last arrivals
		stopped, err := f.Workers.Quiesce(ctx, f.bucket, node, func(ctx context.Context, actives map[uint16]kv.VBucketInfo) bool {
			others := f.queryWithin(ctx, stalled, f.ready)
			return last.over(time.Now(), lacking(f.doc.Map, node, actives, others))
		})
		if stopped {
			err = nil // comparing the copies will show whether everything has arrived
		}
		return stopped, err
	})
	f.stopped = lists.Keep(serving, func(node string) bool { return stopped[node] })
	f.silent = append(f.silent, lists.Keep(serving, func(node string) bool { return errors.Is(failed[node], context.DeadlineExceeded) })...)
}

// admit lets clients in again on the nodes that were told to take no writes. Some still have to serve vbuckets for which no other
// active could be chosen. The others tell clients where the vbuckets are now. They need the new map for that, and must get it
// while they are still servers of the bucket: it is the last one they get.
func (f *failover) admit(ctx context.Context) {
	if len(f.stopped) == 0 {
		return
	}
	told, cancel := context.WithTimeout(ctx, stalled)
	f.Maps.Publish(told, f.bucket)
	cancel()
	_, failed := engineconn.Each(f.stopped, func(node string) (struct{}, error) {
		return struct{}{}, f.Workers.Admit(ctx, f.bucket, node)
	})
	if len(failed) > 0 {
		f.log("failover").Info("clients_not_admitted_again", "err", failed)
	}
}

// lacking counts the changes to a node's active vbuckets that no replica has yet, plus one for each vbucket with an undecided
// durable write. Replicas that do not stream from the node get nothing more, and are not waited for.
func lacking(chains vbmap.Map, node string, actives map[uint16]kv.VBucketInfo, others map[string]workercmd.Copies) (count uint64) {
	for i, chain := range chains {
		vb := uint16(i)
		is := actives[vb]
		if chain.Active() != node || is.State != mcbp.VBucketActive {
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
		count += is.HighSeqno - min(is.HighSeqno, arrived)
		if undecided(is) {
			count++
		}
	}
	return count
}

// undecided reports whether an active may still commit a durable write. A write that has to be on disk does not count as prepared
// until it is there. Ephemeral buckets have nothing on disk.
func undecided(active kv.VBucketInfo) bool {
	durable := active.HighPreparedSeqno > 0
	return active.HighPreparedSeqno > active.HighCompletedSeqno ||
		durable && active.PersistedSeqno > 0 && active.PersistedSeqno < active.HighSeqno
}

// stalled is how long to wait for missing changes if none arrive. It is less than the total time for quiescing.
const stalled = time.Second

// arrivals tracks how much is still lacking.
type arrivals struct {
	least uint64
	since time.Time
}

// over reports whether there is nothing more to wait for.
func (a *arrivals) over(now time.Time, lacking uint64) bool {
	if a.since.IsZero() || lacking < a.least {
		a.least, a.since = lacking, now
	}
	return lacking == 0 || now.Sub(a.since) >= stalled
}
