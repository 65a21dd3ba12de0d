//go:build long

package clusters

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// Clients keep writing during the pause, and all moves are done after it.
func TestNothingMovesWhileARebalanceIsPaused(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.New(t, 4, 3, clustertest.Orders)
		w.Write(100, "first ")
		require.NoError(t, w.Cluster.AddNode(t.Context(), w.Node("n3")))
		events := w.Cluster.Events().Subscribe(1000)
		defer events.Close()
		run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
		require.NoError(t, err)
		require.NoError(t, run.Pause(w.Ctx))
		state, err := w.Cluster.State(w.Ctx)
		require.NoError(t, err)
		assert.Equal(t, rebalance.Paused, state)
		begun := started(events)
		written := w.Write(100, "second ")
		assert.Zero(t, started(events), "a move began in the pause")
		require.NoError(t, run.Resume(w.Ctx))
		report, err := run.Wait(w.Ctx)
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, report.MovesPlanned, report.Moves)
		assert.Equal(t, report.MovesPlanned, begun+started(events))
		w.RequireDocuments(written)
		w.RequireClean()
	})
}

// started counts the moves that have begun since it was called last.
func started(events *actors.Subscription[rebalance.Event]) (count int) {
	for {
		select {
		case event := <-events.C():
			if _, ok := event.(rebalance.MoveStarted); ok {
				count++
			}
		default:
			return count
		}
	}
}

// Every other move is aborted as soon as it has begun. The others complete, and a node that was to
// leave stays as long as it holds a copy.
func TestAbortedMovesLoseNoDocuments(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.New(t, 4, 4, clustertest.Orders)
		written := w.Write(200, "first ")
		before := w.Map()
		events := w.Cluster.Events().Subscribe(1000)
		defer events.Close()
		run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{Keep: []string{"n0", "n1", "n2"}})
		require.NoError(t, err)
		ended := make(chan *rebalance.Report, 1)
		go func() {
			report, _ := run.Wait(w.Ctx)
			ended <- report
		}()
		var report *rebalance.Report
		aborted, begun := []uint16{}, 0
		for report == nil {
			select {
			case event := <-events.C():
				move, ok := event.(rebalance.MoveStarted)
				if !ok {
					continue
				}
				if begun++; begun%2 == 0 { // no time has passed since the event, so the move can't have got far
					require.NoError(t, run.AbortMove(w.Ctx, "orders", move.VB))
					aborted = append(aborted, move.VB)
				}
			case report = <-ended:
			}
		}
		require.NotNil(t, report)
		slices.Sort(aborted)
		require.NotEmpty(t, aborted)
		assert.Equal(t, aborted, report.Buckets[0].Aborted)
		assert.Equal(t, rebalance.Partial, report.Outcome, report.Err)
		assert.Equal(t, report.MovesPlanned, report.Moves+len(aborted))
		for _, vb := range aborted {
			assert.Equal(t, before[vb], w.Map()[vb])
		}
		janitor, err := w.Cluster.Janitor(w.Ctx)
		require.NoError(t, err)
		require.NoError(t, janitor.Problem())
		w.RequireDocuments(written)
		w.RequireClean()

		second := w.Rebalance(rebalance.Request{Keep: []string{"n0", "n1", "n2"}})
		require.NoError(t, second.Err)
		assert.True(t, w.Map().Balanced("n0", "n1", "n2"))
		w.RequireDocuments(written)
		w.RequireClean()
	})
}

// With a limit far below the size of a vbucket, one vbucket moves and the others wait. The counted
// bytes exceed the size of the copied documents, because frames have headers.
func TestAThrottleHoldsMovesBackUntilItIsLifted(t *testing.T) {
	w := clustertest.New(t, 4, 3, clustertest.Orders, func(c *rebalance.Config) { c.Throttle.BytesPerSecond = 16 })
	written := w.Write(400, strings.Repeat("long ", 1000))
	require.NoError(t, w.Cluster.AddNode(t.Context(), w.Node("n3")))
	plan, err := w.Cluster.Plan(w.Ctx, rebalance.Request{})
	require.NoError(t, err)
	least := uint64(0)
	for key, value := range written {
		for _, move := range plan.Buckets[0].Moves {
			if move.VB == w.VB(key) && move.New.Contains("n3") {
				least += uint64(len(key) + len(value))
			}
		}
	}
	require.Positive(t, least)
	events := w.Cluster.Events().Subscribe(1000)
	defer events.Close()
	run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
	require.NoError(t, err)
	begun := 0
	for ended := false; !ended; {
		select {
		case event := <-events.C():
			switch event.(type) {
			case rebalance.MoveStarted:
				begun++
			case rebalance.MoveEnded:
				ended = true
			}
		case <-w.Ctx.Done():
			require.Fail(t, "no move has ended")
		}
	}
	require.NoError(t, w.Cluster.SetThrottle(w.Ctx, rebalance.Throttle{BytesPerSecond: 17}))
	assert.Equal(t, 1, begun+started(events), "the first move has used up the allowance for an hour")
	require.NoError(t, w.Cluster.SetThrottle(w.Ctx, rebalance.Throttle{}))
	report, err := run.Wait(w.Ctx)
	require.NoError(t, err)
	require.NoError(t, report.Err)
	var last rebalance.Progress
	for p := range run.Progress() {
		last = p
	}
	assert.GreaterOrEqual(t, last.Bytes.Done, least)
	assert.Less(t, last.Bytes.Done, 2*least)
	w.RequireDocuments(written)
	w.RequireClean()
}

