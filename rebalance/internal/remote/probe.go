package remote

import (
	"context"
	"errors"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

var errNoProbe = errors.New("the agent is of an earlier release, and can't try other engines")

// Probe has the agent of witness try the engine of another node, and reports whether that is gone.
func (f *Fleet) Probe(ctx context.Context, witness, node string) (gone bool, err error) {
	p := f.peer(witness)
	if p == nil {
		return false, ErrNoAgent
	}
	p.mu.Lock()
	s := p.session
	p.mu.Unlock()
	switch {
	case s == nil:
		return false, errNoSession
	case !slices.Contains(s.Features, wire.ProbeRequest):
		return false, errNoProbe
	}
	var answer wire.Probed
	err = p.call(ctx, wire.ProbeRequest, "", wire.Probe{Node: node}, &answer)
	return answer.Gone, p.public(err)
}
