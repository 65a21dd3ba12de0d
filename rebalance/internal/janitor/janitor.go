package janitor

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/backlog"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/erase"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/guardrail"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/maintenance"
	"github.com/shearpin/shearpin/rebalance/internal/mirror"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Parts are the dependencies of a janitor.
type Parts struct {
	System  *actors.System
	Limits  *cluster.Limits
	Log     *slog.Logger
	Members *catalog.Members
	Buckets *catalog.Buckets
	Store   store.Store
	// DivergedFolder is as in [cluster.Config].
	DivergedFolder string
	// TotalSave says that the timeout for saving a copy's changes to a file covers the whole save,
	// rather than the time without progress. It is true if the user has set that timeout, which is
	// [cluster.Limits].Apply.
	TotalSave bool

	Staleness *nodes.Staleness
	Workers   *nodes.Workers
	Creator   *nodes.Creator
	Demoter   *nodes.Demoter
	Engines   *nodes.Engines
	Eraser    *erase.Eraser
	Mirror    *mirror.Service
	Unknown   *nodes.UnknownBuckets
	Router    *nodes.Router
	Agents    *remote.Agents
	Retirer   *nodes.Retirer
	Guard     *nodes.Guard
	Health    *health.Monitor
	Needed    nodes.NeededNodes
	Guardrail *guardrail.Guard

	Publisher *publish.Publisher
	Findings  *findings.Records
	Events    *actors.Bus[cluster.Event]
	// Maintenance tells whether a maintenance window is open. The janitor postpones the reloading
	// of buckets until the window has ended.
	Maintenance *maintenance.Window
	// LiftFences is as in [repair.Env].
	LiftFences func(ctx context.Context, bucket string, nodes []string) (asked []string, err error)
	// Polls enables the periodic polls that check whether replicas keep up, independently of the
	// janitor's runs.
	Polls bool
	// Ended is called with the report of each run that was not interrupted.
	Ended func(cluster.JanitorReport)
}

// Janitor makes the copies and streams of buckets match their maps again, if that loses no data.
type Janitor struct {
	*Parts
	*repair.Repairer
	Standalone *Standalone
	// Demotions publishes an event when a janitor run has promoted replicas in place of a node's
	// actives. The event lets the manager move those actives back to the node later.
	Demotions actors.Bus[catalog.Failback]
	// Shortened publishes an event when the janitor has dropped replicas from a bucket's chains, so
	// that the manager can rebuild them.
	Shortened actors.Bus[ShortenedBucket]
	runs      atomic.Int64
	// storedStalls is what the store had when the manager started.
	storedStalls backlog.Stalls
}

// ShortenedBucket is the event that a repair has dropped replicas from a bucket's chains, so that
// these replicas have to be rebuilt. Its value is the bucket's name.
type ShortenedBucket string

// New returns a janitor. Its process must be started separately.
func New(parts *Parts) *Janitor {
	j := &Janitor{Parts: parts, Standalone: &Standalone{Parts: parts, logged: map[string]string{}}}
	j.Repairer = repair.New(repair.Env{
		Workers: repairWorkers{parts}, Maps: repairMaps{parts.Buckets, parts}, Saver: saver{parts}, Findings: parts.Findings,
		Limits: repair.Limits{Prepare: parts.Limits.Prepare, Query: parts.Limits.Query, Apply: parts.Limits.Apply}, Log: parts.Log,
		HandedOver: func(bucket string) []string { return parts.Members.Latest().Healing.HandedOver(bucket) },
		Polled:     j.recordPersistence,
		Health:     parts.Health,
		LiftFences: parts.LiftFences,
		MayBeEphemeral: func(ctx context.Context, bucket string) bool {
			config, err := parts.Creator.Config(ctx, bucket)
			return err != nil || config.Kind == cluster.Ephemeral // a wrong guess only costs some reads
		},
	})
	return j
}

// Runs returns how many times the janitor has run, for any reason.
func (j *Janitor) Runs() int { return int(j.runs.Load()) }

