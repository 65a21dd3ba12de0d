package planner

import (
	"context"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// SetSizes measures the vbuckets whose moves may be part of a set. A vbucket whose size can't be
// determined is moved on its own.
func (p *Planner) SetSizes(ctx context.Context, bucket string, plans []move.Plan, limits move.Limits) {
	var sources []string
	for _, plan := range plans {
		if plan.FitsSet() {
			sources = append(sources, plan.From)
		}
	}
	copies, _ := engineconn.Each(lists.Union(sources), func(node string) (map[uint16]kv.VBucketInfo, error) {
		return enginecmd.Ask(ctx, p.Send, surveyTimeout, node, bucket, enginecmd.ReadCopies{Items: true})
	})
	for i, plan := range plans {
		if active, found := copies[plan.From][plan.VB]; found && hasSize(active) {
			plans[i].SetSize(active.NumItems, max(active.MemoryBytes, active.DiskBytes), limits)
		}
	}
}

// hasSize reports whether the sizes that an engine reports for a copy cover all its documents.
func hasSize(c kv.VBucketInfo) bool {
	return c.NumItems == 0 || c.DiskBytes > 0 || c.MemoryBytes > 0 && c.NonResident == 0
}
