package rebalancer

import (
	"errors"
	"io"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestACrashOnlyAbortsTheMovesOfItsBucketAndServers(t *testing.T) {
	plan, _ := move.NewPlan(0, vbmap.Chain{"n0"}, vbmap.Chain{"n1"})
	moves := move.NewMover([]move.Plan{plan}, schedule.Limits{})
	moves.Begin(false)
	crash := func(bucket, consumer string) action {
		e := dcp.ReplicationCrashed{Bucket: bucket, Consumer: consumer, Reason: io.EOF}
		return crashVerdict(moves, "orders", []string{"n0", "n1"}, e).action
	}
	assert.Equal(t, abortMoves, crash("orders", "n1"))
	assert.Equal(t, carryOn, crash("invoices", "n1"))
	assert.Equal(t, carryOn, crash("orders", "n2"))
	moves.Stop(cluster.ErrStopped)
	assert.Equal(t, carryOn, crash("orders", "n1"), "moves that are being stopped are left to finish")
}

func TestNodeFailuresAbortARebalanceDependingOnItsStage(t *testing.T) {
	states := []abortMachine{{}, {moving: true}, {moving: true, stopping: true}, {blaming: true}}
	for name, test := range map[string]struct {
		event func(*abortMachine) verdict
		// want is for a rebalance that is preparing, moving, stopping, and finding the
		// node to blame.
		want [4]action
	}{
		"a restart": {
			func(m *abortMachine) verdict { return m.handleNodeRestarted("n1") }, [4]action{carryOn, abortMoves, abortMoves, reportNow},
		},
		"a node that may return": {
			func(m *abortMachine) verdict { return m.handleNodeFailed(nodes.MayReturn, io.EOF, false) }, [4]action{awaitNode, awaitNode},
		},
		"a node that is overdue": {
			func(m *abortMachine) verdict { return m.handleNodeFailed(nodes.MayReturn, io.EOF, true) }, [4]action{abortWork, abortMoves},
		},
		"a node that won't return": {
			func(m *abortMachine) verdict { return m.handleNodeFailed(nodes.Hopeless, io.EOF, false) }, [4]action{abortWork, abortMoves},
		},
	} {
		var got [4]action
		for i, m := range states {
			m.nextBucket("orders")
			got[i] = test.event(&m).action
		}
		assert.Equal(t, test.want, got, name)
	}
}

func TestABucketIsPreparedThreeTimesAtMost(t *testing.T) {
	var m abortMachine
	for i, want := range []verdict{{action: prepareAgain}, {action: prepareAgain}, {abortWork, &cluster.NodeRestartedError{Node: "n1"}}} {
		assert.Equal(t, i > 0, m.beginPreparation())
		m.handleNodeRestarted("n1")
		assert.Equal(t, want, m.handlePrepared(nil))
	}
}

func TestOnlyARefusalSkipsABucket(t *testing.T) {
	diverged := &cluster.DivergedCopies{}
	for i, test := range []struct {
		machine abortMachine
		err     error
		want    action
	}{
		{abortMachine{skips: true}, diverged, skipBucket},
		{abortMachine{skips: true}, &cluster.JanitorError{Errs: []error{&cluster.Conflict{}}}, skipBucket},
		{abortMachine{skips: true}, &cluster.JanitorError{Errs: []error{&cluster.Conflict{}, &cluster.WaitingForNodes{}}}, abortWork},
		{abortMachine{skips: true}, errors.Join(diverged, io.EOF), abortWork},
		{abortMachine{skips: true, stopping: true}, diverged, abortWork},
		{abortMachine{}, diverged, abortWork},
	} {
		assert.Equal(t, test.want, test.machine.handlePrepared(test.err).action, "case %d", i)
	}
}