// Run makes the janitor run, and waits for its report.
func (j *Janitor) Run(ctx context.Context, request Request) (cluster.JanitorReport, error) {
	return actors.Call[cluster.JanitorReport](ctx, j.System.Whereis(Name), request)
}

// Process returns the actor that serves the janitor's [Request] messages, one at a time.
func (j *Janitor) Process() actors.Process {
	return &process{Janitor: j, log: j.Log.With("part", "janitor"), skipWait: func() {}}
}

type process struct {
	actors.Base
	*Janitor
	log   *slog.Logger
	queue []queuedRequest
	// from is the caller that is waiting for the current run.
	from *actors.From
	// cancel ends the current run. The field interrupts has the callers that are waiting for the
	// run to end.
	cancel     context.CancelFunc
	interrupts []actors.From
	// skipWait ends the current run's wait for unresponsive failed-over nodes.
	skipWait context.CancelFunc
}

// These values of [Request].Reason are used by several packages.
const (
	ReasonDemand   = "demand"
	ReasonReturned = "node returned"
	ReasonPeriodic = "periodic"
	ReasonOutdated = "outdated copies"
)

// Mode says how much a run does. A run with a higher mode can serve the requests for lower ones.
type Mode int8

// The modes. The zero value is Repair.
const (
	// Demote is for when a node comes back during a maintenance window or a rebalance. The node may
	// still be serving vbuckets that were failed over or deleted while it was away. The run stops
	// it from serving them, and tries to complete pending flushes and deletions. It skips the
	// repair of the buckets.
	Demote Mode = iota - 4
	// Resume is for a manager that starts during a maintenance window. The run resumes replication,
	// and repairs nothing else.
	Resume
	// Check only repairs a bucket if a quick check finds a problem. It is for periodic runs.
	Check
	// AfterFailover is like Check, unless a caller waits or vbuckets have no active.
	AfterFailover
	// Repair repairs each bucket in full.
	Repair
	// EnableTraffic is like Repair, but also enables the traffic that somebody else has disabled.
	EnableTraffic
)

// isRoutine reports whether runs with this mode may occur every few seconds. Such runs log less.
func (m Mode) isRoutine() bool { return m == Check || m == Demote }

// Request asks for a run. The answer is its report.
type Request struct {
	// Reason says why the janitor runs, for logs and reports.
	Reason string
	Mode   Mode
	// Buckets are the buckets to check; nil means all.
	Buckets []string
	// Discard lists the nodes whose surplus copies may be deleted, even if they have changes that
	// the active lacks. The janitor first saves those changes to a file.
	//
	// MustSave applies if saving isn't set up for such a node. If MustSave is set, the copy is kept
	// and the run fails. Otherwise the copy is deleted unsaved.
	Discard  []string
	MustSave bool
	// Unattended means that no caller is waiting for the result. The janitor then waits only
	// briefly for replications to connect, and leaves the slow ones to connect in the background.
	Unattended bool
}

// These constants say how long the janitor waits for a replication to connect. Waiting blocks all
// other repairs, so unattended runs use the short timeout. A run that a user has requested waits
// longer, because it can take 10 s until a failed connection is retried. A rebalance uses neither
// timeout, and waits as long as its moves would.
const (
	connectTimeout        = 3 * time.Second
	commandConnectTimeout = connectTimeout + 10*time.Second
)

// Interrupt asks the janitor to stop. It is answered when the current run has ended. Runs that have
// not started are refused.
type Interrupt struct{}

// errInterrupted is the error for queued janitor runs that an [Interrupt] has cancelled. For a run
// that had already started, it is only logged.
var errInterrupted = errors.New("the janitor was interrupted")

type queuedRequest struct {
	call Request
	from actors.From
}

type runEnded struct {
	report cluster.JanitorReport
	mode   Mode
}

func (p *process) HandleCall(c *actors.Context, from actors.From, msg any) error {
	switch m := msg.(type) {
	case Request:
		p.queue = append(p.queue, queuedRequest{m, from})
		p.skipWait()
		p.next(c)
	case Interrupt:
		p.interrupt(from)
	default:
		return p.Base.HandleCall(c, from, msg)
	}
	return nil
}

