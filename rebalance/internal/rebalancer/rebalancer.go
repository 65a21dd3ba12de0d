package rebalancer

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/progress"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// rebalancer is the process of one rebalance. It takes one bucket after another: prepares it, moves its vbuckets, and
// finishes it. It dies with the orchestrator.
type rebalancer struct {
	actors.Base
	*Parts
	account
	request Order
	parent  *actors.PID

	todo []string
	at   *bucketWork
	// mover moves the vbuckets of the current bucket. It may already have finished.
	mover *mover
	// unsubscribe stops the events from replications.
	unsubscribe func()
	// cancel ends the preparation or the finish of a bucket.
	cancel context.CancelFunc
	abort  abortMachine
	// over means that the parent was sent the report. The parent passes it on, and then ends this process.
	over bool
	// paused means that the next mover starts paused.
	paused bool
	needed nodes.NeededNodes
	// full are the nodes that are out of memory or disk space, and may block the moves.
	full map[string]*nodes.FullNode
}

// The messages that a rebalancer sends itself.
type (
	rebalanceBegin struct{}
	bucketsListed  struct {
		names  []string
		report cluster.Report
		err    error
	}
	bucketPrepared struct {
		work *bucketWork
		err  error
	}
	bucketFinished struct{ err error }
	// replicationNews is an event of a replication of any bucket.
	replicationNews struct{ event dcp.Event }
	// permissionEnded means that diverged copies may no longer be deleted.
	permissionEnded struct{ err error }
	// nodeDue means that a node that was down has had time to return.
	nodeDue struct{ node string }
	// fullDue means that it is time to poll a full node. fullLooked has its copies, or nil if it has not answered.
	fullDue    struct{ node string }
	fullLooked struct {
		node   string
		copies map[uint16]workercmd.Copy
	}
	// explained says why the rebalance has failed.
	explained struct{ err error }
)

func (r *rebalancer) Init(c *actors.Context) error {
	c.TrapExits()
	r.NodesChanged.Forward(c.Self(), nil)
	r.beginAccount(c)
	c.Continue(rebalanceBegin{})
	return nil
}

func (r *rebalancer) HandleCall(c *actors.Context, from actors.From, msg any) error {
	command, ok := msg.(Command)
	if r.over && ok {
		from.Fail(cluster.ErrNotRunning)
		return nil
	}
	if !ok {
		return r.Base.HandleCall(c, from, msg)
	}
	r.control(c, from, command)
	return r.goOn(c)
}

func (r *rebalancer) HandleInfo(c *actors.Context, msg any) error {
	if r.over {
		return nil
	}
	if err := r.handle(c, msg); err != nil {
		return err
	}
	return r.goOn(c)
}

func (r *rebalancer) handle(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case rebalanceBegin:
		report := r.report
		r.run(c, func(ctx context.Context) any {
			names, report, err := r.recordStart(ctx, report, r.request)
			return bucketsListed{names, report, err}
		})
	case bucketsListed:
		if m.err != nil {
			return r.end(c, m.err)
		}
		r.state.record()
		r.todo, r.report = m.names, m.report
		r.saveDraft()
		r.Events.Publish(cluster.RebalanceBegan{ID: r.report.ID, Buckets: m.names, Nodes: r.report.Nodes, At: c.Clock().Now()})
		r.machine.Listed(len(m.names), c.Clock().Now())
		r.needed.Names = lists.Union(r.report.Nodes.Keep, r.report.Nodes.Eject)
		for _, name := range r.needed.Names {
			switch is, err := r.needed.Judge(name, false); is {
			case nodes.Hopeless:
				return r.end(c, err)
			case nodes.MayReturn:
				c.SendAfter(r.needed.DownTimeout, nodeDue{name})
			}
		}
		return r.next(c)
	case bucketPrepared:
		return r.prepared(c, m)
	case bucketFinished:
		if m.err != nil {
			return r.end(c, m.err)
		}
		r.endBucket(c, nil)
		return r.next(c)
	case permissionEnded:
		return r.end(c, m.err)
	case replicationNews:
		if r.inMoves {
			r.mover.hear(c, &r.abort, m.event)
		}
	case cluster.NodeChanged:
		return r.nodeChanged(c, m.After.Node, false)
	case nodeDue:
		return r.nodeChanged(c, m.node, true)
	case fullDue:
		r.lookAtFull(c, m.node)
	case fullLooked:
		return r.fullLooked(c, m)
	case explained:
		return r.conclude(c, m.err)
	case nodes.NodeReturned:
		return r.obey(c, r.abort.nodeRestarted(m.Node))
	case Stop:
		r.stop(c)
	case ThrottleChanged, throttleDue, copiesWanted, copiesRead, backfillDone, moveEnded, moveAbortRefused, actors.Exit:
		if r.mover != nil {
			r.mover.take(c, m)
		}
	default:
		if !r.observe(c, msg) {
			return r.Base.HandleInfo(c, msg)
		}
	}
	return nil
}

