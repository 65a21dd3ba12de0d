package remote

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/supervisor"
)

// treeLimit is short, because a user is waiting. It is twice the agent's timeout for its supervisors.
const treeLimit = 2 * time.Second

var (
	errNoSession = errors.New("the agent is not connected")
	errNoTree    = errors.New("the agent runs an older release, which cannot report its supervision tree")
)

// Trees asks all agents for their supervision trees, sorted by node. If an agent does not answer, its tree only has an ID and Err.
func (f *Agents) Trees(ctx context.Context) []supervisor.Node {
	ctx, cancel := context.WithTimeout(ctx, treeLimit)
	defer cancel()
	peers := f.all()
	slices.SortFunc(peers, func(a, b *peer) int { return cmp.Compare(a.node, b.node) })
	trees := make([]supervisor.Node, len(peers))
	var all sync.WaitGroup
	for i, p := range peers {
		all.Go(func() {
			tree, err := p.tree(ctx)
			if err != nil {
				tree.Type, tree.State, tree.Err = supervisor.TypeSupervisor, "unknown", err
			}
			tree.ID = "agent of " + p.node
			trees[i] = tree
		})
	}
	all.Wait()
	return trees
}

func (p *peer) tree(ctx context.Context) (none supervisor.Node, err error) {
	p.mu.Lock()
	s := p.session
	p.mu.Unlock()
	switch {
	case s == nil:
		return none, errNoSession
	case !slices.Contains(s.Features, wire.TreeRequest):
		return none, errNoTree
	}
	var told []wire.Branch
	if err := p.call(ctx, wire.TreeRequest, "", nil, &told); err != nil {
		return none, p.public(err)
	}
	return wire.DecodeTree(told, p.Errors), nil
}
