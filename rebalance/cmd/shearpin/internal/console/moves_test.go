package console_test

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

func TestRebalanceProgressInPlainText(t *testing.T) {
	var out bytes.Buffer
	since := time.Date(2026, 1, 2, 3, 4, 5, 0, time.Local)
	moves := console.New(&out, false).Moves()
	moving := rebalance.Progress{
		State: rebalance.Rebalancing, Stage: rebalance.StageMoving, Bucket: "orders", BucketNumber: 1, Buckets: 2, MovesPlanned: 100,
		Items: rebalance.Amount{Total: 5000, Known: rebalance.Counted},
	}
	moves.Show(rebalance.Progress{State: rebalance.Rebalancing})
	for done := range 50 {
		moving.MovesDone, moving.Items.Done, moving.Fraction = done, uint64(done*50), float64(done)/100
		moves.Show(moving)
	}
	moving.State = rebalance.Paused
	moves.Show(moving)
	moving.State, moving.RemainingKnown, moving.Remaining = rebalance.Stopping, true, 90*time.Second
	moves.Show(moving)
	moving.State, moving.Remaining = rebalance.Rebalancing, 873*time.Hour+8*time.Minute+27*time.Second
	moves.Show(moving)
	moving.State, moving.Remaining = rebalance.Paused, 3*time.Hour+8*time.Minute+27*time.Second
	moves.Show(moving)
	moving.State = rebalance.Rebalancing
	moving.Stuck = &rebalance.Stuck{
		Since: since.UTC(),
		Moves: []rebalance.MoveStatus{{VB: 7, Step: rebalance.StepBackfill, WaitingFor: "n0→n1"}},
	}
	moves.Show(moving)
	moves.End()
	stamp := since.Format("2006-01-02 15:04:05Z07:00")
	assert.Equal(t, `  0 %  starting
  0 %  orders (1 of 2), moving, 0 of 100 moves, 0 of 5000 documents
 20 %  orders (1 of 2), moving, 20 of 100 moves, 1000 of 5000 documents
 40 %  orders (1 of 2), moving, 40 of 100 moves, 2000 of 5000 documents
 49 %  orders (1 of 2), moving, 49 of 100 moves, 2450 of 5000 documents, paused
 49 %  orders (1 of 2), moving, 49 of 100 moves, 2450 of 5000 documents, about 1m30s left, stopping
 49 %  orders (1 of 2), moving, 49 of 100 moves, 2450 of 5000 documents, about 36 days left
 49 %  orders (1 of 2), moving, 49 of 100 moves, 2450 of 5000 documents, about 3h8m left, paused
 49 %  orders (1 of 2), moving, 49 of 100 moves, 2450 of 5000 documents, about 3h8m left, no progress since `+
		stamp+` (vb 7: backfill, waiting for n0→n1)
`, out.String())
}

func TestRebalanceClearsProgressBarFromTerminal(t *testing.T) {
	var out bytes.Buffer
	c := console.New(&out, true)
	moves := c.Moves()
	moves.Show(rebalance.Progress{State: rebalance.Rebalancing, Fraction: 0.5, Bucket: "orders", MovesPlanned: 4, MovesDone: 2})
	c.Step("a line")
	moves.Show(rebalance.Progress{State: rebalance.Rebalancing, Fraction: 1, Bucket: "orders", MovesPlanned: 4, MovesDone: 4})
	moves.End()
	c.Report(&rebalance.Report{
		ID: "abc", Outcome: rebalance.Failed, Moves: 2, MovesPlanned: 4, Took: 1.5, Cause: []string{"rebalance aborted", "crash"},
	})
	shown := out.String()
	assert.Contains(t, shown, "\r")
	assert.Contains(t, shown, "a line\n")
	assert.Regexp(t, `\rRebalance abc failed: 2 of 4 moves in 1.50 s\n  rebalance aborted\n  └ because crash\n$`, shown)
}

// A move that has just begun has no step yet, and not every step waits for a node.
func TestMoveDisplayOmitsUnknownFields(t *testing.T) {
	move := rebalance.MoveStatus{Bucket: "orders", VB: 59, From: "n0", To: "n4"}
	for _, c := range []struct {
		step          rebalance.Step
		waiting, want string
	}{
		{"", "", "starting"},
		{rebalance.StepBackfill, "", "backfill"},
		{rebalance.StepBackfill, "n4: backfill from n0", "backfill, waiting for n4: backfill from n0"},
	} {
		move.Step, move.WaitingFor = c.step, c.waiting
		var out bytes.Buffer
		console.New(&out, false).Status(client.Status{Progress: &rebalance.Progress{
			InFlight: []rebalance.MoveStatus{move}, Stuck: &rebalance.Stuck{Moves: []rebalance.MoveStatus{move}},
		}})
		assert.Contains(t, out.String(), "orders vb 59 n0→n4: "+c.want+"\n")
		assert.Contains(t, out.String(), "(vb 59: "+c.want+")\n")
	}
}

func TestTheStatusShortensALongListOfMoves(t *testing.T) {
	var out bytes.Buffer
	progress := &rebalance.Progress{InFlight: make([]rebalance.MoveStatus, 512)}
	console.New(&out, false).Status(client.Status{Progress: progress})
	assert.Equal(t, 40, strings.Count(out.String(), " vb 0 "))
	assert.Contains(t, out.String(), "and 472 more")
}

func TestReportsSayWhatStoppedARebalance(t *testing.T) {
	var out bytes.Buffer
	console.New(&out, false).Reports([]rebalance.Report{
		{Outcome: rebalance.Stopped, Cause: rebalance.Causes(&rebalance.StoppedByFailover{Nodes: []string{"n1"}})},
		{Outcome: rebalance.Failed, Cause: []string{"rebalance aborted", "move of vb 2 n0→n1", "timeout"}},
	})
	assert.Contains(t, out.String(), "  stopped for the failover of n1\n")
	assert.Contains(t, out.String(), "  move of vb 2 n0→n1: timeout\n")
}
