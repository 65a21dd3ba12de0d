package planner

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/move"
)

// surveys are the results of [Planner.survey] for several buckets. They are never changed.
type surveys struct {
	began    time.Time
	byBucket map[string]map[string]capacity.Node
}

// surveysValidFor is how long the vbucket sizes from a survey may be reused.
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

// SetItems fills in the number of documents in the given move plans, as far as a recent check of
// the room for a rebuild has counted them.
func (p *Planner) SetItems(bucket string, plans []move.Plan) {
	last := p.checked.Load()
	if last == nil || time.Since(last.began) >= surveysValidFor {
		return
	}
	for i, plan := range plans {
		if active, found := last.byBucket[bucket][plan.From].Copies[plan.VB]; found {
			plans[i].Items = new(active.Items)
		}
	}
}