func (r *rebalancer) run(c *actors.Context, f func(ctx context.Context) any) {
	r.cancel = workercmd.Go(c, f)
}

func (r *rebalancer) stop(c *actors.Context) {
	r.abort.stopping = true
	r.machine.Stop(c.Clock().Now())
	if r.inMoves {
		r.mover.stop(c)
		return
	}
	r.cancel()
}

// next starts the next bucket, or ends the rebalance.
func (r *rebalancer) next(c *actors.Context) error {
	switch {
	case r.abort.stopping:
		return r.end(c, cluster.ErrStopped)
	case len(r.todo) == 0:
		return r.complete(c)
	}
	name := r.todo[0]
	r.todo = r.todo[1:]
	now := c.Clock().Now()
	r.report.Buckets = append(r.report.Buckets, cluster.BucketReport{Name: name, Started: now})
	r.saveDraft()
	r.machine.BucketBegan(name, now)
	r.Events.Publish(cluster.BucketRebalanceStarted{ID: r.report.ID, Bucket: name, At: now})
	r.show(c)
	r.abort.nextBucket(name)
	r.prepare(c, name)
	return nil
}

// prepare gets a bucket ready to be moved.
func (r *rebalancer) prepare(c *actors.Context, name string) {
	r.at = &bucketWork{
		Parts: r.Parts, name: name, run: r.report.ID, keep: r.request.Keep, graceful: r.request.Graceful, planned: r.request.Plan, targets: r.request.Targets,
		rebuild: r.request.Rebuild, avoid: r.request.Avoid, returning: r.request.Returning, leaving: r.request.Leaving[name], repairAll: r.abort.preparing(),
	}
	work, report := r.at, r.report
	r.run(c, func(ctx context.Context) any {
		err := work.prepare(ctx)
		if err == nil {
			work.recordPlan(ctx, report)
		}
		return bucketPrepared{work, err}
	})
}

// obey carries out a verdict. After abortMoves, goOn ends the rebalance.
func (r *rebalancer) obey(c *actors.Context, v verdict) error {
	switch v.action {
	case abortMoves:
		r.mover.fail(c, v.cause)
	case abortWork:
		r.cancel()
		return r.end(c, v.cause)
	case reportNow:
		return r.conclude(c, v.cause)
	case prepareAgain:
		r.prepare(c, r.at.name)
	}
	return nil
}

// nodeChanged checks whether the rebalance can go on with a node. overdue means that the node has had enough time to return.
func (r *rebalancer) nodeChanged(c *actors.Context, name string, overdue bool) error {
	r.followFull(c, name)
	is, why := r.needed.Judge(name, r.inMoves)
	v := r.abort.nodeFailed(is, why, overdue)
	if v.action == awaitNode {
		c.SendAfter(r.needed.DownTimeout, nodeDue{name})
	}
	return r.obey(c, v)
}

