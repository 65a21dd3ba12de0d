package orchestrator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/progress"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// While a rebalance is running, the store has a record of it. If the orchestrator finds such a
// record when it starts, the previous orchestrator must have stopped in the middle of that
// rebalance. The record is then turned into a report.

const recordSchema = 1

// runningRecord is the record of a running rebalance, with its report so far.
type runningRecord struct {
	Schema int             `json:"schema"`
	Report cluster.Report  `json:"report"`
	Kind   rebalancer.Kind `json:"kind,omitempty"`
	// Unfinished has the state that the next manager needs to continue the rebalance, if that is
	// possible.
	Unfinished *unfinishedRebalance `json:"unfinished,omitempty"`
}

// records manages the record of the running rebalance, and replaces it with the report in the end.
// It does that in the background, so that no process waits for a disk, and saving continues if a
// process ends.
type records struct {
	*Parts
	saving task.Group
}

// save stores a report and deletes the record of the running rebalance, in the background.
// Afterwards it calls the given function, even if a write has failed. Wait for r.saving before
// closing the store.
func (r *records) save(report cluster.Report, then func()) {
	r.inBackground(func() {
		defer then()
		ctx, cancel := context.WithTimeout(context.Background(), catalog.RecordLimit)
		defer cancel()
		var err error
		wasPreempted := errors.As(report.Err, new(*cluster.StoppedByFailover)) || errors.Is(report.Err, ErrNodeStopping)
		if report.Outcome != cluster.Failed && !wasPreempted {
			err = r.Members.EndLeaving(ctx, report.ID)
		}
		if err = errors.Join(err, r.saveEnd(ctx, report)); err != nil {
			r.Log.With("part", "recorder", "rebalance_id", report.ID).Warn("report_not_saved", "err", err)
		}
	})
}

// saveEnd saves the report of a rebalance that will not be continued.
func (r *records) saveEnd(ctx context.Context, report cluster.Report) error {
	if err := r.Reports.Save(ctx, report); err != nil {
		return err
	}
	return r.clearRunning(ctx, report.ID)
}

// saveRunning writes the record of a running rebalance. The last parameter is the state that
// another manager needs to continue the rebalance, or nil if the rebalance can't be continued.
func (r *records) saveRunning(ctx context.Context, kind rebalancer.Kind, report cluster.Report, next *unfinishedRebalance) error {
	ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
	defer cancel()
	return r.storedRunning().Save(ctx, runningRecord{Schema: recordSchema, Report: report, Kind: kind, Unfinished: next})
}

func (r *records) storedRunning() record.Record[runningRecord] {
	return record.At[runningRecord](r.Store, record.Running)
}

// Begin writes the record of a rebalance that is starting. If the rebalance should be continued
// after the loss of this manager, the record includes the state that the next manager needs for
// that.
func (r *records) Begin(ctx context.Context, request rebalancer.Order, report cluster.Report) (err error) {
	report.RetryOf = request.First
	if request.Kind.Automatic() { // the next manager restarts automatic rebalances from the cluster document
		return r.saveRunning(ctx, request.Kind, report, nil)
	}
	ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
	defer cancel()
	next := newUnfinished(request, report)
	leaving := catalog.Leaving{
		Rebalance: report.ID, Nodes: request.Remove, Keep: next.Keep, Buckets: next.Buckets, Remove: len(request.Remove) > 0,
	}
	if !leaving.Remove {
		leaving.Nodes = lists.Exclude(report.Nodes.Eject, report.Nodes.Failed...)
	}
	if !request.Kind.Rebuilds() { // a rebuild doesn't cancel an unfinished removal
		if err := r.Members.SetLeaving(ctx, leaving); err != nil {
			return err
		}
	}
	if !request.Kind.Resumes() || !r.Resumes() {
		return r.saveRunning(ctx, request.Kind, report, nil)
	}
	next.Throttle = r.Settings.Load().Commanded(r.Throttle.Load())
	if next.Check, err = r.readRetryCheck(ctx, next.order(report)); err != nil {
		return err
	}
	return r.saveRunning(ctx, request.Kind, report, next)
}

// Update replaces the report in the record of the running rebalance. It fails if the record no
// longer exists, which means that the rebalance has ended. It leaves the list of moves out of the
// report, because the record is rewritten for each bucket, and so must stay small.
func (r *records) Update(ctx context.Context, report cluster.Report) error {
	return r.editRunning(ctx, report.ID, func(running *runningRecord) {
		report.RetryOf = running.Report.RetryOf
		running.Report = progress.WithoutMoves(report)
	})
}