func (p *process) interrupt(from actors.From) {
	for _, q := range p.queue {
		q.from.Fail(errInterrupted)
	}
	p.queue = nil
	if p.from == nil {
		from.Reply(nil)
		return
	}
	p.interrupts = append(p.interrupts, from)
	p.cancel()
	p.skipWait()
}

func (p *process) HandleInfo(c *actors.Context, msg any) error {
	if p.handlePollMessage(c, msg) {
		return nil
	}
	m, ok := msg.(runEnded)
	if !ok {
		return p.Base.HandleInfo(c, msg)
	}
	m.report.Ended = c.Clock().Now()
	p.runs.Add(1)
	if len(p.interrupts) == 0 { // an interrupted run has not seen everything
		p.Ended(m.report)
	}
	p.logEnd(c, m.report, m.mode)
	p.Events.Publish(cluster.JanitorEnded{Report: m.report})
	p.from.Reply(m.report)
	p.from = nil
	for _, from := range p.interrupts {
		from.Reply(nil)
	}
	p.interrupts = nil
	p.next(c)
	return nil
}

// logEnd logs the end of a run, as a warning if it could not repair everything.
func (p *process) logEnd(c *actors.Context, report cluster.JanitorReport, mode Mode) {
	problem := report.Problem()
	fixes := report.Fixes()
	level := slog.LevelInfo
	switch {
	case len(p.interrupts) > 0 && errors.Is(problem, context.Canceled): // the next run does the rest
		problem = errInterrupted
	case problem != nil:
		level = slog.LevelWarn
	case fixes == 0 && mode.isRoutine():
		level = slog.LevelDebug
	}
	p.log.Log(c.Ctx(), level, "janitor_done", "reason", report.Reason, "fixes", fixes, "err", problem)
}

func (p *process) next(c *actors.Context) {
	if p.from != nil || len(p.queue) == 0 {
		return
	}
	q := p.queue[0]
	p.queue = p.queue[1:]
	p.from = &q.from
	report := cluster.JanitorReport{Reason: q.call.Reason, Started: c.Clock().Now()}
	level := slog.LevelInfo
	if q.call.Mode.isRoutine() {
		level = slog.LevelDebug
	}
	p.log.Log(c.Ctx(), level, "janitor_started", "reason", q.call.Reason)
	p.Events.Publish(cluster.JanitorStarted{Reason: q.call.Reason, At: report.Started})
	waiting, skipWait := context.WithCancel(c.Ctx())
	p.skipWait = skipWait
	p.cancel = workercmd.Go(c, func(ctx context.Context) any {
		defer skipWait()
		report.Buckets = p.run(ctx, waiting, q.call)
		return runEnded{report, q.call.Mode}
	})
}

// run does the work of one janitor run. The argument waiting is a second context: when it ends, the
// run stops waiting for unresponsive failed-over nodes, but otherwise continues.
func (p *process) run(ctx, waiting context.Context, request Request) (reports []cluster.JanitorBucketReport) {
	p.Retirer.DismissAgents(ctx)
	// Check the identity of each member's engine. The arguments are the nodes to skip: failed-over
	// nodes whose engines have stopped. Their agents back off before they try the engine again, and
	// waiting for them would delay the repairs.
	isStopped := func(node string) bool { return p.Health.Node(node).Problem == cluster.NodeRefused }
	p.Engines.IdentifyAll(ctx, lists.Keep(settings.NamesOf(p.Members.FailedOver()), isStopped)...)
	if docs, err := p.Buckets.List(ctx); err == nil { // the repair of the buckets reports the error
		p.Workers.StopForeign(ctx, docs)
	}
	var demoting task.Group // in parallel, because the repairs don't depend on it
	defer demoting.Wait()
	demoting.Go(func() {
		p.Eraser.Try(ctx)
		p.Demoter.DemoteFailedOver(ctx, false)
		// Also try the failed-over nodes that don't respond, because their agents may still be
		// reachable. This can take until a timeout, so skip it in runs for particular buckets,
		// which a rebalance starts once per bucket.
		if request.Buckets == nil && waiting.Err() == nil {
			p.Demoter.DemoteFailedOver(waiting, true)
		}
	})
	if p.Polls && request.Buckets == nil && request.Mode != AfterFailover {
		demoting.Go(func() { p.Unknown.Survey(ctx) })
	}
	buckets, work := request.Buckets, p.repair
	switch {
	case request.Mode == Demote:
		return nil
	case request.Mode == Resume:
		buckets, work = nil, p.resume
	case buckets == nil:
		p.Standalone.takeAll(ctx)
	}
	if buckets == nil {
		var err error
		if buckets, err = p.Buckets.Choose(ctx, nil); err != nil {
			reports = append(reports, cluster.JanitorBucketReport{Errs: []error{err}})
		}
	}
	return append(reports, repairStaggered(buckets, func(bucket string, awaitStart func()) cluster.JanitorBucketReport {
		return work(ctx, request, bucket, awaitStart)
	})...)
}

