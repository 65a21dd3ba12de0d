package move

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A copy may make no progress for a long time although nothing is wrong. An engine runs at most 64
// backfills for a connection and queues the rest, and a disk persists one vbucket after another.
// After an add-back, hundreds of replicas may be queued ahead of a move. So the progress of those
// queued replicas counts as progress of the move. It only counts up to the seqnos that the producer
// had when the move began to wait. Otherwise the replication of new client writes would look like
// progress, and would hide a hang for ever.

// queue is the data that one consumer had yet to persist from the move's producer, in all vbuckets,
// when the move began to wait.
type queue struct {
	// ends has the seqno that the producer had at that time, by vbucket.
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

// hasAdvanced reports whether the consumer has received or persisted more of the queue.
func (q *queue) hasAdvanced(consumer map[uint16]workercmd.Copy) bool {
	var done uint64
	for vb, end := range q.ends {
		done += min(consumer[vb].HighSeqno, end) + min(consumer[vb].Persisted, end)
	}
	return q.watch.Advanced(done)
}

// WantsCopies returns the nodes whose copies would show whether the step is queued behind other
// vbuckets. The caller reads those copies, and passes them to [Machine.CopiesRead].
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
