package planner

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// surveys are the results of [Planner.survey] for several buckets. They are never changed.
type surveys struct {
	began    time.Time
	byBucket map[string]map[string]capacity.Node
}

// surveysValidFor is how long the vbucket sizes from a survey may be reused to order and group
// moves.
const surveysValidFor = 30 * time.Second

// recentSurvey is like [Planner.survey], but reuses a recent result from
// [Planner.CheckRebuildRoom], because an engine has to open every data file to report the sizes of
// its copies. The result may include nodes that the caller didn't ask for.
func (p *Planner) recentSurvey(ctx context.Context, bucket string, nodes []string) map[string]capacity.Node {
	if last := p.checked.Load(); last != nil && time.Since(last.began) < surveysValidFor {
		has := last.byBucket[bucket]
		if !slices.ContainsFunc(nodes, func(node string) bool { return has[node].Copies == nil }) {
			return has
		}
	}
	return p.survey(ctx, bucket, nodes)
}

// SetSizes fills in the vbucket sizes in the given move plans. The sizes decide which moves are
// small enough to run together as a [move.Set], so only the source nodes of moves that could join a
// set are asked. A vbucket of unknown size is moved on its own.
func (p *Planner) SetSizes(ctx context.Context, bucket string, plans []move.Plan, limits move.Limits) {
	var sources []string
	for _, plan := range plans {
		if plan.FitsSet() {
			sources = append(sources, plan.From)
		}
	}
	has := p.recentSurvey(ctx, bucket, lists.Union(sources))
	for i, plan := range plans {
		if active, found := has[plan.From].Copies[plan.VB]; found && hasSize(active) {
			plans[i].SetSize(active.Items, max(active.MemoryBytes, active.DiskBytes), limits)
		}
	}
}

// hasSize reports whether the size of a copy is known. The size in memory is only enough if all
// documents are resident.
func hasSize(c capacity.Size) bool {
	return c.Items == 0 || c.DiskBytes > 0 || (c.MemoryBytes > 0 && c.NonResident == 0)
}
