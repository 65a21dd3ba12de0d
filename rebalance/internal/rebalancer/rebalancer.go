package rebalancer

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/progress"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// rebalancer is the process of one rebalance. It takes one bucket after another: prepares it, moves
// its vbuckets, and finishes it. It dies with the orchestrator.
type rebalancer struct {
	actors.Base
	*Tracker
	records Records
	order   Order
	parent  *actors.PID

	// pending are the buckets that have not begun, and current is the one in progress.
	pending []string
	current *bucketWork
	// discarded lists, by bucket, the diverged copies that [bucketWork.rejoinAll] deleted in the
	// later buckets at the start of the rebalance. Each entry goes into its bucket's report when
	// that bucket's turn comes. The map is nil until the first preparation has ended.
	discarded map[string]cluster.Divergence
	// earlier is only set for a handover. It has the state of each bucket's copies from when the
	// handover began: see [Parts.readEarlier].
	earlier map[string]nodeCopies
	// mover moves the vbuckets of the current bucket. It may already have finished.
	mover *Mover
	// cancel cancels the current background work, such as preparing or finishing a bucket.
	cancel context.CancelFunc
	abort  abortMachine
	// over means that this process has sent [Ended] to its parent process, and is waiting to be
	// stopped.
	over bool
	// paused means that the moves are paused. It carries the pause over from one bucket's [Mover]
	// to the next.
	paused bool
	needed nodes.NeededNodes
	// full are the nodes that are out of memory or disk space, and may block the moves.
	full map[string]*nodes.FullNode
}

// The messages that a rebalancer sends itself.
type (
	rebalanceBegin struct{}
	bucketsListed  struct {
		names   []string
		report  cluster.Report
		earlier map[string]nodeCopies
		err     error
	}
	bucketPrepared struct {
		work      *bucketWork
		discarded map[string]cluster.Divergence
		flushes   flushes
		err       error
	}
	bucketFinished struct{ err error }
	// discardEnded is the result of revoking an operator's permission to delete diverged copies,
	// which [rebalancer.complete] does in the background.
	discardEnded struct{ err error }
	// nodeDue means that a node that was down has had time to return.
	nodeDue struct{ node string }
	// fullDue means that it is time to poll a node that is out of memory or disk space. fullPolled
	// carries the node's copies, or nil if the node has not answered.
	fullDue    struct{ node string }
	fullPolled struct {
		node   string
		copies map[uint16]workercmd.Copy
	}
	// explained is the result of the background search for the node that caused the rebalance to
	// fail. It carries the error to report.
	explained struct{ err error }
)

func (r *rebalancer) Init(c *actors.Context) error {
	c.TrapExits()
	r.abort.skips = r.order.Kind.skipsRefused()
	r.NodesChanged.Forward(c.Self(), nil)
	r.Begin(c)
	c.Continue(rebalanceBegin{})
	return nil
}

func (r *rebalancer) HandleCall(c *actors.Context, from actors.From, msg any) error {
	command, ok := msg.(Command)
	switch {
	case !ok:
		return r.Base.HandleCall(c, from, msg)
	case r.over:
		from.Fail(cluster.ErrNotRunning)
		return nil
	}
	r.control(c, from, command)
	return r.checkMovesOver(c)
}

func (r *rebalancer) HandleInfo(c *actors.Context, msg any) error {
	if r.over {
		return nil
	}
	if err := r.handle(c, msg); err != nil {
		return err
	}
	return r.checkMovesOver(c)
}

