package move

import (
	"errors"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A node that returns may still have an old copy, and a move to that node then only has to bring
// the copy up to date. The copy often has to roll back first, either because a crash has given it a
// history branch that the active doesn't know, or because the active has purged tombstones since.
// The rollback loses nothing. The repair that precedes the moves has found all of the copy's data
// on the active, so even deleting the copy would be safe. But a member of the old chain is never
// rolled back, because it may have confirmed durable writes.

// rollback handles a stream request r that failed because the copy has to roll back. It returns a
// command that opens the stream and allows the rollback, or nil if err is another error or the copy
// must not be rolled back.
func (m *Machine) rollback(r request, err error) workercmd.Command {
	_, first := r.command.(workercmd.SetStream)
	if !first || m.step() != cluster.StepStream || m.plan.Old.Contains(r.node) || !errors.As(err, new(*dcp.RollbackRefused)) {
		return nil
	}
	return workercmd.OpenStreams{Token: m.token, Streams: map[uint16]string{m.plan.VB: m.plan.From}}
}
