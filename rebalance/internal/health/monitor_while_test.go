package health

import (
	"context"
	"errors"
	"testing"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/stretchr/testify/assert"
)

// Later requests end at once, whether or not a request was waiting when the node fell silent.
func TestRequestsToUnresponsiveNodeFailImmediately(t *testing.T) {
	silent := errors.New("silent")
	monitor := New(Options{Silent: func(Node) error { return silent }})
	p := process{Monitor: monitor}
	for range 2 {
		p.show(Node{Name: "n1", State: cluster.NodeDown, Problem: cluster.NodeFrozen})
		for range 2 {
			ctx, done := monitor.While(t.Context(), "n1")
			assert.Equal(t, silent, context.Cause(ctx))
			done()
		}
		p.show(Node{Name: "n1", State: cluster.NodeUp})
	}
	ctx, done := monitor.While(t.Context(), "n1")
	assert.NoError(t, ctx.Err())
	done()
}