// recordCommand records the effect of a command to the rebalance, so that the next
// manager follows it too.
func (r *records) recordCommand(ctx context.Context, id string, set func(*unfinishedRebalance)) error {
	return r.editRunning(ctx, id, func(running *runningRecord) {
		if running.Unfinished != nil {
			set(running.Unfinished)
		}
	})
}

func (r *records) editRunning(ctx context.Context, id string, edit func(*runningRecord)) error {
	ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
	defer cancel()
	_, _, err := r.storedRunning().Update(ctx, func(running *runningRecord, revision uint64) (record.Outcome, error) {
		switch {
		case revision == 0:
			return record.Leave, store.ErrNotFound
		case running.Report.ID != id:
			return record.Leave, store.ErrConflict
		}
		edit(running)
		return record.Put, nil
	})
	return err
}

// running returns the record of the running rebalance.
func (r *records) running(ctx context.Context) (_ runningRecord, ok bool, err error) {
	running, revision, err := r.storedRunning().Read(ctx)
	if err != nil || revision == 0 {
		return runningRecord{}, false, err
	}
	if running.Schema != recordSchema {
		return runningRecord{}, false, &store.SchemaError{Key: record.Running.String(), Found: running.Schema}
	}
	return running, true, nil
}

// forget deletes the record of a rebalance that will not be continued after all.
func (r *records) forget(id string) {
	r.inBackground(func() {
		ctx, cancel := context.WithTimeout(context.Background(), catalog.RecordLimit)
		defer cancel()
		if err := r.clearRunning(ctx, id); err != nil {
			r.Log.With("part", "recorder", "rebalance_id", id).Warn("record_not_deleted", "err", err)
		}
	})
}

// clearRunning deletes the record of the running rebalance if it has this ID, or is unreadable.
func (r *records) clearRunning(ctx context.Context, id string) error {
	_, _, err := record.At[[]byte](r.Store, record.Running).Update(ctx, func(stored *[]byte, _ uint64) (record.Outcome, error) {
		var running runningRecord
		if json.Unmarshal(*stored, &running) == nil && running.Report.ID != id {
			return record.Leave, nil
		}
		return record.Remove, nil
	})
	return err
}

// interruptedReport checks whether the previous orchestrator stopped in the middle of a rebalance,
// and if so, builds a report for that rebalance. The result found is false if there is nothing new
// to report. The returned record's field Unfinished is nil unless the rebalance should be
// continued.
//
// It must be called before the janitor's first run. After that run, the maps no longer show how far
// the rebalance got.
func (r *records) interruptedReport(ctx context.Context, now time.Time) (_ runningRecord, found bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
	defer cancel()
	running, recorded, err := r.running(ctx)
	if err != nil {
		return runningRecord{}, false, err
	}
	known, err := r.Reports.All(ctx)
	if err != nil {
		return runningRecord{}, false, err
	}
	ended := func(id string) int { return slices.IndexFunc(known, func(r cluster.Report) bool { return r.ID == id }) }
	if i := ended(running.Report.ID); recorded && i >= 0 {
		if known[i].Outcome == cluster.Interrupted && running.Unfinished != nil && !running.Unfinished.Stopping && r.Resumes() {
			// An earlier manager has already reported this rebalance as interrupted, but was lost
			// before it could continue it. Continue it now, without a second report.
			return runningRecord{Report: known[i], Kind: running.Kind, Unfinished: running.Unfinished}, false, nil
		}
		// The rebalance has ended and has its report, but the record that marks it as running
		// wasn't deleted.
		if err := r.clearRunning(ctx, running.Report.ID); err != nil {
			return runningRecord{}, false, err
		}
		recorded, running = false, runningRecord{}
	}
	// The orchestrator may have crashed after it accepted a rebalance, but before that rebalance
	// was recorded in the store. The snapshot, which survives the crash, still knows of it.
	if current := r.Snapshot.currentRun(); !recorded && current != nil && ended(current.id) < 0 {
		running = runningRecord{Report: cluster.Report{ID: current.id, Started: current.started}, Kind: current.kind}
		recorded = true
	}
	if !recorded {
		return runningRecord{}, false, nil
	}
	report, next := running.Report, running.Unfinished
	report.Buckets = slices.Clone(report.Buckets)
	report.Outcome, report.Ended = cluster.Interrupted, now
	report.Err = &cluster.RebalanceError{Err: cluster.ErrInterrupted}
	report.Moves = 0
	for i := range report.Buckets {
		b := &report.Buckets[i]
		target, left, err := r.chainsLeft(ctx, b.Name)
		if err != nil {
			return runningRecord{}, false, err
		}
		b.Moves = max(b.MovesPlanned-left, 0)
		report.Moves += b.Moves
		if next != nil {
			next.setTarget(b.Name, target)
		}
	}
	progress.FinishReport(&report)
	if next != nil && next.Stopping {
		report.StoppedBy = next.StoppedBy
		if err := r.Members.EndLeaving(ctx, report.ID); err != nil {
			return runningRecord{}, false, err
		}
	}
	if next == nil || !r.Resumes() || !next.shouldRestart(report) {
		return runningRecord{Report: report, Kind: running.Kind}, true, r.saveEnd(ctx, report)
	}
	if err := r.saveRunning(ctx, running.Kind, running.Report, next); err != nil {
		return runningRecord{}, false, err
	}
	return runningRecord{Report: report, Kind: running.Kind, Unfinished: next}, true, r.Reports.Save(ctx, report)
}

