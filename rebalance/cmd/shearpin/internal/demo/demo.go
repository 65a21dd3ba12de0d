package demo

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

const bucket = "demo"

// closeTimeout bounds the clean-up of a cancelled run: stopping the rebalance, closing the cluster.
const closeTimeout = 15 * time.Second

// Demo is one run of the demo. Create it with [New] and call Run once; if Run keeps the cluster
// running, call Held and then Close. Calls must not overlap.
type Demo struct {
	opts   Options
	log    *slog.Logger
	report Reporter

	credentials *kv.Credentials
	plan        *fault.Plan // nil without a fault
	deployment  deployment
	// up means that the manager has been started.
	up       bool
	eventLog *logReader
	// armed is when the fault was armed.
	armed   time.Time
	corpus  *workload.Corpus
	clients []*kvclient.Client
	// acked is the path of the file in which [Demo.Held] has listed the acknowledged documents, or
	// "" if there is no such file.
	acked string
	// activity describes what the demo is doing right now, so that error messages can mention it.
	activity string
}

// TimeoutError ends a run that exceeded --timeout.
type TimeoutError struct{ Limit time.Duration }

func (e *TimeoutError) Error() string { return fmt.Sprintf("--timeout %v ran out", e.Limit) }

// New prepares a run. opts must be valid.
func New(opts Options, log *slog.Logger, report Reporter) *Demo {
	d := &Demo{
		opts: opts, log: log, report: report,
		credentials: &kv.Credentials{User: "demo", Password: rand.Text()},
		corpus:      workload.NewCorpus(workload.NewContent(opts.Seed, opts.ValueSize), opts.Docs),
	}
	if kind, err := fault.ParseKind(opts.Fault); err == nil {
		d.plan = fault.New(fault.Options{Kind: kind, VB: opts.FaultVB, Log: d.log})
	}
	if opts.Agents {
		d.deployment = &multiProcess{opts: opts, credentials: d.credentials, plan: d.plan, trace: d.log}
	} else {
		d.deployment = &inProcess{opts: opts, credentials: d.credentials, plan: d.plan, log: d.log}
	}
	return d
}

// Run runs the demo and returns its result. If ctx ends, a running rebalance is stopped and the
// result says why. Run closes the cluster, unless hold is set.
func (d *Demo) Run(ctx context.Context, hold bool) *Result {
	began := time.Now()
	limited, cancel := context.WithTimeoutCause(ctx, d.opts.Timeout, &TimeoutError{d.opts.Timeout})
	defer cancel()
	seen := &observations{opts: d.opts}
	err := d.run(limited, seen)
	seen.acked = d.corpus.Ledger.AckedWrites()
	if err != nil {
		seen.err = d.explain(limited, err)
	}
	seen.janitorRuns = d.deployment.janitorRuns(ctx)
	if !hold || !d.up || ctx.Err() != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		if err := d.Close(ctx); err != nil && seen.err == nil {
			seen.err = fmt.Errorf("close: %w", err)
		}
	}
	if seen.err == nil && ctx.Err() != nil {
		seen.err = context.Cause(ctx)
	}
	r := result(seen, time.Since(began))
	r.Interrupted = ctx.Err() != nil
	return r
}

// explain adds to an error what the demo was doing when it failed. If the demo was cancelled or
// timed out, the message begins with that cause, since the error is only a consequence of it.
func (d *Demo) explain(ctx context.Context, err error) error {
	cause := context.Cause(ctx)
	switch {
	case cause == nil:
		return fmt.Errorf("%s: %w", d.activity, err)
	case errors.Is(err, cause) || errors.Is(err, ctx.Err()):
		return fmt.Errorf("%w while %s", cause, d.activity)
	}
	return fmt.Errorf("%w while %s: %w", cause, d.activity, err)
}

// step announces the next step.
func (d *Demo) step(text string, args ...any) {
	d.activity = fmt.Sprintf(text, args...)
	d.report.Step(d.activity)
}

// run runs the steps of the demo. It records its observations in seen, even if it fails.
func (d *Demo) run(ctx context.Context, seen *observations) error {
	d.step("starting %d nodes, %d vbuckets, %s", d.opts.Nodes, d.opts.VBuckets, printable.Count(d.opts.Replicas, "replica"))
	for _, name := range d.opts.nodeNames()[:d.opts.Nodes] {
		if err := d.deployment.start(ctx, name); err != nil {
			return err
		}
	}
	if mp, ok := d.deployment.(*multiProcess); ok && d.opts.Managers > 1 {
		if err := d.startEtcd(ctx, mp.processes); err != nil {
			return err
		}
		d.step("starting %d managers", d.opts.Managers)
	}
	if err := d.deployment.open(ctx); err != nil {
		return err
	}
	d.up = true
	d.showPage()
	d.eventLog = readLog(ctx, d.deployment.events)
	defer d.recordEventLog(ctx, seen)
	if err := d.deployment.createBucket(ctx, rebalance.BucketConfig{
		AnyVBuckets: true, // only the demo's own client uses the bucket
		Name:        bucket, VBuckets: d.opts.VBuckets, Replicas: d.opts.Replicas, QuotaBytes: d.opts.quota(),
		NoReplicas: d.opts.Replicas == 0,
	}); err != nil {
		return err
	}

	d.connectClients()
	d.activity = "loading documents"
	task := d.report.Begin(d.activity, d.opts.Docs)
	err := workload.Load(ctx, d.clients, d.corpus, task.Set)
	task.End()
	if err != nil {
		return err
	}

	if err := d.rebalanceUnderLoad(ctx, seen); err != nil {
		return err
	}
	if mp, ok := d.deployment.(*multiProcess); ok && d.opts.Fault == KillNode {
		if err := d.killNode(ctx, seen, mp); err != nil {
			return err
		}
	}
	return d.verify(ctx, seen)
}

