package move

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file replaces stale copies. A stale copy is an old copy on a returning node that can't
// safely be brought up to date, and so has to be deleted and built again.
//
// If the active fails, a stale copy may be the only one left. So a move deletes it as late as
// possible, right after checking that the active is serving clients.

// replaceStale returns the next commands for replacing stale copies, after the given request has
// succeeded. The move first reads the active's seqno, to check that the active is serving clients.
// It then deletes the stale copies, and creates the new ones.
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
