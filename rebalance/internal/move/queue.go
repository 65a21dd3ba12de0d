package move

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file keeps a move from timing out while it is merely queued behind other vbuckets.
//
// A move's copy may receive nothing for a long time although nothing is wrong. An engine runs at
// most 64 backfills per connection and queues the rest, and a disk persists one vbucket after
// another. After a node has been added back, hundreds of replicas may be ahead of the move. So as
// long as those replicas advance, the move counts as making progress too.
//
// Only changes that already existed when the move's step first stalled are counted. Otherwise the
// replication of new client writes would look like progress, and would hide a hang for ever.

// queue is the replication backlog that may be ahead of a move on one consumer. It consists of the
// changes, in all vbuckets, that the move's producer had but the consumer hadn't persisted when the
// move's step first stalled.
type queue struct {
	// ends maps each vbucket to the last seqno in the backlog.
	ends  map[uint16]uint64
	watch stall.Watch[uint64]
}

func newQueue(producer, consumer map[uint16]workercmd.Copy) *queue {
	q := &queue{ends: map[uint16]uint64{}}
	for vb, vbCopy := range consumer {
		if active := producer[vb]; active.State == mcbp.VBucketActive && vbCopy.Persisted < active.HighSeqno {
			q.ends[vb] = active.HighSeqno
		}
	}
	return q
}

// hasAdvanced takes the current state of the consumer's copies, and reports whether the consumer
// has received or persisted any more of its backlog since the last call.
func (q *queue) hasAdvanced(consumer map[uint16]workercmd.Copy) bool {
	var done uint64
	for vb, end := range q.ends {
		done += min(consumer[vb].HighSeqno, end) + min(consumer[vb].Persisted, end)
	}
	return q.watch.Advanced(done)
}

// WantsCopies helps to tell a hung move from one that is merely queued behind the replication of
// other vbuckets. It returns the nodes whose seqnos are needed for that. The caller reads the state
// of all the bucket's copies on each of these nodes, and passes it to [Machine.CopiesRead].
func (m *Machine) WantsCopies() []string {
	switch step := m.step(); {
	case m.over, m.waits.queued, step != cluster.StepBackfill && step != cluster.StepPersist && step != cluster.StepBarrier:
		return nil
	case m.waits.produced == nil:
		return []string{m.plan.From}
	}
	return m.waits.nodes()
}

// CopiesRead handles the state of all copies on a node. It doesn't modify the copies map.
func (m *Machine) CopiesRead(node string, copies map[uint16]workercmd.Copy) []Effect {
	w := &m.waits
	switch {
	case !slices.Contains(m.WantsCopies(), node):
		return nil
	case w.produced == nil:
		w.produced, w.queues = copies, map[string]*queue{}
		return nil
	case w.queues[node] == nil:
		w.queues[node] = newQueue(w.produced, copies)
	}
	if w.queues[node].hasAdvanced(copies) {
		return []Effect{m.watchdog()}
	}
	return nil
}
