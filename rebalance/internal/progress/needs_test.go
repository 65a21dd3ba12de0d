package progress

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestPlansHaveTheNeedsOfSwapsAndCountedVBuckets(t *testing.T) {
	swap, _ := move.NewPlan(0, vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n1", "n0"})
	rebuild, _ := move.NewPlan(1, vbmap.Chain{"n0", ""}, vbmap.Chain{"n0", "n2"})
	_, known := PlannedNeeds([]move.Plan{swap, rebuild})
	assert.False(t, known)

	rebuild.Items = new(uint64(7))
	needs, known := PlannedNeeds([]move.Plan{swap, rebuild})
	assert.True(t, known)
	assert.Equal(t, []CopyNeed{{VB: 0, Node: "n1"}, {VB: 1, Node: "n2", Items: 7}}, needs)
}