// followFull starts to watch a node if it is full. Moves away from the node may relieve it, so only moves that bring it data count.
func (r *rebalancer) followFull(c *actors.Context, name string) {
	if r.inMoves && r.full[name] == nil && slices.Contains(r.needed.Names, name) && r.needed.Full(name) {
		r.full[name] = &nodes.FullNode{}
		r.lookAtFull(c, name)
	}
}

func (r *rebalancer) lookAtFull(c *actors.Context, name string) {
	if !r.inMoves || !r.needed.Full(name) {
		delete(r.full, name)
		return
	}
	bucket := r.at.name
	c.Go(func(ctx context.Context) any {
		answers, _ := r.Workers.Query(ctx, bucket, []string{name}) // no answer is no progress
		return fullLooked{name, answers[name].Copies}
	})
}

func (r *rebalancer) fullLooked(c *actors.Context, m fullLooked) error {
	full := r.full[m.node]
	if full == nil || !r.inMoves || r.abort.stopping {
		return nil
	}
	stuck := full.StuckFor(r.machine.ReceivedBy(m.node), m.copies, c.Clock().Now())
	if r.needed.Full(m.node) && stuck >= r.needed.FullTimeout(m.node, full) {
		return r.obey(c, r.abort.nodeFailed(nodes.Hopeless, nodes.DownError(nodes.NodeStatus(r.Health.Node(m.node)), nil), true))
	}
	c.SendAfter(tickPause, fullDue{m.node})
	return nil
}

// complete ends a rebalance that has finished all buckets.
func (r *rebalancer) complete(c *actors.Context) error {
	used := lists.Union(r.report.Nodes.Keep, r.report.Nodes.Eject)
	if r.request.Automatic() || !r.Members.MayDiscard(used) {
		return r.end(c, nil)
	}
	var done []string
	for _, b := range r.report.Buckets {
		done = append(done, b.Name)
	}
	r.run(c, func(ctx context.Context) any {
		all, err := r.Buckets.Choose(ctx, nil)
		if err != nil {
			return permissionEnded{err}
		}
		return permissionEnded{r.Members.EndDiscard(ctx, used, done, lists.Exclude(all, done...))}
	})
	return nil
}

func (r *rebalancer) prepared(c *actors.Context, m bucketPrepared) error {
	r.bucketReport().Discarded = append(r.bucketReport().Discarded, m.work.discarded...)
	if v := r.abort.prepared(m.err); v.action != carryOn {
		return r.obey(c, v)
	}
	b := r.bucketReport()
	b.Epoch, b.MovesPlanned = m.work.token.Epoch, len(m.work.plans)
	r.report.MovesPlanned += b.MovesPlanned
	r.saveDraft()
	r.machine.PlannedMoves(m.work.plans, c.Clock().Now())
	r.countItems(c, m.work.name, m.work.servers, m.work.plans)
	r.mover, r.inMoves = newMover(r.Parts, &r.account, m.work.name, m.work.token, m.work.plans), true
	r.abort.moves, r.abort.servers = r.mover.machine, m.work.servers
	// Subscribed before the first move starts, so that no crash is missed.
	r.unsubscribe = r.ReplicationEvents.Forward(c.Self(), func(e dcp.Event) any { return replicationNews{e} })
	r.Router.Expect(m.work.name, nil) // until the janitor has looked at the new map
	r.mover.begin(c, r.paused)
	r.full = map[string]*nodes.FullNode{}
	for _, name := range r.needed.Names {
		r.followFull(c, name)
	}
	return nil
}

// goOn continues with the bucket if its moves have just ended.
func (r *rebalancer) goOn(c *actors.Context) error {
	if r.inMoves && r.mover.over {
		return r.moved(c, r.mover.err)
	}
	return nil
}

// moved finishes the bucket, or ends the rebalance if the moves failed with err.
func (r *rebalancer) moved(c *actors.Context, err error) error {
	r.inMoves, r.abort.moves = false, nil
	r.unsubscribe()
	defer r.mover.logEnd() // so that the report does not wait for the log
	r.bucketReport().Leftovers = r.mover.leftovers
	r.at.dropAborted(r.mover.machine.AbortedMoves())
	r.bucketReport().Aborted = r.at.aborted
	if err != nil {
		return r.end(c, err)
	}
	r.machine.Finishing(c.Clock().Now())
	r.show(c)
	work := r.at
	r.run(c, func(ctx context.Context) any { return bucketFinished{work.finish(ctx)} })
	return nil
}

