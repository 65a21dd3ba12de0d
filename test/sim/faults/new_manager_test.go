//go:build long

package faults

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

// The previous manager saw n0 go. It has served clients since, and is slow to answer
// the new manager.
func TestAFailoverWaitsUntilTheStateOfItsNodeIsKnown(t *testing.T) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 3, replicas: 1}, 1, new(counts))
		defer w.startWriters()()
		w.tell("wait 11s", "drop manager n0", "wait 20s", "stop-manager", "mend-network", "wait 30s")
		stats := fault.Match{Opcodes: []mcbp.Opcode{mcbp.OpStat}, Direction: fault.Received}
		slow := w.addRule(fault.Rule{Match: stats, Do: fault.Delay{For: 300 * time.Millisecond}}, "n0")
		w.startManager()
		_, err := w.manager.Failover(t.Context(), rebalance.FailoverRequest{Nodes: []string{"n0"}})
		require.ErrorAs(t, err, new(*rebalance.UnsafeFailover))
		slow[0].Remove()
		w.recover()
	})
}
