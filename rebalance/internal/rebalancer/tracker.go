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

// The messages that a tracker gets from its timers and queries.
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
	// tickInterval is the interval between two checks of the progress.
	tickInterval = time.Second
	// showInterval is the minimum interval between two updates of the published moves.
	showInterval = 100 * time.Millisecond
	// stuckChecks is how many times the nodes' seqnos are polled within Limits.Stuck, the time
	// without progress after which a rebalance counts as stuck.
	stuckChecks = 3
)

// Tracker is the part of a rebalancer that keeps and publishes the progress and the report. Moves
// never wait for it, and it queries nodes in the background. If their answers don't arrive, the
// progress is out of date, but the rebalance continues.
type Tracker struct {
	*Parts
	log    *slog.Logger
	state  *RunState
	report cluster.Report

	machine *progress.Machine
	// The router counts the bytes that all moves have sent over DCP, including those of earlier
	// rebalances. carriedBefore is that count at the start of this rebalance. fileBytes is the size
	// of the data files that engines have copied directly, which the router doesn't see.
	carriedBefore, fileBytes uint64
	// inMoves means that vbuckets are being moved.
	inMoves bool
	// These fields limit how often the progress is published. The field shown is the time of the
	// last update, and due is true while a timer for the next one is running.
	shown time.Time
	due   bool
	// asked is when the nodes were last asked for seqnos; asking means that they have
	// not answered yet.
	asked  time.Time
	asking bool
}

// NewTracker returns the tracker of the rebalance with the given id. The tracker publishes the
// progress to state.
func NewTracker(parts *Parts, id string, state *RunState) *Tracker {
	return &Tracker{
		Parts: parts, log: parts.Log.With("part", "rebalancer", "rebalance_id", id), state: state, report: cluster.Report{ID: id},
	}
}

// Begin records the start of the rebalance.
func (t *Tracker) Begin(c *actors.Context) {
	now := c.Clock().Now()
	t.report.Started = now
	t.asked = now
	t.carriedBefore = t.Router.Carried()
	t.machine = progress.New(t.Limits.Stuck, now)
	c.SendAfter(tickInterval, progressTick{})
}

// BeginBucket records that the rebalance has reached a bucket.
func (t *Tracker) BeginBucket(c *actors.Context, name string) {
	now := c.Clock().Now()
	t.report.Buckets = append(t.report.Buckets, cluster.BucketReport{Name: name, Started: now})
	t.saveDraft()
	t.machine.BucketBegan(name, now)
	t.Events.Publish(cluster.BucketRebalanceStarted{ID: t.report.ID, Bucket: name, At: now})
	t.show(c)
}

// observe updates the progress from a message that the rebalancer has received. It returns false if
// the message isn't meant for the tracker.
func (t *Tracker) observe(c *actors.Context, msg any) bool {
	now := c.Clock().Now()
	machine := t.machine
	switch m := msg.(type) {
	case moveStepped:
		machine.Stepped(m.vb, m.step, m.waiting, m.at)
	case moveWaits:
		machine.Waiting(m.vb, m.waiting, m.missing, now)
	case moveDownloads:
		machine.Downloading(m.vb, now)
	case moveCopied:
		t.fileBytes += m.Bytes
		machine.Copied(m.vb, m.Copied)
	case itemsCounted:
		if m.bucket == machine.Bucket {
			machine.Counted(m.needs)
		}
	case seqnosRead:
		t.asking = false
		if m.bucket == machine.Bucket {
			machine.Seqnos(m.found, now)
		}
	case progressTick:
		t.tick(c, now)
		return true
	case showDue:
		t.due = false
		t.show(c)
		return true
	default:
		return false
	}
	t.showSoon(c, now)
	return true
}

// moveOver records the end of a move. err is nil if it is done.
func (t *Tracker) moveOver(c *actors.Context, vb uint16, err error) {
	now := c.Clock().Now()
	t.machine.Ended(vb, err, now)
	t.showSoon(c, now)
}

// showSoon publishes the progress, but at most once per showInterval.
func (t *Tracker) showSoon(c *actors.Context, now time.Time) {
	if t.due {
		return
	}
	if wait := showInterval - now.Sub(t.shown); wait > 0 {
		t.due = true
		c.SendAfter(wait, showDue{})
		return
	}
	t.show(c)
}

