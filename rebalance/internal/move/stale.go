package move

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A node that returns may have a stale copy of a vbucket: an old copy that must not catch up by a
// stream, and has to be built from scratch. The stale copy is kept until its move begins, because
// it could still become the last copy of the vbucket. The step "replica" then first reads the
// active's seqno. That read only succeeds if the active serves clients, so it proves that the stale
// copy isn't needed. Only then does the step delete that copy, and create the new one.

// replaceStale returns the next commands of the step "replica", after the command in the argument
// done has succeeded.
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