func (p *process) repair(ctx context.Context, request Request, bucket string, awaitStart func()) cluster.JanitorBucketReport {
	// A full repair starts a new epoch, which costs a write to the store even if nothing is wrong.
	// So the janitor's periodic runs first check whether there is anything to repair.
	options := repair.Options{
		OnlyIfNeeded: request.Mode == Check, Discard: request.Discard, MustSave: request.MustSave, AwaitStart: awaitStart,
	}
	if request.Mode == AfterFailover && request.Unattended {
		// After a failover, the rebuild of the replicas waits for the janitor. To save time, only
		// repair the bucket if a quick check finds a problem. But always repair it if some vbuckets
		// have no active, because the quick check doesn't report those as lost.
		doc, err := p.Buckets.Get(ctx, bucket)
		options.OnlyIfNeeded = err == nil &&
			!slices.ContainsFunc(doc.Map, func(c vbmap.Chain) bool { return c.Active() == vbmap.Undefined })
	}
	if !options.OnlyIfNeeded {
		// Buckets are repaired one after another. Wait for this bucket's turn now, so that the
		// repair doesn't read the map early and then work from an outdated one.
		awaitStart()
	}
	if request.Unattended {
		options.ConnectTimeout = connectTimeout
	} else if request.Mode == EnableTraffic {
		options.ConnectTimeout = commandConnectTimeout
		p.forgetAdmissions(ctx, bucket)
	}
	if doc, err := p.Buckets.Look(ctx, bucket); err == nil && request.Mode == Check {
		// One node is enough to notice a rival while there is nothing to repair. A repair asks all
		// of them before it changes anything, and reports the hold that either check has caused.
		_ = p.Staleness.CheckForRival(ctx, bucket, doc.Servers[:min(1, len(doc.Servers))])
	}
	options.Replaced = settings.NamesOf(p.Members.FailedOver())
	for _, erasure := range p.Eraser.Left() {
		if erasure.Bucket == bucket && !erasure.Deleted {
			options.Flushing = append(options.Flushing, erasure.Nodes...)
		}
	}
	result := p.Bucket(ctx, bucket, options)
	for node, vbs := range result.Demoted {
		p.Demotions.Publish(catalog.Failback{Node: node, Bucket: bucket, VBuckets: vbs})
	}
	if result.DroppedReplicas {
		p.Shortened.Publish(ShortenedBucket(bucket))
	}
	report := janitorReport(bucket, result)
	for i, err := range report.Errs {
		report.Errs[i] = p.Needed.ExplainFull(err)
	}
	if doc, err := p.Buckets.Get(ctx, bucket); err == nil {
		p.Router.Expect(bucket, doc.Map)
		p.handleRival(ctx, doc, report.Errs)
		p.ReleaseSnapshots(ctx, doc)
	}
	return report
}

// resume only opens missing streams.
func (p *process) resume(ctx context.Context, _ Request, bucket string, awaitStart func()) cluster.JanitorBucketReport {
	awaitStart()
	return janitorReport(bucket, p.Resume(ctx, bucket))
}

// Name is the name of the process.
const Name = "janitor"

