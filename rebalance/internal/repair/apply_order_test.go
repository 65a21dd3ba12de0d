package repair

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

func TestPromotionsComeBeforeNewTopologies(t *testing.T) {
	const active, replica = mcbp.VBucketActive, mcbp.VBucketReplica
	p := &poll{answers: map[string]workercmd.Copies{
		"n0": {Copies: map[uint16]workercmd.Copy{0: {State: active}, 1: {State: replica}, 2: {State: replica}}},
	}}
	states := []workercmd.CopyState{{VB: 0, State: active}, {VB: 1, State: active}, {VB: 2, State: active}}
	want := []workercmd.CopyState{states[1], states[2], states[0]}
	p.phases(nil).newStatesFirst("n0", states)
	assert.Equal(t, want, states)
}
