package move

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file decides when a move deletes the copies that have left the chain.
//
// A durable write of the level "majority and persist active" may be on no disk but the old
// active's. So a move that drops that copy first reads the seqnos of the new active, and waits
// until it has persisted its durable writes.

// beginDeletion returns the first commands of the step "delete".
func (m *Machine) beginDeletion() []Effect {
	if m.plan.Drop.Contains(m.plan.From) {
		return []Effect{m.ask(m.plan.To, workercmd.ReadSeqno{VB: m.plan.VB})}
	}
	return m.deleteCopies()
}

// deleteAfter continues the step "delete", given the new active's seqnos. A move that is being
// stopped doesn't wait for a disk, and leaves the copies to the janitor.
func (m *Machine) deleteAfter(has workercmd.Seqnos) []Effect {
	switch durable := max(has.Durable.Prepared, has.Durable.Completed); {
	case durable <= has.Persisted:
		return m.deleteCopies()
	case m.stopping:
		return nil
	default:
		return []Effect{m.ask(m.plan.To, workercmd.AwaitPersisted{VB: m.plan.VB, Seqno: durable}), AwaitsDisk{}}
	}
}

func (m *Machine) deleteCopies() (asks []Effect) {
	for _, node := range m.plan.Drop {
		asks = append(asks, m.ask(node, workercmd.DeleteCopy{Token: m.token, VB: m.plan.VB}))
	}
	return asks
}

// awaitsDiskToDelete reports whether the move only has to wait for the new active's disk, and then
// to delete.
func (m *Machine) awaitsDiskToDelete() bool {
	return m.step() == cluster.StepDelete && slices.ContainsFunc(m.waits.requests(), func(r request) bool {
		_, isForDisk := r.command.(workercmd.AwaitPersisted)
		return isForDisk
	})
}
