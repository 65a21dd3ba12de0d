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
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

func TestAFullNodeIsStuckWhenItWritesNothing(t *testing.T) {
	now := time.Unix(1000, 0)
	var full FullNode
	after := func(passed time.Duration, copies map[uint16]workercmd.Copy, receiving ...uint16) time.Duration {
		now = now.Add(passed)
		return full.StuckFor(receiving, copies, now)
	}
	copies := func(high, persisted uint64) map[uint16]workercmd.Copy {
		return map[uint16]workercmd.Copy{1: {HighSeqno: 10, Persisted: 10}, 7: {HighSeqno: high, Persisted: persisted}}
	}
	assert.Zero(t, after(0, copies(0, 0), 1, 2))
	assert.False(t, full.unpersisted)
	assert.Equal(t, 4*time.Second, after(4*time.Second, copies(5, 0), 1, 2))
	assert.Equal(t, 5*time.Second, after(time.Second, nil, 1, 2), "it does not answer")
	assert.True(t, full.unpersisted)
	assert.Zero(t, after(time.Second, copies(5, 1), 1, 2), "it makes room")
	assert.Zero(t, after(time.Minute, copies(5, 1), 2), "a move is done")
	for range 2 {
		assert.Zero(t, after(time.Minute, copies(5, 1)), "no vbucket is moving to it")
	}
}

func TestNodesInListsTheNodesOfAllWrappedErrors(t *testing.T) {
	refused := &kv.ConnectError{Node: "n3", Err: errors.New("refused")}
	several := engineconn.NodesError("query", map[string]error{"n2": refused, "n1": errors.New("no")})
	assert.ElementsMatch(t, []string{"n1", "n2", "n3"}, nodesIn(&cluster.JanitorError{Bucket: "orders", Errs: []error{several}}))
	assert.ElementsMatch(t, []string{"n1", "n2"},
		nodesIn(&cluster.MoveError{Err: &dcp.ReplicationError{Producer: "n1", Consumer: "n2", Err: dcp.ErrSocketClosed}}))
	assert.Empty(t, nodesIn(cluster.ErrStopped))
}

// A deadline alone does not say what to fix.
func TestTimeoutErrorIncludesNodeStatus(t *testing.T) {
	late := context.DeadlineExceeded
	for want, status := range map[string]cluster.NodeStatus{
		"node n1 is down: nothing listens": {Node: "n1", State: cluster.NodeDown, Reason: "nothing listens"},
		"the agent of node n1 does not answer: context deadline exceeded": {
			Node: "n1", State: cluster.NodeUp, Problem: cluster.NodeNoAgent,
		},
		"context deadline exceeded": {Node: "n1", State: cluster.NodeUp},
	} {
		err := timeoutCause(status, late)
		require.EqualError(t, err, want)
		require.ErrorIs(t, err, late)
	}
	assert.Equal(t, errors.ErrUnsupported, timeoutCause(cluster.NodeStatus{Node: "n1", State: cluster.NodeDown}, errors.ErrUnsupported))
}