// chainsLeft returns the map that a rebalance was moving a bucket to, and how many chains still
// differ from it. target is nil if the bucket was complete.
func (r *records) chainsLeft(ctx context.Context, bucket string) (target vbmap.Map, left int, err error) {
	doc, err := r.Buckets.Get(ctx, bucket)
	if errors.Is(err, store.ErrNotFound) {
		return nil, 0, nil
	}
	if err != nil || doc.Target == nil {
		return nil, 0, err
	}
	return doc.Target, len(vbmap.Diff(doc.Map, doc.Target)), nil
}

// If every node has an agent, replication keeps running when the manager is lost. The next manager
// can then continue an unfinished rebalance, by restarting it from its record in the store.

// unfinishedRebalance has the state that the next manager needs to restart a rebalance.
type unfinishedRebalance struct {
	// Keep, Buckets, Graceful and Remove are as in [rebalancer.Order]. But if the order's Keep was
	// empty, which means all nodes, Keep lists them by name here. Otherwise the continued rebalance
	// would also use nodes that were added after it first began.
	Keep     []string `json:"keep,omitempty"`
	Buckets  []string `json:"buckets,omitempty"`
	Graceful []string `json:"graceful,omitempty"`
	Remove   []string `json:"remove,omitempty"`
	// RebuildOnly is as in [cluster.Request], and Leaving as in [planner.Avoid].
	RebuildOnly bool     `json:"rebuild_only,omitempty"`
	Leaving     []string `json:"leaving,omitempty"`
	// Chosen and RefusesExpiry are as in [rebalancer.Order].
	Chosen        rebalancer.Chosen `json:"chosen,omitempty"`
	RefusesExpiry bool              `json:"refuses_expiry,omitempty"`
	// AllowsLoss means that the operator accepts the loss of documents, as in [rebalancer.Order].
	AllowsLoss bool `json:"allows_loss,omitempty"`
	// Targets are the maps to move to, by bucket, if they have been decided.
	Targets map[string]vbmap.Map `json:"targets,omitempty"`
	// First is set if this rebalance continues or retries an earlier one. It is the ID of the first
	// rebalance in that series.
	First string `json:"first,omitempty"`
	// Fruitless counts how many managers in a row have died without completing a single move of
	// this rebalance.
	Fruitless int `json:"fruitless,omitempty"`
	// Stopping means that the rebalance was told to stop. StoppedBy is as in [cluster.Report].
	Stopping  bool            `json:"stopping,omitempty"`
	StoppedBy *cluster.Origin `json:"stopped_by,omitempty"`
	// Throttle is the throttle that a command has set; nil means the configured one.
	Throttle *cluster.Throttle `json:"throttle,omitempty"`
	// Paused means that no move begins until the rebalance is resumed.
	Paused bool `json:"paused,omitempty"`
	// Check is the state of the cluster when the rebalance began.
	Check retryCheck `json:"check"`
}

// maxFruitless is how many managers in a row may die while running the same rebalance, without
// completing a move. After that, the rebalance is assumed to be what kills them, and the next
// manager doesn't resume it.
const maxFruitless = 3