func (r *rebalancer) handle(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case rebalanceBegin:
		report := r.report
		r.run(c, func(ctx context.Context) any {
			names, report, err := r.recordStart(ctx, r.records, report, r.order)
			return bucketsListed{names, report, r.readEarlier(ctx, r.order, names), err}
		})
	case bucketsListed:
		return r.handleBucketList(c, m)
	case bucketPrepared:
		return r.handlePrepared(c, m)
	case bucketFinished:
		if m.err != nil {
			return r.end(c, m.err)
		}
		if r.current.refusal != nil {
			return r.apply(c, r.abort.skip(r.current.refusal))
		}
		r.endBucket(c, nil)
		return r.next(c)
	case discardEnded:
		return r.end(c, m.err)
	case cluster.NodeChanged:
		return r.handleNodeChanged(c, m.After.Node, false)
	case nodeDue:
		return r.handleNodeChanged(c, m.node, true)
	case fullDue:
		r.pollFull(c, m.node)
	case fullPolled:
		return r.handleFullNodePoll(c, m)
	case flushesDue:
		r.readFlushes(c, m.last)
	case flushes:
		r.handleFlushes(c, m)
	case explained:
		return r.conclude(c, m.err)
	case nodes.NodeReturned:
		return r.apply(c, r.abort.handleNodeRestarted(m.Node))
	case Stop:
		r.stop(c)
	case ThrottleChanged, replicationEvent, checkDue, copiesWanted, copiesRead,
		backfillDone, moveAwaitsDisk, moveReady, movesSwitched, moveEnded, moveAbortRefused, actors.Exit:
		if r.mover != nil {
			r.mover.Handle(c, m)
		}
	default:
		if !r.observe(c, msg) {
			return r.Base.HandleInfo(c, msg)
		}
	}
	return nil
}

// handleBucketList begins the first bucket, once the rebalance is recorded in the store.
func (r *rebalancer) handleBucketList(c *actors.Context, m bucketsListed) error {
	if m.err != nil {
		return r.end(c, m.err)
	}
	r.state.change(func(v *RunView) { v.Recorded = true })
	r.pending, r.report, r.earlier = m.names, m.report, m.earlier
	r.saveDraft()
	r.Events.Publish(cluster.RebalanceBegan{ID: r.report.ID, Buckets: m.names, Nodes: r.report.Nodes, At: c.Clock().Now()})
	r.machine.Listed(len(m.names), c.Clock().Now())
	r.needed.Names = lists.Union(r.report.Nodes.Keep, r.report.Nodes.Eject)
	for _, name := range r.needed.Names {
		switch verdict, err := r.needed.Judge(name, false); verdict {
		case nodes.Hopeless:
			return r.end(c, err)
		case nodes.MayReturn:
			c.SendAfter(r.needed.DownTimeout, nodeDue{name})
		}
	}
	return r.next(c)
}

// run calls f in a goroutine, and delivers its result to this process as a message. Calling
// r.cancel cancels f's context.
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
	case len(r.pending) == 0:
		return r.complete(c)
	}
	name := r.pending[0]
	r.pending = r.pending[1:]
	r.BeginBucket(c, name)
	r.bucketReport().Discarded = r.discarded[name]
	r.abort.nextBucket(name)
	r.prepare(c, name)
	return nil
}

// prepare gets a bucket ready to be moved.
func (r *rebalancer) prepare(c *actors.Context, name string) {
	r.current = &bucketWork{Parts: r.Parts, order: r.order, name: name, run: r.report.ID, repairAll: r.abort.beginPreparation()}
	r.current.stage = len(r.report.Buckets) - 1
	work, report := r.current, r.report
	var later []string
	if r.discarded == nil {
		later = r.pending
	}
	r.run(c, func(ctx context.Context) any {
		discarded, err := work.rejoinAll(ctx, later)
		if err == nil {
			err = work.prepare(ctx)
		}
		if err == nil {
			work.recordPlan(ctx, r.records, report)
		}
		prepared := bucketPrepared{work: work, discarded: discarded, err: err}
		if err == nil && work.order.Kind == Handover {
			prepared.flushes = work.awaitFlushes(ctx)
		}
		return prepared
	})
}

// apply carries out a decision of the [abortMachine]. If the decision is to abort the moves, the
// rebalance itself only ends afterwards, in [rebalancer.checkMovesOver].
func (r *rebalancer) apply(c *actors.Context, v verdict) error {
	switch v.action {
	case abortMoves:
		r.mover.fail(c, v.cause)
	case abortWork:
		r.cancel()
		return r.end(c, v.cause)
	case reportNow:
		return r.conclude(c, v.cause)
	case prepareAgain:
		r.prepare(c, r.current.name)
	case skipBucket:
		r.log.Warn("bucket_skipped", "bucket", r.current.name, "err", v.cause)
		r.endBucket(c, v.cause)
		return r.next(c)
	}
	return nil
}

// handleNodeChanged checks a node's health, and aborts the rebalance if it can't continue. If no
// moves are running, a node that may just be restarting is given some time. When that time is up,
// the function is called again with overdue set.
func (r *rebalancer) handleNodeChanged(c *actors.Context, name string, overdue bool) error {
	r.watchIfFull(c, name)
	verdict, why := r.needed.Judge(name, r.inMoves)
	v := r.abort.handleNodeFailed(verdict, why, overdue)
	if v.action == awaitNode {
		c.SendAfter(r.needed.DownTimeout, nodeDue{name})
	}
	return r.apply(c, v)
}

