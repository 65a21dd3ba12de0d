package move

import (
	"errors"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A node that returns may still have an old copy, from which its move continues. That copy often
// has to roll back first: a crash has given it a branch that the active doesn't know, or the active
// has purged tombstones since. Nothing is lost, because the repair before the moves has found all
// its data on the active, so it could even have been deleted. A member of the old chain is never
// rolled back: it may have confirmed durable writes.

// rollback returns the command that allows a rollback which a request has refused, or nil.
func (m *Machine) rollback(r request, err error) workercmd.Command {
	_, first := r.command.(workercmd.SetStream)
	if !first || m.step() != cluster.StepStream || m.plan.Old.Contains(r.node) || !errors.As(err, new(*dcp.RollbackRefused)) {
		return nil
	}
	return workercmd.OpenStreams{Token: m.token, Streams: map[uint16]string{m.plan.VB: m.plan.From}}
}