// handleRival handles errors that show that another manager is replicating the bucket. It triggers
// a new check of the nodes' maps, and stops this manager's workers if the other manager has a newer
// map.
func (p *process) handleRival(ctx context.Context, doc store.BucketDoc, errs []error) {
	for _, err := range errs {
		var another *cluster.AnotherManagerError
		var older *cluster.StoreOlderError
		switch {
		case errors.As(err, &another):
			p.Staleness.Invalidate(doc.Name)
		case errors.As(err, &older) && older.Rival:
			for _, node := range doc.Servers {
				_ = p.Workers.Stop(ctx, doc.Name, node) // the next run tries again
			}
		}
	}
}

// Join adds the named nodes to a bucket's servers.
//
// The nodes may still have old copies. If readmit is true, those copies fill empty slots in the
// chains, where their histories are compatible. Any other old copies are kept, so that moves can
// reuse them.
func (j *Janitor) Join(ctx context.Context, bucket string, names []string, readmit bool) error {
	doc, err := j.Buckets.Get(ctx, bucket)
	if err != nil {
		return err
	}
	stored, err := j.Creator.Stored(ctx, bucket)
	if err != nil {
		return err
	}
	joining := lists.Exclude(names, doc.Servers...)
	if err := j.Creator.Join(ctx, joining, stored.BucketConfig); err != nil {
		return err
	}
	clients := doc.Clients
	servers := lists.Union(doc.Servers, joining)
	var changes []store.ChainChange
	if len(joining) > 0 {
		for _, node := range joining { // a joining node may have been failed over without noticing
			if err := j.Demoter.DemoteWithin(ctx, j.Limits.Query, bucket, node, nodes.LostBy(doc, node)); err != nil {
				return &cluster.NodeError{Node: node, Err: err}
			}
		}
		if err := j.shareManifest(ctx, bucket, servers, joining); err != nil {
			return err
		}
		j.MarkStale(bucket, stored.MissedTTLRaise(joining))
		if readmit {
			if changes, err = j.readmit(ctx, doc, joining); err != nil {
				return err
			}
		}
		j.Reserve(bucket, joining, nil)
		// The joining nodes may lack capabilities that the others have.
		clients.Capabilities = j.Publisher.Clients(ctx, bucket, clients.Capabilities, servers).Capabilities
	}
	_, err = j.Buckets.Update(ctx, bucket, func(d *store.BucketDoc) error {
		d.Servers, d.Clients = lists.Union(d.Servers, joining), clients
		for _, change := range changes {
			if d.Map[change.VB].Equal(change.Old) {
				d.Map[change.VB] = change.New
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	if len(changes) > 0 {
		j.Log.With("part", "rebalancer", "bucket", bucket).Info("copies_readmitted", "nodes", joining, "vbuckets", len(changes))
	}
	// If the bucket's maximum TTL was raised before these nodes joined, they may still have the old
	// value, and would apply it to their new copies. So correct them now.
	if err := j.Creator.ApplyRaisedTTL(ctx, bucket, names); err != nil {
		return err
	}
	return j.Workers.Start(ctx, bucket, servers)
}

// shareManifest sends the collections manifest to the given servers, but only fails if a joining
// node doesn't get it. Once a node has joined, any differences in its manifest may be merged into
// the bucket's, so it must not bring an outdated one.
func (j *Janitor) shareManifest(ctx context.Context, bucket string, servers, joining []string) error {
	err := j.Publisher.ShareManifest(ctx, bucket, servers)
	if err == nil {
		return nil
	}
	j.Log.With("part", "rebalancer", "bucket", bucket).Warn("collections_not_shared", "err", err)
	return j.Publisher.ShareManifest(ctx, bucket, joining)
}

// readmit finds the vbucket copies that the joining nodes still have from earlier, and that needn't
// be rebuilt. It returns the changes that put those copies back into their chains.
func (j *Janitor) readmit(ctx context.Context, doc store.BucketDoc, joining []string) ([]store.ChainChange, error) {
	if err := j.Workers.Start(ctx, doc.Name, joining); err != nil {
		return nil, err
	}
	return j.Readmit(ctx, doc, joining)
}