// newUnfinished describes a rebalance that has just begun.
func newUnfinished(request rebalancer.Order, report cluster.Report) *unfinishedRebalance {
	u := &unfinishedRebalance{
		Keep: request.Keep, Buckets: request.Buckets, Graceful: request.Graceful,
		Remove: request.Remove, Targets: maps.Clone(request.Targets),
		First: request.First, Fruitless: request.Fruitless, Paused: request.Paused, AllowsLoss: request.AllowLoss,
		RebuildOnly: request.RebuildOnly, Leaving: request.Avoid.Leaving, Chosen: request.Chosen, RefusesExpiry: request.RefusesExpiry,
	}
	if plan := request.Plan; plan != nil {
		u.Buckets, u.Targets = planner.BucketNames(plan), map[string]vbmap.Map{}
		for _, bucket := range plan.Buckets {
			u.Targets[bucket.Name] = bucket.Target
		}
	}
	if len(u.Keep) == 0 && len(u.Graceful) == 0 {
		u.Keep = report.Nodes.Keep
	}
	return u
}

// order returns the [rebalancer.Order] that restarts the rebalance. Its kind follows from the
// fields Graceful, RebuildOnly and Chosen.
func (u *unfinishedRebalance) order(report cluster.Report) rebalancer.Order {
	order := rebalancer.Order{
		Kind: rebalancer.Rebalance,
		Keep: u.Keep, Buckets: u.Buckets, Remove: u.Remove, Who: report.Who, Reason: report.Reason,
		Graceful: u.Graceful, Targets: u.Targets, Fruitless: u.Fruitless, Paused: u.Paused, RefusesExpiry: u.RefusesExpiry,
	}
	if len(u.Graceful) > 0 {
		order.Kind = rebalancer.GracefulFailover
	}
	if u.RebuildOnly {
		order.Kind = rebalancer.RequestedRebuild
		order.RebuildOnly = true
		order.Rebuild = planner.RebuildAll
		order.Avoid.Leaving = u.Leaving
	}
	if u.Chosen != nil {
		order.Kind = rebalancer.KeepCopy
		order.Chosen = u.Chosen
	}
	order.AllowLoss = u.AllowsLoss
	return order
}

// setTarget records the map that the rebalance was moving a bucket to.
func (u *unfinishedRebalance) setTarget(bucket string, target vbmap.Map) {
	if target == nil || len(u.Graceful) > 0 { // the target of a graceful failover follows from the map
		return
	}
	if u.Targets == nil {
		u.Targets = map[string]vbmap.Map{}
	}
	u.Targets[bucket] = target
}

// shouldRestart reports whether to restart an interrupted rebalance, given the report of its last
// attempt. It returns false if the rebalance was told to stop, or if [maxFruitless] managers in a
// row have died without completing a move. As a side effect, it updates the count of such managers,
// u.Fruitless.
func (u *unfinishedRebalance) shouldRestart(report cluster.Report) bool {
	u.Fruitless++
	if report.Moves > 0 {
		u.Fruitless = 0
	}
	return !u.Stopping && u.Fruitless < maxFruitless
}

// readRetryCheck reads the facts that must not change between the end of a rebalance and its retry.
func (p *Parts) readRetryCheck(ctx context.Context, request rebalancer.Order) (check retryCheck, err error) {
	now, _, err := p.Members.Read(ctx)
	if err != nil {
		return check, err
	}
	var failed, groups, members []string
	for _, m := range now.Members {
		members = append(members, m.Name)
		if m.Membership == cluster.FailedOver {
			failed = append(failed, m.Name)
		}
		if slices.Contains(request.Keep, m.Name) {
			groups = append(groups, fmt.Sprintf("%s in %s weighs %d", m.Name, m.Group, m.Weight))
		}
	}
	list, err := p.Buckets.List(ctx)
	if err != nil {
		return check, err
	}
	var buckets []string
	for _, doc := range list {
		buckets = append(buckets, fmt.Sprintf("%s %s %d", doc.Name, doc.UUID, doc.Replicas))
	}
	text := func(list []string) string { return strings.Join(slices.Sorted(slices.Values(list)), "; ") }
	check = retryCheck{Failed: text(failed), Groups: text(groups), Buckets: text(buckets)}
	if request.Kind == rebalancer.GracefulFailover {
		check.Members = text(members)
	}
	return check, nil
}

// inBackground runs a write in a goroutine that continues even if the orchestrator actor exits.
func (r *records) inBackground(write func()) {
	r.saving.Start(func() error { write(); return nil }, func(crash error) { task.Report(r.Log, crash) })
}