// showPage prints the link to the leader's web page, if there is one.
func (d *Demo) showPage() {
	if mp, ok := d.deployment.(*multiProcess); ok && mp.manager.Page != "" {
		d.report.Step("watch it at " + mp.manager.Page)
	}
}

// rebalanceUnderLoad adds the new nodes and rebalances, while the writers keep writing.
func (d *Demo) rebalanceUnderLoad(ctx context.Context, seen *observations) error {
	writers := workload.StartWriters(ctx, d.clients[:d.opts.Writers], d.corpus, d.opts.Seed)
	defer func() { seen.writers = writers.Stop() }()

	for _, name := range d.opts.nodeNames()[d.opts.Nodes:] {
		d.step("adding node %s", name)
		if err := d.deployment.start(ctx, name); err != nil {
			return err
		}
	}
	if d.plan != nil {
		d.armed = time.Now()
		d.plan.Arm()
	}
	if err := d.rebalances(ctx, seen); err != nil {
		return err
	}
	d.step("stopping %d writers", d.opts.Writers)
	return nil
}

// recordEventLog records the observations that come from the event log.
func (d *Demo) recordEventLog(ctx context.Context, seen *observations) {
	d.eventLog.close(ctx)
	seen.restarts, seen.eventsLost = d.eventLog.restarts, d.eventLog.missed
	if !d.armed.IsZero() {
		seen.exits = d.eventLog.exitsSince(d.armed)
	}
	if seen.fault == nil || seen.reports[0].Outcome != rebalance.Failed {
		return
	}
	if from, known := noticeableAt(seen.fault, seen.exits); known {
		abort := seen.reported.Sub(from)
		seen.abort = &abort
	}
}

// bulkClients is the minimum number of clients that load the documents and later read them back.
// The background writers reuse these clients, and more are only created if there are more writers.
const bulkClients = 4

// connectClients connects clients for the bulk work and one per writer.
func (d *Demo) connectClients() {
	var seeds []string
	for _, node := range d.deployment.nodes() {
		seeds = append(seeds, node.Addr)
	}
	for range max(bulkClients, d.opts.Writers) {
		d.clients = append(d.clients, kvclient.New(kvclient.Options{
			Bucket: bucket, Credentials: *d.credentials, Seeds: seeds, Log: d.log,
		}))
	}
}

// Close stops everything. It may be called more than once.
func (d *Demo) Close(ctx context.Context) error {
	for _, client := range d.clients {
		client.Close()
	}
	d.clients, d.up = nil, false
	return errors.Join(d.deployment.close(ctx), d.removeAcked())
}

// Reporter shows people the progress of the run. Calls do not overlap.
type Reporter interface {
	// Step announces what happens next or has just happened.
	Step(text string)
	// Begin starts showing the progress of a task that consists of total units of work. It is only
	// called after the previous task has ended.
	Begin(text string, total int) Task
}

// Task is work that takes long enough for people to want to see progress.
type Task interface {
	// Set reports how many units are done.
	Set(done int)
	// End ends the task, finished or not.
	End()
}

// deployment is the demo's cluster. One implementation runs in this process, the other in separate
// processes.
type deployment interface {
	// start starts a node. If the manager is already running, start also adds the node to the
	// cluster.
	start(ctx context.Context, name string) error
	// open starts the manager.
	open(ctx context.Context) error
	createBucket(ctx context.Context, config rebalance.BucketConfig) error
	// rebalance runs a rebalance, and returns its report and the time at which the report arrived.
	// If ctx ends, the rebalance is stopped.
	rebalance(ctx context.Context, keep []string, progressed func(rebalance.Progress)) (*rebalance.Report, time.Time, error)
	// janitor runs the janitor, and reports whether there was nothing left to do.
	janitor(ctx context.Context) (clean bool, err error)
	// janitorRuns is how many times the janitor has run, for any reason.
	janitorRuns(ctx context.Context) int
	chains(ctx context.Context) (vbmap.Map, error)
	// nodes returns the nodes started so far.
	nodes() []workload.Node
	// events is the event log of the manager.
	events(ctx context.Context, since uint64, follow bool) iter.Seq2[rebalance.LoggedEvent, error]
	// close may be called more than once.
	close(ctx context.Context) error
}
