//go:build long

package faults

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

func TestAFailedOverNodeIsDemotedDuringARebalance(t *testing.T) {
	t.Parallel()
	for _, agents := range []bool{false, true} {
		t.Run(fmt.Sprint("agents ", agents), func(t *testing.T) {
			t.Parallel()
			inTime(t, func(t *testing.T) {
				w := newWorld(t, shape{nodes: 4, replicas: 1, agents: agents}, 1, new(counts))
				at := vbucket{firstBucket, 1}
				stale := w.newClient()
				defer stale.close()
				stale.only = w.activeOf(at)
				w.tell("wait 11s", "cut "+stale.only, "wait 10s", "shearpin failover "+stale.only, "paused-rebalance", "wait 15s")
				require.NoError(t, stale.write(at, 0), "nothing has reached the node yet")

				w.tell("mend-network")
				require.True(t, within(10*time.Second, func() bool { return w.isUp(stale.only) }))
				elapse(time.Second)
				assert.ErrorIs(t, stale.write(at, 0), mcbp.StatusNotMyVBucket)
				require.Equal(t, rebalance.Paused, w.status().State)
				w.recover()
			})
		})
	}
}

func (w *world) isUp(node string) bool {
	for _, n := range w.manager.NodeStatuses() {
		if n.Node == node {
			return n.State == rebalance.NodeUp
		}
	}
	return false
}
