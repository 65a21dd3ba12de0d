package rebalancer

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/progress"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// The report and the progress of a rebalance. Moves report their progress and never wait for a reader; nodes are queried in the
// background. Nothing here affects the moves: if no reports arrive, the account is out of date, but the rebalance goes on.

// Messages from timers and nodes.
type (
	progressTick struct{}
	showDue      struct{}
	itemsCounted struct {
		bucket string
		needs  []progress.CopyNeed
	}
	seqnosRead struct {
		bucket string
		found  map[uint16]workercmd.Seqnos
	}
)

const (
	// tickPause is the time between two checks.
	tickPause = time.Second
	// showPause is the minimum time between two updates of the moves shown.
	showPause = 100 * time.Millisecond
	// stuckChecks is how many times nodes are asked before a rebalance counts as stuck.
	stuckChecks = 3
)

// account has the report and the progress of a rebalance, and shows both.
type account struct {
	*Parts
	log    *slog.Logger
	state  *RunState
	report cluster.Report

	machine *progress.Machine
	// carriedBefore is the traffic of earlier moves. fileBytes is what engines have copied as files, which no replication sees.
	carriedBefore, fileBytes uint64
	// inMoves means that vbuckets are being moved.
	inMoves bool
	// shown is when the moves were last shown; due means that an update is scheduled.
	shown time.Time
	due   bool
	// asked is when the nodes were last asked for seqnos; asking means that they have not answered yet.
	asked  time.Time
	asking bool
}

func newAccount(parts *Parts, id string, state *RunState) account {
	return account{Parts: parts, log: parts.Log.With("part", "rebalancer", "rebalance_id", id), state: state, report: cluster.Report{ID: id}}
}

// beginAccount starts the account.
func (a *account) beginAccount(c *actors.Context) {
	now := c.Clock().Now()
	a.report.Started, a.asked, a.carriedBefore = now, now, a.Router.Carried()
	a.machine = progress.New(a.Limits.Stuck, now)
	c.SendAfter(tickPause, progressTick{})
}

// observe records what msg says about the moves. It returns false if msg is not about them.
func (a *account) observe(c *actors.Context, msg any) bool {
	now := c.Clock().Now()
	machine := a.machine
	switch m := msg.(type) {
	case moveStepped:
		machine.Stepped(m.vb, m.step, m.waiting, m.at)
	case moveWaits:
		machine.Told(m.vb, m.waiting, m.missing, now)
	case moveDownloads:
		machine.Downloading(m.vb, now)
	case moveCopied:
		a.fileBytes += m.Bytes
		machine.Copied(m.vb, m.Copied)
	case itemsCounted:
		if m.bucket == machine.Bucket {
			machine.Counted(m.needs)
		}
	case seqnosRead:
		a.asking = false
		if m.bucket == machine.Bucket {
			machine.Seqnos(m.found, now)
		}
	case progressTick:
		a.tick(c, now)
		return true
	case showDue:
		a.due = false
		a.show(c)
		return true
	default:
		return false
	}
	a.showSoon(c, now)
	return true
}

// moveBegan records the start of a move. Its first step follows at once, and is shown with it.
func (a *account) moveBegan(c *actors.Context, vb uint16) { a.machine.Began(vb, c.Clock().Now()) }

// moveOver records the end of a move. err is nil if it is done.
func (a *account) moveOver(c *actors.Context, vb uint16, err error) {
	now := c.Clock().Now()
	a.machine.Ended(vb, err, now)
	a.showSoon(c, now)
}

// showSoon updates the moves shown, at most once per showPause.
func (a *account) showSoon(c *actors.Context, now time.Time) {
	if a.due {
		return
	}
	if wait := showPause - now.Sub(a.shown); wait > 0 {
		a.due = true
		c.SendAfter(wait, showDue{})
		return
	}
	a.show(c)
}

// show publishes the current progress.
func (a *account) show(c *actors.Context) {
	now := c.Clock().Now()
	a.shown = now
	a.machine.Throttle = *a.Throttle.Load()
	a.state.Show(a.machine.View(now))
}

// tick checks whether the rebalance is stuck, and whether to ask the nodes.
func (a *account) tick(c *actors.Context, now time.Time) {
	c.SendAfter(tickPause, progressTick{})
	a.countTraffic()
	if a.machine.Tick(now) {
		a.tellStuck(now)
	}
	a.show(c)
	if a.inMoves && !a.asking && now.Sub(a.asked) >= a.Limits.Stuck/stuckChecks {
		a.asking, a.asked = true, now
		bucket, wanted := a.machine.Bucket, a.machine.Building()
		c.Go(func(ctx context.Context) any {
			return seqnosRead{bucket, a.Workers.FurthestBehind(ctx, bucket, wanted)}
		})
	}
}

// countTraffic notes how much the moves have transferred.
func (a *account) countTraffic() { a.machine.Carry(a.carried() - a.carriedBefore) }

// carried returns a counter of the bytes that moves have transferred.
func (a *account) carried() uint64 { return a.Router.Carried() + a.fileBytes }

// tellStuck reports that the rebalance got stuck, or no longer is.
func (a *account) tellStuck(now time.Time) {
	view := a.machine.View(now)
	if view.Stuck == nil {
		a.log.Info("rebalance_unstuck", "bucket", view.Bucket)
		a.Events.Publish(cluster.RebalanceUnstuck{ID: a.report.ID, Bucket: view.Bucket, At: now})
		return
	}
	a.log.Warn("rebalance_stuck", "bucket", view.Bucket, "since", view.Stuck.Since, "waiting", view.Stuck.String())
	a.Events.Publish(cluster.RebalanceStuck{ID: a.report.ID, Stuck: *view.Stuck, At: now})
}

// countItems asks the servers how many documents the new copies need. Nothing waits for the answer.
func (a *account) countItems(c *actors.Context, bucket string, servers []string, plans []move.Plan) {
	c.Go(func(ctx context.Context) any {
		// Copies on silent servers stay uncounted.
		answers, _ := a.Workers.QueryWithItems(ctx, bucket, servers)
		return itemsCounted{bucket, progress.CopyNeeds(plans, answers)}
	})
}

// saveDraft shows the report so far, in case this process dies.
func (a *account) saveDraft() {
	account := a.report
	account.Buckets = slices.Clone(account.Buckets)
	a.state.saveDraft(account)
}

func (a *account) bucketReport() *cluster.BucketReport {
	return &a.report.Buckets[len(a.report.Buckets)-1]
}

// progress records the progress of the moves.
func (a *account) progress(c *actors.Context, m move.Progress) {
	b := a.bucketReport()
	a.report.Moves += m.Done - b.Moves
	b.Moves = m.Done
	a.saveDraft()
	now := c.Clock().Now()
	a.machine.Moved(m, now)
	a.state.ShowTotals(a.machine.Summary(now))
}

// endBucket completes the report on a bucket. cause is why the rebalance ends with this bucket, or nil if it goes on.
func (a *account) endBucket(c *actors.Context, cause error) {
	if len(a.report.Buckets) == 0 {
		return
	}
	b := a.bucketReport()
	if !b.Ended.IsZero() {
		return
	}
	b.Ended = c.Clock().Now()
	a.machine.Describe(b, cause, b.Ended)
	a.Events.Publish(cluster.BucketRebalanceEnded{ID: a.report.ID, Bucket: b.Name, Err: cause, At: b.Ended})
}