// end ends the rebalance. It does not wait for work under way, but may take a moment to find out which node is to blame.
func (r *rebalancer) end(c *actors.Context, err error) error {
	if err == nil || r.abort.stopping {
		return r.conclude(c, err)
	}
	wait, err := r.needed.Explain(err)
	if wait == nil {
		return r.conclude(c, err)
	}
	r.abort.blaming = true
	r.run(c, func(ctx context.Context) any { return explained{wait(ctx)} })
	return nil
}

// conclude completes the report and sends it.
func (r *rebalancer) conclude(c *actors.Context, err error) error {
	r.report.Ended = c.Clock().Now()
	r.countTraffic()
	r.endBucket(c, err)
	last := r.machine.Summary(r.report.Ended)
	r.state.ShowTotals(last)
	r.report.Fraction, r.report.Items, r.report.Bytes = last.Fraction, last.Items, last.Bytes
	r.report.Outcome, r.report.Err = r.abort.outcome(err)
	if aborted := progress.AbortedMoves(&r.report); err == nil && aborted != nil {
		r.report.Outcome, r.report.Err = cluster.Partial, aborted
	}
	progress.FinishReport(&r.report)
	r.over = true
	c.Send(r.parent, Ended{r.report, c.Self()})
	return nil
}

// Terminate ends the moves. They are linked, but a normal exit doesn't propagate over a link.
func (r *rebalancer) Terminate(c *actors.Context, _ error) {
	if r.mover != nil {
		r.mover.end(c)
	}
}

// control handles a command that the orchestrator passed on.
func (r *rebalancer) control(c *actors.Context, from actors.From, command Command) {
	switch o := command.(type) {
	case PauseMoves:
		r.paused = o.Paused
		r.machine.Pause(o.Paused, c.Clock().Now())
		if r.inMoves {
			r.mover.pause(c, o.Paused)
		}
		from.Reply(nil)
	case AbortMove:
		if !r.inMoves || r.at.name != o.Bucket {
			from.Fail(&cluster.AbortRefused{Bucket: o.Bucket, VB: o.VB, Err: cluster.ErrNotMoving})
			return
		}
		r.mover.abort(c, from, o)
	}
}

// recordStart decides which buckets and nodes take part, and records that the rebalance runs. Nothing is changed before that.
func (p *Parts) recordStart(ctx context.Context, report cluster.Report, request Order) ([]string, cluster.Report, error) {
	names, err := p.Buckets.Choose(ctx, request.Buckets)
	if request.Plan != nil {
		names = planner.BucketNames(request.Plan)
	}
	if err != nil {
		return nil, report, err
	}
	var servers []string
	for _, name := range names {
		doc, err := p.Buckets.Get(ctx, name)
		if err != nil {
			return nil, report, err
		}
		servers = lists.Union(servers, doc.Servers)
	}
	keep, err := p.Members.TargetNodes(request.Keep)
	if err != nil {
		return nil, report, err
	}
	kept := settings.NamesOf(keep)
	switch {
	case request.Plan != nil:
		kept = planner.NodeNames(request.Plan)
	case len(request.Graceful) > 0, request.Rebuild != planner.NoRebuild:
		kept = lists.Exclude(servers, request.Graceful...)
	}
	report.Nodes.Failed = settings.NamesOf(p.Members.FailedOver())
	progress.DescribeNodes(&report, servers, kept)
	if len(request.Graceful) > 0 {
		report.Type = cluster.GracefulFailoverType
	} else if request.Rebuild != planner.NoRebuild {
		report.Type = cluster.RebuildType
	}
	return names, report, p.Records.Begin(ctx, request, report)
}