// watchIfFull starts to poll a node if it has run out of memory or disk space. That alone doesn't
// end the rebalance, because moving vbuckets off the node may free some. The polls check that the
// moves onto the node still make progress.
func (r *rebalancer) watchIfFull(c *actors.Context, name string) {
	if r.inMoves && r.full[name] == nil && slices.Contains(r.needed.Names, name) && r.needed.Full(name) {
		r.full[name] = &nodes.FullNode{}
		r.pollFull(c, name)
	}
}

func (r *rebalancer) pollFull(c *actors.Context, name string) {
	if !r.inMoves || !r.needed.Full(name) {
		delete(r.full, name)
		return
	}
	bucket := r.current.name
	c.Go(func(ctx context.Context) any {
		answers, _ := r.Workers.Query(ctx, bucket, []string{name}) // a missing answer counts as no progress
		return fullPolled{name, answers[name].Copies}
	})
}

func (r *rebalancer) handleFullNodePoll(c *actors.Context, m fullPolled) error {
	full := r.full[m.node]
	if full == nil || !r.inMoves || r.abort.stopping {
		return nil
	}
	stuck := full.StuckFor(r.machine.ReceivedBy(m.node), m.copies, c.Clock().Now())
	if r.needed.Full(m.node) && stuck >= r.needed.FullTimeout(m.node, full) {
		return r.apply(c, r.abort.handleNodeFailed(nodes.Hopeless, nodes.DownError(nodes.NodeStatus(r.Health.Node(m.node)), nil), true))
	}
	c.SendAfter(tickInterval, fullDue{m.node})
	return nil
}

// complete ends a rebalance that has been through all its buckets.
//
// An operator's permission to delete diverged copies is good for one rebalance of each bucket, so
// it is revoked here for the finished buckets. Automatic rebalances, rebuilds, and rebalances that
// have skipped a bucket don't use it up.
func (r *rebalancer) complete(c *actors.Context) error {
	used := lists.Union(r.report.Nodes.Keep, r.report.Nodes.Eject)
	if r.abort.refused != nil || r.order.Kind.Automatic() || r.order.Kind.Rebuilds() || !r.Members.MayDiscard(used) {
		return r.end(c, nil)
	}
	var done []string
	for _, b := range r.report.Buckets {
		done = append(done, b.Name)
	}
	r.run(c, func(ctx context.Context) any {
		all, err := r.Buckets.Choose(ctx, nil)
		if err != nil {
			return discardEnded{err}
		}
		return discardEnded{r.Members.EndDiscard(ctx, used, done, lists.Exclude(all, done...))}
	})
	return nil
}

func (r *rebalancer) handlePrepared(c *actors.Context, m bucketPrepared) error {
	if r.discarded == nil {
		r.discarded = m.discarded
	}
	r.bucketReport().Discarded = append(r.bucketReport().Discarded, m.work.discarded...)
	if v := r.abort.handlePrepared(m.err); v.action != carryOn {
		return r.apply(c, v)
	}
	b := r.bucketReport()
	b.Epoch = m.work.token.Epoch
	b.MovesPlanned = len(m.work.plans)
	b.Evicts = m.work.evicts
	b.InDoubt = m.work.inDoubt
	r.report.MovesPlanned += b.MovesPlanned
	r.saveDraft()
	r.machine.PlannedMoves(m.work.plans, c.Clock().Now())
	r.countItems(c, m.work)
	r.mover = NewMover(r.Tracker, m.work.name, m.work.servers, m.work.token, m.work.plans)
	if r.order.Kind == Handover {
		r.mover.machine.Hurry()
		r.handleFlushes(c, m.flushes)
	}
	for _, node := range m.work.servers {
		r.mover.machine.FitQuota(r.Health.Memory(node, m.work.name).Quota)
	}
	r.mover.recheck = m.work.recheck
	r.inMoves, r.abort.moving = true, true
	r.Router.Expect(m.work.name, nil) // the metrics expect no replications until the janitor has checked the new map
	r.mover.Begin(c, r.paused)
	r.full = map[string]*nodes.FullNode{}
	for _, name := range r.needed.Names {
		r.watchIfFull(c, name)
	}
	return nil
}

