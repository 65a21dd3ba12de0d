package repair

import (
	"context"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

// warnSurvivors publishes the map to the nodes that have answered a poll, if a failed-over node
// can't be reached. The failover's claim has raised the map's revision, and that revision keeps the
// node's agent from lifting its fence, even if this manager dies before it has promoted a copy.
//
// A node that doesn't take the map is removed from the poll, so that none of its copies is
// promoted. A failover that accepts any loss doesn't depend on this step.
func (f *failover) warnSurvivors(ctx context.Context, p *poll) {
	if len(f.unreachable) == 0 || f.risk == RiskAll {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, f.Limits.Query)
	defer cancel()
	_, failed := engineconn.Each(slices.Collect(maps.Keys(p.answers)), func(node string) (any, error) {
		return nil, f.Maps.PublishTo(ctx, f.bucket, node)
	})
	f.note("publishing the map", failed)
	for node := range failed {
		delete(p.answers, node)
	}
}
