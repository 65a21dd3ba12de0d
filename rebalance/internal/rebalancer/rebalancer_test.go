package rebalancer

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestACrashIsBlamedOnTheMoveThatUsedTheReplication(t *testing.T) {
	var plans []move.Plan
	for vb, old := range []vbmap.Chain{{"n0", "n1"}, {"n0", "n2"}, {"n1", "n2"}} {
		plan, err := planner.OfMove(uint16(vb), old, vbmap.Chain{"n3", old[1]})
		require.NoError(t, err)
		plans = append(plans, plan)
	}
	moves := move.NewMover(plans, schedule.Limits{})
	moves.Begin(false)
	earlyEnd := func(vb uint16) error {
		return &dcp.CrashError{Role: dcp.RoleConsumer, Err: &dcp.UnexpectedStreamEnd{VB: vb, Reason: mcbp.EndStateChanged}}
	}
	closed := &dcp.CrashError{Role: dcp.RoleProducer, Err: dcp.ErrSocketClosed}
	for _, test := range []struct {
		producer, consumer string
		reason             error
		want               []string
	}{
		{"n0", "n3", earlyEnd(1), []string{"move of vb 1 n0→n3", "replication n0→n3/0", "consumer connection crashed"}},
		{
			"n0", "n3", &dcp.ReplicationError{Producer: "n0", Consumer: "n3", Err: earlyEnd(1)},
			[]string{"move of vb 1 n0→n3", "replication n0→n3/0"},
		},
		{"n1", "n3", closed, []string{"move of vb 2 n1→n3", "replication n1→n3/0"}},
		{"n2", "n1", earlyEnd(9), []string{"replication n2→n1/0", "consumer connection crashed"}},
	} {
		err := crashCause(moves, dcp.ReplicationCrashed{
			Bucket: "orders", Producer: test.producer, Consumer: test.consumer,
			Reason: test.reason, VBs: dcp.NamedVBuckets(test.reason),
		})
		assert.Equal(t, test.want, cluster.Causes(err)[:len(test.want)])
	}
}

func TestThePublishedFractionNeverFallsOrExceedsOne(t *testing.T) {
	b := NewRunState()
	var seen []float64
	for _, fraction := range []float64{0.25, 0.125, 0.5, -1, 2} {
		b.Show(cluster.Progress{Fraction: fraction})
		seen = append(seen, b.View().Progress.Fraction)
	}
	assert.Equal(t, []float64{0.25, 0.25, 0.5, 0.5, 1}, seen)
}

func TestThePublishedStateIsFinalOnceItHasAReport(t *testing.T) {
	b := NewRunState()
	b.End(&cluster.Report{ID: "first", Outcome: cluster.Failed})
	b.End(&cluster.Report{ID: "second"})
	b.Show(cluster.Progress{Fraction: 0.5})
	view := b.View()
	assert.Equal(t, "first", view.Report.ID)
	assert.Zero(t, view.Progress.Fraction)
}

// A rebalance ignores the holds of lost vbuckets, but other readers of the same report must still
// see them.
func TestARebalanceDoesNotModifyTheJanitorsReport(t *testing.T) {
	lost := &cluster.NoData{VB: 3}
	report := cluster.JanitorReport{Buckets: []cluster.JanitorBucketReport{{Name: "orders", Held: map[uint16]error{3: lost}}}}
	w := &bucketWork{name: "orders", Parts: &Parts{Members: catalog.NewMembers(cluster.Config{})}}
	require.NoError(t, w.checkRepaired(t.Context(), report), "the rebalance recreates the vbucket")
	assert.Equal(t, map[uint16]error{3: lost}, report.Buckets[0].Held)
}

func TestEachFailureOfAMoveHasAReadableError(t *testing.T) {
	plan, err := planner.OfMove(3, vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n2", "n1"})
	require.NoError(t, err)
	replication := &dcp.ReplicationError{Producer: "n0", Consumer: "n2", Err: io.EOF}
	for want, failure := range map[string]move.Failure{
		"node n2: EOF":               {Why: move.Refused, Node: "n2", Err: io.EOF},
		"EOF":                        {Why: move.Refused, Err: io.EOF},
		"replication n0→n2/0: EOF":   {Why: move.Refused, Node: "n2", Err: replication},
		"replication n0→n2: EOF":     {Why: move.StreamLost, Node: "n2", Err: io.EOF},
		"stopped on request":         {Why: move.Stopped},
		"aborted on request":         {Why: move.Aborted},
		`backfill n0→n2: status "x"`: {Why: move.NoBackfill, Node: "n2", Detail: "x"},
		"vb 3 on n2 differs from its active on n0: it has seqno 1, not 2": {
			Why: move.Different, Node: "n2", Detail: "it has seqno 1, not 2",
		},
		"step state of vb 3 was not answered: waited for n2: state replica: EOF": {
			Why: move.Unanswered, Step: cluster.StepState, Detail: "n2: state replica", Err: io.EOF,
		},
		"step state of vb 3 made no progress for 2m0s: waited for n2: state replica": {
			Why: move.Stuck, Step: cluster.StepState, Detail: "n2: state replica", After: 2 * time.Minute,
		},
	} {
		assert.Equal(t, "move of vb 3 n0→n2: "+want, moveError(plan, failure).Error())
	}
}
