package repair

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// HeldErrors returns why each held vbucket was held, as one of the public error types.
func (r Result) HeldErrors(bucket string) map[uint16]error {
	errs := make(map[uint16]error, len(r.Held))
	for vb, hold := range r.Held {
		errs[vb] = holdError(bucket, vb, hold)
	}
	return errs
}

// holdError returns the public error that tells an operator why a vbucket was left unchanged.
func holdError(bucket string, vb uint16, h *Hold) error {
	switch h.Why {
	case NoAnswer:
		return &cluster.WaitingForNodes{VB: vb, Nodes: h.Nodes}
	case UnfencedTakeover:
		return &cluster.UnknownVBucket{VB: vb, Nodes: h.Nodes}
	case HistoryNeeded:
		return &cluster.HistoryNeeded{VB: vb, Nodes: h.Nodes}
	case OrphanedData:
		return &cluster.OrphanedData{VB: vb, Nodes: h.Nodes}
	case HalfBuilt:
		return &cluster.HalfBuilt{VB: vb, Nodes: h.Nodes}
	case Incomplete:
		return &cluster.IncompleteCopies{VB: vb, Nodes: h.Nodes, Since: h.Since}
	case Damaged:
		return fmt.Errorf("vb %d waits for its active: its copies on %s are damaged, and without --allow-unsafe, %w",
			vb, strings.Join(h.Nodes, ", "), cluster.ErrWrongCopy)
	case WrongClock:
		return fmt.Errorf("vb %d waits until the clock of %s is corrected: its copy would expire documents at the wrong time, and %w",
			vb, strings.Join(h.Nodes, ", "), cluster.ErrWrongCopy)
	case HadSlowClock:
		return fmt.Errorf("vb %d waits for its active: its copies on %s may expire documents early because of a slow clock, "+
			"and without --allow-unsafe, %w", vb, strings.Join(h.Nodes, ", "), cluster.ErrWrongCopy)
	case Unpersisted:
		return fmt.Errorf("vb %d waits until %s has written its copy to disk: no replica has all its changes, "+
			"and the replicas would roll back", vb, h.Nodes[0])
	case NoData:
		return &cluster.NoData{VB: vb}
	case StillFed:
		return &cluster.StillReplicating{VB: vb, Consumer: h.Nodes[0], Producer: h.Nodes[1]}
	case Conflict:
		e := &cluster.Conflict{Bucket: bucket, VB: vb}
		slices.SortStableFunc(h.Nodes, func(a, b string) int { // best copy first, because the advice suggests promoting the first one
			x, y := h.Copies[a], h.Copies[b]
			return cmp.Or(cmp.Compare(y.HighPrepared, x.HighPrepared), cmp.Compare(y.HighSeqno, x.HighSeqno))
		})
		for _, node := range h.Nodes {
			c := h.Copies[node]
			e.Copies = append(e.Copies, cluster.ConflictingCopy{
				Node: node, State: c.State, HighSeqno: c.HighSeqno, UUID: c.UUID, FailoverLog: c.FailoverLog,
			})
		}
		return e
	}
	return fmt.Errorf("vb %d is left alone: %v", vb, h)
}
