package autofailover

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
)

func failedRebuild(vb uint16, cause error) *cluster.Report {
	move := &cluster.MoveError{VB: vb, From: "n0", To: "n1", Err: cause}
	return &cluster.Report{Who: automaticOrigin, Outcome: cluster.Failed, Err: &cluster.RebalanceError{Bucket: "a", Err: move}}
}

func TestWhichCopyAFailedRebuildLeavesOut(t *testing.T) {
	refused := errors.New("refused")
	for name, c := range map[string]struct {
		cause error
		want  []planner.Copy
	}{
		"the first new replica":  {refused, []planner.Copy{{Bucket: "a", VB: 7, Node: "n1"}}},
		"the second new replica": {&cluster.NodeError{Node: "n2", Err: refused}, []planner.Copy{{Bucket: "a", VB: 7, Node: "n2"}}},
		"the active":             {&cluster.NodeError{Node: "n0", Err: refused}, []planner.Copy{{Bucket: "a", VB: 7, Node: "n1"}}},
		"a node that is down":    {&cluster.NodeDownError{Node: "n1"}, nil},
	} {
		var s schedule
		assert.Equal(t, c.want != nil, s.handleRebalanceEnd(failedRebuild(7, c.cause), 1), name)
		assert.Equal(t, c.want, s.failed.copies, name)
	}
}

func TestRebuildPausesAfterRepeatedCopyFailures(t *testing.T) {
	var s schedule
	for vb := range uint16(maxFailed) {
		assert.True(t, s.handleRebalanceEnd(failedRebuild(vb, errors.New("refused")), 1))
	}
	assert.False(t, s.handleRebalanceEnd(failedRebuild(maxFailed, errors.New("refused")), 1))
	assert.Empty(t, s.failed.copies)
}

func TestARebuildContinuesDespiteDivergedCopies(t *testing.T) {
	diverged := &cluster.DivergedCopies{Bucket: "a", Copies: cluster.Divergence{{VB: 3, Node: "n0"}, {VB: 5, Node: "n1"}}}
	var s schedule
	assert.True(t, s.handleRebalanceEnd(&cluster.Report{Who: automaticOrigin, Outcome: cluster.Failed, Err: diverged}, 1))
	assert.Equal(t, []planner.Copy{{Bucket: "a", VB: 3, Node: "n0"}, {Bucket: "a", VB: 5, Node: "n1"}}, s.failed.copies)
}