func TestMovesAreVerifiedWhileClientsWrite(t *testing.T) {
	for _, verification := range []rebalance.Verification{rebalance.VerifySeqnos, rebalance.VerifyData} {
		t.Run(string(verification), func(t *testing.T) {
			w := clustertest.New(t, 4, 3, clustertest.Orders, func(c *rebalance.Config) { c.Verify = verification })
			w.Write(200, "first ")
			require.NoError(t, w.Cluster.AddNode(t.Context(), w.Node("n3")))
			run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
			require.NoError(t, err)
			written := w.Write(200, "second ")
			report, err := run.Wait(w.Ctx)
			require.NoError(t, err)
			require.NoError(t, report.Err)
			require.Contains(t, report.Buckets[0].Steps, rebalance.StepVerify)
			w.RequireDocuments(written)
			w.RequireClean()
		})
	}
}

// Planning builds no copies, and the resulting map is the plan's.
func TestASavedPlanIsExecutedExactlyOnce(t *testing.T) {
	w := clustertest.New(t, 4, 3, clustertest.Orders)
	written := w.Write(200, "first ")
	require.NoError(t, w.Cluster.AddNode(t.Context(), w.Node("n3")))
	made, err := w.Cluster.Plan(w.Ctx, rebalance.Request{})
	require.NoError(t, err)
	require.Nil(t, w.Client("n3"), "the plan has done something")
	bucket := made.Buckets[0]
	require.NotNil(t, bucket.Items)
	assert.Positive(t, *bucket.Items)
	assert.Positive(t, bucket.ByNode["n3"].Built)

	text, err := json.Marshal(made)
	require.NoError(t, err)
	plan := &rebalance.Plan{}
	require.NoError(t, json.Unmarshal(text, plan))
	report := w.Rebalance(rebalance.Request{Plan: plan})
	require.NoError(t, report.Err)
	assert.Equal(t, len(bucket.Moves), report.Moves)
	assert.Equal(t, bucket.Target, w.Map())
	w.RequireDocuments(written)
	w.RequireClean()

	_, err = w.Cluster.Rebalance(w.Ctx, rebalance.Request{Plan: plan})
	var changed *rebalance.PlanChangedError
	require.ErrorAs(t, err, &changed)
}

func TestTheReportAndTheEventLogAccountForEveryMove(t *testing.T) {
	w := clustertest.New(t, 4, 3, clustertest.Orders)
	w.RequireDocuments(w.Write(400, "first "))
	require.NoError(t, w.Cluster.AddNode(t.Context(), w.Node("n3")))
	report := w.Rebalance(rebalance.Request{})
	require.NoError(t, report.Err)

	assert.Equal(t, rebalance.NodeAddition, report.Type)
	assert.Equal(t, []string{"n3"}, report.NodesAdded)
	assert.Equal(t, rebalance.Counted, report.Items.Known)
	assert.Positive(t, report.Items.Total)
	assert.Equal(t, report.Items.Total, report.Items.Done)
	assert.Greater(t, report.Bytes.Done, report.Items.Done, "a document has more than a byte")
	b := report.Buckets[0]
	require.Len(t, b.VBuckets, b.MovesPlanned)
	var items uint64
	for _, v := range b.VBuckets {
		assert.Equal(t, rebalance.MoveDone, v.Outcome)
		assert.NotEmpty(t, v.Steps)
		for _, c := range v.Copies {
			items += c.Items.Total
		}
	}
	assert.Equal(t, report.Items.Total, items)

	status, err := w.Cluster.Status(w.Ctx)
	require.NoError(t, err)
	assert.Equal(t, report.ID, status.LastReport.ID)
	assert.Equal(t, rebalance.Idle, status.State)
	events, err := w.Cluster.EventLog(w.Ctx, 0)
	require.NoError(t, err)
	kinds := map[string]int{}
	for _, e := range events {
		kinds[e.Type]++
		assert.WithinRange(t, e.At, report.Started.Add(-time.Minute), time.Now().Add(time.Second), e.Type)
	}
	assert.Equal(t, report.Moves, kinds["vbucketMoveStart"])
	assert.Equal(t, report.Moves, kinds["vbucketMoveDone"])
	assert.Equal(t, report.Moves, kinds["updateMap"])
	assert.Positive(t, kinds["dcpReplicatorUp"])
	assert.Equal(t, 1, kinds["rebalanceEnd"])
}
