package move

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// An old copy that must not resume is kept until its move begins, in case it becomes the last one.
// The step "replica" then reads the active's seqno, which fails unless the active serves clients,
// and deletes the copy before it creates the new one.

// replaceStale returns the commands that follow a successful one in the step "replica".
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