// show publishes the current progress.
func (t *Tracker) show(c *actors.Context) {
	now := c.Clock().Now()
	t.shown = now
	t.machine.Throttle = *t.Throttle.Load()
	t.state.Show(t.machine.View(now))
}

// tick checks whether the rebalance is stuck, and polls the seqnos of the new copies if
// that is due.
func (t *Tracker) tick(c *actors.Context, now time.Time) {
	c.SendAfter(tickInterval, progressTick{})
	t.countTraffic()
	if t.machine.Tick(now) {
		t.announceStuck(now)
	}
	t.show(c)
	if t.inMoves && !t.asking && now.Sub(t.asked) >= t.Limits.Stuck/stuckChecks {
		t.asking, t.asked = true, now
		bucket, wanted := t.machine.Bucket, t.machine.Building()
		c.Go(func(ctx context.Context) any {
			return seqnosRead{bucket, t.Workers.FurthestBehind(ctx, bucket, wanted)}
		})
	}
}

// countTraffic notes how much the moves have transferred.
func (t *Tracker) countTraffic() { t.machine.Carry(t.transferredBytes() - t.carriedBefore) }

// transferredBytes returns a counter of the bytes that moves have transferred.
func (t *Tracker) transferredBytes() uint64 { return t.Router.Carried() + t.fileBytes }

// announceStuck announces that the rebalance got stuck, or no longer is.
func (t *Tracker) announceStuck(now time.Time) {
	view := t.machine.View(now)
	if view.Stuck == nil {
		t.log.Info("rebalance_unstuck", "bucket", view.Bucket)
		t.Events.Publish(cluster.RebalanceUnstuck{ID: t.report.ID, Bucket: view.Bucket, At: now})
		return
	}
	t.log.Warn("rebalance_stuck", "bucket", view.Bucket, "since", view.Stuck.Since, "waiting", view.Stuck.String())
	t.Events.Publish(cluster.RebalanceStuck{ID: t.report.ID, Stuck: *view.Stuck, At: now})
}

// countItems finds out how many documents the new copies need, for the progress display. Normally
// it asks the servers in the background.
func (t *Tracker) countItems(c *actors.Context, w *bucketWork) {
	// Counting documents makes an engine open every data file. Unless the rebalance balances the
	// whole map, use the document counts from the move plans instead.
	if needs, known := progress.PlannedNeeds(w.plans); known && !w.order.Kind.Balances() {
		t.machine.Counted(needs)
		return
	}
	plans := w.plans // the field changes after the moves
	c.Go(func(ctx context.Context) any {
		// Ignore errors. If a server doesn't answer, its copies are merely missing from the
		// document totals in the progress display.
		answers, _ := t.Workers.QueryWithItems(ctx, w.name, w.servers)
		return itemsCounted{w.name, progress.CopyNeeds(plans, answers)}
	})
}

// saveDraft copies the unfinished report to the shared [RunState], where the parent process can
// still read it if this process dies.
func (t *Tracker) saveDraft() {
	draft := t.report
	draft.Buckets = slices.Clone(draft.Buckets)
	t.state.change(func(v *RunView) { v.Draft = draft })
}

func (t *Tracker) bucketReport() *cluster.BucketReport {
	return &t.report.Buckets[len(t.report.Buckets)-1]
}

// progress records in the report how many of the bucket's moves are done, and publishes the new
// totals.
func (t *Tracker) progress(c *actors.Context, m move.Progress) {
	b := t.bucketReport()
	t.report.Moves += m.Done - b.Moves
	b.Moves = m.Done
	t.saveDraft()
	now := c.Clock().Now()
	t.machine.Moved(m, now)
	t.state.ShowTotals(t.machine.Summary(now))
}

// endBucket completes the report on a bucket. cause is why the rebalance ends with this bucket, or
// nil if it continues.
func (t *Tracker) endBucket(c *actors.Context, cause error) {
	if len(t.report.Buckets) == 0 {
		return
	}
	b := t.bucketReport()
	if !b.Ended.IsZero() {
		return
	}
	b.Ended = c.Clock().Now()
	t.machine.Describe(b, cause, b.Ended)
	t.Events.Publish(cluster.BucketRebalanceEnded{ID: t.report.ID, Bucket: b.Name, Err: cause, At: b.Ended})
}
