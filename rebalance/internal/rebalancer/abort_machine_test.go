package rebalancer

import (
	"io"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/schedule"
)

func TestWhatAbortsARebalance(t *testing.T) {
	moves := move.NewMover(nil, schedule.Limits{})
	states := []abortMachine{{}, {moves: moves}, {moves: moves, stopping: true}, {blaming: true}}
	crash := func(bucket, consumer string) func(*abortMachine) verdict {
		return func(m *abortMachine) verdict {
			return m.crashed(dcp.ReplicationCrashed{Link: dcp.Replication{Bucket: bucket, Consumer: consumer}, Reason: io.EOF})
		}
	}
	for name, test := range map[string]struct {
		event func(*abortMachine) verdict
		// want is for a rebalance that prepares, moves, stops, and looks for the node to blame.
		want [4]action
	}{
		"a crash":                   {crash("orders", "n1"), [4]action{carryOn, abortMoves, carryOn, carryOn}},
		"a crash in another bucket": {crash("invoices", "n1"), [4]action{}},
		"a crash on another node":   {crash("orders", "n2"), [4]action{}},
		"a restart":                 {func(m *abortMachine) verdict { return m.nodeRestarted("n1") }, [4]action{carryOn, abortMoves, abortMoves, reportNow}},
		"a node that may return":    {func(m *abortMachine) verdict { return m.nodeFailed(nodes.MayReturn, io.EOF, false) }, [4]action{awaitNode, awaitNode}},
		"a node that is overdue":    {func(m *abortMachine) verdict { return m.nodeFailed(nodes.MayReturn, io.EOF, true) }, [4]action{abortWork, abortMoves}},
		"a node that won't return":  {func(m *abortMachine) verdict { return m.nodeFailed(nodes.Hopeless, io.EOF, false) }, [4]action{abortWork, abortMoves}},
	} {
		var got [4]action
		for i, m := range states {
			m.nextBucket("orders")
			m.servers = []string{"n0", "n1"}
			got[i] = test.event(&m).action
		}
		assert.Equal(t, test.want, got, name)
	}
}

func TestABucketIsPreparedThreeTimesAtMost(t *testing.T) {
	var m abortMachine
	for i, want := range []verdict{{action: prepareAgain}, {action: prepareAgain}, {abortWork, &cluster.NodeRestartedError{Node: "n1"}}} {
		assert.Equal(t, i > 0, m.preparing())
		m.nodeRestarted("n1")
		assert.Equal(t, want, m.prepared(nil))
	}
}
