package move

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file replaces stale copies. A stale copy is an old copy on a returning node that can't
// safely be brought up to date, and so has to be deleted and built again.
//
// It is deleted as late as possible, because it could still become the vbucket's last copy. The
// move's step "replica" first reads the active's seqno. That read only succeeds if the active is
// serving clients, which proves that the stale copy isn't needed. Only then does the step delete
// it, and create the new copy.

// replaceStale continues the step "replica" after the given request has succeeded. Once the
// active's seqno has been read, it deletes the stale copies. It creates the new copy on each node
// as soon as no stale copy is in the way there.
func (m *Machine) replaceStale(done request) (asks []Effect) {
	_, read := done.command.(workercmd.ReadSeqno)
	_, deleted := done.command.(workercmd.DeleteCopy)
	for _, r := range m.requests(m.step()) {
		switch {
		case read && slices.Contains(m.plan.Stale, r.node):
			asks = append(asks, m.askOnly(r.node, workercmd.DeleteCopy{Token: m.token, VB: m.plan.VB}))
		case read, deleted && r.node == done.node:
			asks = append(asks, m.ask(r.node, r.command))
		}
	}
	return asks
}