// checkMovesOver continues with the bucket if its moves have just ended.
func (r *rebalancer) checkMovesOver(c *actors.Context) error {
	if r.inMoves && r.mover.Over {
		return r.handleMovesDone(c, r.mover.Err)
	}
	return nil
}

// handleMovesDone finishes the bucket, or ends the rebalance if the moves failed with err.
func (r *rebalancer) handleMovesDone(c *actors.Context, err error) error {
	r.inMoves, r.abort.moving = false, false
	defer r.mover.logEnd() // so that the report does not wait for the log
	r.bucketReport().Leftovers = r.mover.Leftovers
	r.current.dropAborted(r.mover.machine.AbortedMoves())
	r.bucketReport().Aborted = r.current.aborted
	if err != nil {
		return r.end(c, err)
	}
	r.machine.Finishing(c.Clock().Now())
	r.show(c)
	work := r.current
	r.run(c, func(ctx context.Context) any { return bucketFinished{work.finish(ctx)} })
	return nil
}

// end ends the rebalance, without waiting for work in progress. If the rebalance has failed, end
// may first take a moment to find out which node caused the failure.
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
	r.report.Fraction = last.Fraction
	r.report.Items = last.Items
	r.report.Bytes = last.Bytes
	r.report.Outcome, r.report.Err = r.abort.outcome(err)
	if aborted := progress.AbortedMoves(&r.report); r.report.Err == nil && aborted != nil {
		r.report.Outcome, r.report.Err = cluster.Partial, aborted
	}
	progress.FinishReport(&r.report)
	r.over = true
	c.Send(r.parent, Ended{r.report, c.Self()})
	return nil
}

// Terminate ends the moves. Their process is linked to the rebalancer, but a normal exit doesn't
// propagate over a link.
func (r *rebalancer) Terminate(c *actors.Context, _ error) {
	if r.mover != nil {
		r.mover.End(c)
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
		if !r.inMoves || r.current.name != o.Bucket {
			from.Fail(&cluster.AbortRefused{Bucket: o.Bucket, VB: o.VB, Err: cluster.ErrNotMoving})
			return
		}
		r.mover.abort(c, from, o.VB)
	}
}

// recordStart chooses the buckets and nodes that take part in the rebalance, and writes to the
// store that the rebalance is running. The rebalance changes nothing in the cluster until that
// write is done.
func (p *Parts) recordStart(ctx context.Context, records Records, report cluster.Report, order Order) ([]string, cluster.Report, error) {
	names, err := p.Buckets.Choose(ctx, order.Buckets)
	if order.Plan != nil {
		names = planner.BucketNames(order.Plan)
	}
	if err != nil {
		return nil, report, err
	}
	var servers []string
	var docs []store.BucketDoc
	for _, name := range names {
		doc, err := p.Buckets.Get(ctx, name)
		if err != nil {
			return nil, report, err
		}
		servers, docs = lists.Union(servers, doc.Servers), append(docs, doc)
	}
	if order.Kind == KeepCopy {
		names = slices.Repeat(names, order.Chosen.stages())
	} else if order.Kind.Rebuilds() {
		names = p.Planner.LeastWorkFirst(ctx, docs, order.Rebuild, order.Avoid)
	}
	keep, err := p.Members.TargetNodes(order.Keep)
	if order.Kind == Return && len(order.Keep) > 0 { // a failed-over node stays in the buckets that have waited for it
		keep, err = p.Members.Named(order.Keep)
	}
	if err != nil {
		return nil, report, err
	}
	kept := settings.NamesOf(keep)
	switch {
	case order.Plan != nil:
		kept = planner.NodeNames(order.Plan)
	case !order.Kind.Balances():
		kept = lists.Exclude(servers, order.Graceful...)
	}
	report.Nodes.Failed = settings.NamesOf(p.Members.FailedOver())
	report.Remove, report.OnlyBuckets = slices.Clone(order.Remove), slices.Clone(order.Buckets)
	progress.DescribeNodes(&report, servers, kept)
	if order.Kind == GracefulFailover {
		report.Type = cluster.GracefulFailoverType
	} else if order.Kind.Rebuilds() {
		report.Type = cluster.RebuildType
	}
	return names, report, records.Begin(ctx, order, report)
}
