package move

import (
	"errors"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file lets a move roll back an old copy on a node that has returned to the cluster.
//
// A move to such a node only has to bring the old copy up to date, but the producer often demands a
// rollback first. That happens if a crash has given the copy a history branch that the active
// doesn't know, or if the active has purged tombstones since.
//
// The rollback loses nothing, because the repair that runs before the moves has already checked
// that the active has all of the copy's data. Copies in the vbucket's current chain are different:
// they may have confirmed durable writes, so they are never rolled back.

// rollback checks whether a stream request has failed because the copy has to roll back. If so, it
// returns a command that opens the stream and allows the rollback. Otherwise it returns nil.
//
// Copies in the old chain are never rolled back, because they may have confirmed durable writes.
func (m *Machine) rollback(r request, err error) workercmd.Command {
	_, first := r.command.(workercmd.SetStream)
	if !first || m.step() != cluster.StepStream || m.plan.Old.Contains(r.node) || !errors.As(err, new(*dcp.RollbackRefused)) {
		return nil
	}
	return workercmd.OpenStreams{Token: m.token, Streams: map[uint16]string{m.plan.VB: m.plan.From}}
}
