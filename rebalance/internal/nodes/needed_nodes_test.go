package nodes

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

func TestAFullNodeIsStuckWhenItWritesNothing(t *testing.T) {
	now := time.Unix(1000, 0)
	var full FullNode
	after := func(passed time.Duration, persisted map[uint16]uint64) time.Duration {
		now = now.Add(passed)
		return full.StuckFor(persisted, now)
	}
	assert.Zero(t, after(0, map[uint16]uint64{1: 10, 2: 0}))
	assert.Equal(t, 4*time.Second, after(4*time.Second, map[uint16]uint64{1: 10, 2: 0}))
	assert.Zero(t, after(time.Second, map[uint16]uint64{1: 10, 2: 1}), "it makes room")
	assert.Zero(t, after(time.Minute, map[uint16]uint64{2: 1}), "a move is done")
	assert.Zero(t, after(time.Minute, map[uint16]uint64{}), "it is to receive nothing")
}

func TestTheNodesOfAnError(t *testing.T) {
	refused := &kv.ConnectError{Node: "n3", Err: errors.New("refused")}
	several := engineconn.NodesError("query", map[string]error{"n2": refused, "n1": errors.New("no")})
	assert.ElementsMatch(t, []string{"n1", "n2", "n3"}, nodesIn(&cluster.JanitorError{Bucket: "orders", Errs: []error{several}}))
	assert.ElementsMatch(t, []string{"n1", "n2"}, nodesIn(&cluster.MoveError{Err: &dcp.ReplicationError{Producer: "n1", Consumer: "n2", Err: dcp.ErrSocketClosed}}))
	assert.Empty(t, nodesIn(cluster.ErrStopped))
}

// A deadline alone would not tell anybody what to mend.
func TestAnUnansweredNodeIsExplained(t *testing.T) {
	late := context.DeadlineExceeded
	for want, is := range map[string]cluster.NodeStatus{
		"node n1 is down: nothing listens":                                {Node: "n1", State: cluster.NodeDown, Reason: "nothing listens"},
		"the agent of node n1 does not answer: context deadline exceeded": {Node: "n1", State: cluster.NodeUp, Problem: cluster.NodeNoAgent},
		"context deadline exceeded":                                       {Node: "n1", State: cluster.NodeUp},
	} {
		err := unanswered(is, late)
		require.EqualError(t, err, want)
		require.ErrorIs(t, err, late)
	}
	assert.Equal(t, errors.ErrUnsupported, unanswered(cluster.NodeStatus{Node: "n1", State: cluster.NodeDown}, errors.ErrUnsupported))
}
