//go:build long

package rebalance_test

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
)

// Over real nodes: nothing moves in a pause, clients go on, and afterwards all are moved.
func TestAPauseOverRealNodes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		w := newWorld(t, 4, 3, orders, noFault)
		w.write(100, "first ")
		require.NoError(t, w.cluster.AddNode(t.Context(), w.node("n3")))
		events := w.cluster.Events().Subscribe(1000)
		defer events.Close()
		run, err := w.cluster.Rebalance(w.ctx, rebalance.Request{})
		require.NoError(t, err)
		require.NoError(t, run.Pause(w.ctx))
		state, err := w.cluster.State(w.ctx)
		require.NoError(t, err)
		assert.Equal(t, rebalance.Paused, state)
		begun := started(events)
		written := w.write(100, "second ")
		assert.Zero(t, started(events), "a move began in the pause")
		require.NoError(t, run.Resume(w.ctx))
		report, err := run.Wait(w.ctx)
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, report.MovesPlanned, report.Moves)
		assert.Equal(t, report.MovesPlanned, begun+started(events))
		w.requireAll(written)
		w.requireClean()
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

// Over real nodes: every other move is aborted as soon as it has begun. The others are carried out,
// no document is lost, and a node that was to leave stays as long as it holds something.
func TestAbortsOverRealNodes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		w := newWorld(t, 4, 4, orders, noFault)
		written := w.write(200, "first ")
		before := w.activeMap()
		events := w.cluster.Events().Subscribe(1000)
		defer events.Close()
		run, err := w.cluster.Rebalance(w.ctx, rebalance.Request{Keep: []string{"n0", "n1", "n2"}})
		require.NoError(t, err)
		ended := make(chan *rebalance.Report, 1)
		go func() {
			report, _ := run.Wait(w.ctx)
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
					require.NoError(t, run.AbortMove(w.ctx, "orders", move.VB))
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
			assert.Equal(t, before[vb], w.activeMap()[vb])
		}
		janitor, err := w.cluster.Janitor(w.ctx)
		require.NoError(t, err)
		require.NoError(t, janitor.Problem())
		w.requireAll(written)
		w.requireClean()

		second := w.rebalance(rebalance.Request{Keep: []string{"n0", "n1", "n2"}})
		require.NoError(t, second.Err)
		assert.True(t, w.activeMap().Balanced("n0", "n1", "n2"))
		w.requireAll(written)
		w.requireClean()
	})
}

// Over real nodes: with a limit far below the size of a vbucket, one moves and the others wait until the limit is lifted. What
// was carried is what the documents of the new copies come to, and more, for frames have headers.
func TestAThrottleOverRealNodes(t *testing.T) {
	w := newWorld(t, 4, 3, orders, noFault, func(c *rebalance.Config) { c.Throttle.BytesPerSecond = 16 })
	written := w.write(400, strings.Repeat("long ", 1000))
	require.NoError(t, w.cluster.AddNode(t.Context(), w.node("n3")))
	plan, err := w.cluster.Plan(w.ctx, rebalance.Request{})
	require.NoError(t, err)
	least := uint64(0)
	for key, value := range written {
		for _, move := range plan.Buckets[0].Moves {
			if move.VB == w.vb(key) && move.New.Contains("n3") {
				least += uint64(len(key) + len(value))
			}
		}
	}
	require.Positive(t, least)
	events := w.cluster.Events().Subscribe(1000)
	defer events.Close()
	run, err := w.cluster.Rebalance(w.ctx, rebalance.Request{})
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
		case <-w.ctx.Done():
			require.Fail(t, "no move has ended")
		}
	}
	require.NoError(t, w.cluster.SetThrottle(w.ctx, rebalance.Throttle{BytesPerSecond: 17}))
	assert.Equal(t, 1, begun+started(events), "what has been carried is an hour's worth")
	require.NoError(t, w.cluster.SetThrottle(w.ctx, rebalance.Throttle{}))
	report, err := run.Wait(w.ctx)
	require.NoError(t, err)
	require.NoError(t, report.Err)
	var last rebalance.Progress
	for p := range run.Progress() {
		last = p
	}
	assert.GreaterOrEqual(t, last.Bytes.Done, least)
	assert.Less(t, last.Bytes.Done, 2*least)
	w.requireAll(written)
	w.requireClean()
}

// Over real nodes, while clients write: digests are met, or seqnos do.
func TestAVerificationOverRealNodes(t *testing.T) {
	for _, verification := range []rebalance.Verification{rebalance.VerifySeqnos, rebalance.VerifyData} {
		t.Run(string(verification), func(t *testing.T) {
			w := newWorld(t, 4, 3, orders, noFault, func(c *rebalance.Config) { c.Verify = verification })
			w.write(200, "first ")
			require.NoError(t, w.cluster.AddNode(t.Context(), w.node("n3")))
			run, err := w.cluster.Rebalance(w.ctx, rebalance.Request{})
			require.NoError(t, err)
			written := w.write(200, "second ")
			report, err := run.Wait(w.ctx)
			require.NoError(t, err)
			require.NoError(t, report.Err)
			require.Contains(t, report.Buckets[0].Steps, rebalance.StepVerify)
			w.requireAll(written)
			w.requireClean()
		})
	}
}

// A plan that went through a file is executed as it is, over real nodes: no copy is built before, and the map that results
// is the plan's.
func TestAPlanOverRealNodes(t *testing.T) {
	w := newWorld(t, 4, 3, orders, noFault)
	written := w.write(200, "first ")
	require.NoError(t, w.cluster.AddNode(t.Context(), w.node("n3")))
	made, err := w.cluster.Plan(w.ctx, rebalance.Request{})
	require.NoError(t, err)
	require.Nil(t, w.client("n3"), "the plan has done something")
	bucket := made.Buckets[0]
	require.NotNil(t, bucket.Items)
	assert.Positive(t, *bucket.Items)
	assert.Positive(t, bucket.ByNode["n3"].Built)

	text, err := json.Marshal(made)
	require.NoError(t, err)
	plan := &rebalance.Plan{}
	require.NoError(t, json.Unmarshal(text, plan))
	report := w.rebalance(rebalance.Request{Plan: plan})
	require.NoError(t, report.Err)
	assert.Equal(t, len(bucket.Moves), report.Moves)
	assert.Equal(t, bucket.Target, w.activeMap())
	w.requireAll(written)
	w.requireClean()

	_, err = w.cluster.Rebalance(w.ctx, rebalance.Request{Plan: plan})
	var changed *rebalance.PlanChangedError
	require.ErrorAs(t, err, &changed)
}

// With nodes that speak the protocol: documents and bytes are counted, and what has happened can be read back.
func TestTheAccountOfARebalanceOfNodes(t *testing.T) {
	w := newWorld(t, 4, 3, orders, noFault)
	w.requireAll(w.write(400, "first "))
	require.NoError(t, w.cluster.AddNode(t.Context(), w.node("n3")))
	report := w.rebalance(rebalance.Request{})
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

	status, err := w.cluster.Status(w.ctx)
	require.NoError(t, err)
	assert.Equal(t, report.ID, status.LastReport.ID)
	assert.Equal(t, rebalance.Idle, status.State)
	events, err := w.cluster.EventLog(w.ctx, 0)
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
