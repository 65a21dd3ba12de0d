package healing

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Name is the name of the process.
const Name = "auto_failover"

// Process returns the process that carries out the decisions of the state machines.
func (s *Service) Process() actors.Process {
	return &process{Service: s, memory: newMemory(), cancel: map[kind]context.CancelFunc{}, log: s.Log.With("part", Name)}
}

// PollNow makes the process look at the cluster at once.
func PollNow(system *actors.System) { system.Whereis(Name).Send(pollDue{}) }

type process struct {
	actors.Base
	*Service
	log     *slog.Logger
	machine machine
	timer   actors.Timer
	probes  probes
	memory  *memory
	// survey has the facts that are slow to gather, and that are needed to decide whether a machine
	// may stop. They are gathered in the background, and this is the latest result. isSurveying
	// means that the next one is being gathered.
	survey      survey
	isSurveying bool
	// The field operatorRun is the ID of the last rebalance that an operator started, other than a
	// KeepCopy. The field replaced is the scheduled rebuild of replicas that this rebalance
	// superseded. [rebalanceEnded] may reinstate the rebuild if the rebalance fails.
	operatorRun string
	replaced    *catalog.PendingRebuild
	// cancel holds, for each kind of [step], the function that cancels the latest one that the
	// manager started by itself.
	cancel map[kind]context.CancelFunc
	// edits is the queue of changes to the stored [catalog.Healing]. A change stays in the queue
	// until its write has ended, so a write is running exactly while the queue isn't empty.
	edits []func(*catalog.Healing)
}

// The messages that the [process] actor receives, in addition to some cluster events.
type (
	pollDue struct{}
	probed  struct {
		probe     *probe
		witnesses []string
	}
	// A decided message announces that a failover is starting. A tried message carries the result
	// of an attempted failover.
	decided struct{ plan plan }
	tried   struct {
		nodes []string
		plan  plan
		err   error
	}
	// reconcileCall carries a call of [Service.Reconcile]. If it starts a [step] that isn't
	// automatic, that step is cancelled when ctx ends.
	reconcileCall struct {
		ctx  context.Context
		goal *goal
	}
	// stepTaken means that a [step] has either finished or started a rebalance. In the latter case,
	// run is that rebalance. If a call of [Service.Reconcile] is waiting for the result, caller
	// identifies it.
	stepTaken struct {
		*decision
		caller actors.From
		run    *orchestrator.Run
		err    error
	}
	// runEnded means that the rebalance of a step has ended. Its report is nil if the orchestrator
	// has died.
	runEnded struct {
		step      *step
		report    *cluster.Report
		wasPaused bool
	}
	// edited reports the result of writing queued changes of [catalog.Healing] to the store. Its
	// edits field is the number of changes in that write.
	edited struct {
		edits int
		err   error
	}
)

func (p *process) Init(c *actors.Context) error {
	p.decision.Store(nil)
	p.Events.Forward(c.Self(), func(e cluster.Event) any {
		switch e.(type) {
		case cluster.NodeChanged:
			return pollDue{}
		case cluster.RebalanceBegan:
			return e
		}
		return nil
	})
	p.Orchestrator.Runs.Forward(c.Self(), nil)
	p.Failovers.Automatic.Forward(c.Self(), nil)
	p.Janitor.Demotions.Forward(c.Self(), nil)
	p.Janitor.Shortened.Forward(c.Self(), nil)
	p.timer = c.SendAfter(0, pollDue{})
	c.SendAfter(pollInterval, clocksDue{})
	return nil
}

func (p *process) HandleInfo(c *actors.Context, msg any) error {
	now := c.Clock().Now()
	switch m := msg.(type) {
	case pollDue:
		p.poll(c, now)
	case clocksDue:
		p.checkClocks(c)
	case clocksChecked:
		c.SendAfter(clockInterval, clocksDue{})
	case probed:
		if m.probe.recordWitnesses(m.witnesses) {
			p.poll(c, now)
		}
	case decided:
		p.machine.decide(m.plan, nil)
	case tried:
		if errors.Is(m.err, errRecovered) {
			p.machine.checking = false
		} else {
			p.machine.handleCheckResult(m.nodes, m.plan, m.err, now)
		}
		if m.err == nil {
			p.announce(c) // announce it now, because the next snapshot clears the decision
			p.poll(c, now)
		}
	case stepTaken:
		p.handleStepTaken(c, m)
	case runEnded:
		err := errPreempted
		if m.report != nil {
			err = resultOf(m.report)
		}
		p.endStep(c, m.step, m.report, err)
		p.memory.keepPause(m.step, m.wasPaused && m.report != nil && m.report.Outcome == cluster.Failed)
	case releaseEnded:
		m.progress.handle(m.event)
	case survey:
		p.survey, p.isSurveying = m, false
	case catalog.Failback:
		if addsBack(p.current()) {
			p.record(c, func(h *catalog.Healing) { h.ExpectFailback(m, now) })
		}
	case janitor.ShortenedBucket:
		if p.current().Mode == cluster.AutoFailoverOn {
			p.record(c, func(h *catalog.Healing) {
				h.Rebuild = cmp.Or(h.Rebuild, &catalog.PendingRebuild{Since: now.UTC().Round(0)})
			})
		}
	case edited:
		if m.err != nil {
			p.log.Warn("incident_not_saved", "err", m.err)
		}
		p.edits = p.edits[m.edits:]
		p.save(c)
	case cluster.FailoverEnded:
		p.record(c, func(h *catalog.Healing) {
			h.AddFailoverStep(m.Report.Ended, outcome(&m.Report, h.Return(m.Report.Nodes[0]).Planned))
		})
	case cluster.RebalanceBegan:
		if docs, err := p.Buckets.List(c.Ctx()); err != nil { // the rebuild stays pending, and will find out what is left to build
			p.log.Warn("buckets_unreadable", "err", err)
		} else if m.ID == p.operatorRun {
			p.record(c, func(h *catalog.Healing) { rebalanceBegan(h, m, docs) })
		}
	case orchestrator.RunEvent:
		p.handleRunEvent(c, m)
	default:
		return p.Base.HandleInfo(c, msg)
	}
	p.announce(c)
	return nil
}

func (p *process) HandleCall(c *actors.Context, from actors.From, msg any) error {
	call, ok := msg.(reconcileCall)
	if !ok {
		return p.Base.HandleCall(c, from, msg)
	}
	f, err := p.gatherFacts(c.Ctx(), c.Clock().Now(), call.goal)
	if err := cmp.Or(err, context.Cause(call.ctx)); err != nil {
		from.Fail(err)
		return nil
	}
	call.goal.compare(f)
	if d := p.heal(c, f); d.step == nil || d.step.kind.isAutomatic() {
		from.Reply(d.result)
	} else {
		context.AfterFunc(call.ctx, p.beginStep(c, d, from))
	}
	p.announce(c)
	return nil
}

// poll takes a snapshot, and starts any work that is due.
func (p *process) poll(c *actors.Context, now time.Time) {
	p.timer.Stop()
	defer func() { p.timer = c.SendAfter(p.untilPoll(), pollDue{}) }()
	f, err := p.gatherFacts(c.Ctx(), now, nil)
	if err != nil {
		p.log.Warn("buckets_unreadable", "err", err)
		return
	}
	p.heal(c, f)
}

func (p *process) untilPoll() time.Duration {
	for name, progress := range p.memory.stops {
		if progress.phase != stopReleased && p.latestDecision().queued[name] == nil {
			return min(p.machine.wait(), stopPollInterval)
		}
	}
	return p.machine.wait()
}

// heal decides what to do about the given [facts], and acts on that. It starts checking a failover
// if one is due, replies to the nodes that have asked to stop, and begins the next automatic
// [step]. A step for [Service.Reconcile] is only returned in the [decision], for the caller to
// begin.
func (p *process) heal(c *actors.Context, f *facts) *decision {
	if f.Settings.Mode == cluster.AutoFailoverOff {
		p.machine = machine{checking: p.machine.checking}
	} else {
		for _, order := range p.probes.findWitnesses(f) {
			c.Go(func(ctx context.Context) any {
				return probed{order.probe, witnessesAmong(p.probe(ctx, wire.Probe{Node: order.node}, order.agents))}
			})
		}
		f.Evacuates = p.memory.running[diskStep] != nil
		if nodes := p.machine.observe(f); nodes != nil {
			p.begin(c, f, nodes)
		} else if awaited := p.machine.awaitedNodes(); len(awaited) > 0 {
			health.CheckNow(c.System(), awaited)
		}
	}
	f.Survey = p.survey
	for _, name := range p.memory.observe(f) {
		p.record(c, func(h *catalog.Healing) { h.CountCrash(name, f.At) })
	}
	p.keepSurveying(c, f)
	f.Unsettled = p.machine.checking || len(p.edits) > 0
	if why := f.refusalOver(); why != "" && len(p.edits) == 0 {
		p.record(c, func(h *catalog.Healing) { endRefusal(h, f.At, why) })
	}
	if !f.Unsettled && slices.ContainsFunc(f.Failbacks, f.isObsolete) {
		obsolete := slices.DeleteFunc(slices.Clone(f.Failbacks), func(p catalog.Failback) bool { return !f.isObsolete(p) })
		p.record(c, func(h *catalog.Healing) { endFailbacks(h, obsolete) })
	}
	if f.mayReleaseCount() && len(p.memory.running) == 0 {
		p.record(c, func(h *catalog.Healing) { releaseCount(h, f) })
	}
	d := decide(f, p.memory)
	if why := d.rebuildWaitsFor(); why != "" && why != p.latestDecision().rebuildWaitsFor() {
		if errors.Is(d.rebuildWait(), errReturnIsFaster) { // this is normal during a long return
			p.log.Info("rebuild_waits", "reason", why)
		} else {
			p.log.Warn("rebuild_waits", "reason", why)
		}
	}
	p.latest.Store(d)
	p.serveStops(c, d)
	if d.abandonsReturn() {
		p.cancel[returnStep]()
	}
	if d.stopsHealing && p.memory.running[persistStep] != nil {
		p.cancel[persistStep]()
	}
	if d.step != nil && d.step.kind.isAutomatic() {
		p.cancel[d.step.kind] = p.beginStep(c, d, actors.From{})
	}
	return d
}

func (p *process) beginStep(c *actors.Context, d *decision, caller actors.From) context.CancelFunc {
	p.memory.handleBegin(d.step)
	return workercmd.Go(c, func(ctx context.Context) any {
		run, err := p.take(ctx, d.step)
		return stepTaken{d, caller, run, err}
	})
}

func (p *process) handleStepTaken(c *actors.Context, m stepTaken) {
	switch {
	case m.err == nil, errors.Is(m.err, errPreempted):
	case m.step.kind == returnStep:
		p.log.Warn("node_not_added_back", "node", m.step.nodes[0], "err", m.err)
	case m.step.kind == failbackStep:
		p.log.Info("failback_postponed", "err", m.err)
	case !m.step.kind.isAutomatic():
		p.Log.With("part", "orchestrator").Info("reconcile_step_failed", "step", m.step.String(), "err", m.err)
	}
	if m.err != nil || m.run == nil {
		p.endStep(c, m.step, nil, m.err)
	} else {
		c.Go(func(ctx context.Context) any {
			report, _ := m.run.Wait(ctx) // the supervisor reports why the orchestrator has died
			return runEnded{m.step, report, m.run.IsPaused()}
		})
	}
	if !m.step.kind.isAutomatic() {
		m.explain(m.step, "has begun")
		m.caller.Reply(m.result)
	}
}

func (p *process) endStep(c *actors.Context, s *step, report *cluster.Report, err error) {
	now := c.Clock().Now()
	p.memory.handleEnd(s, err, report != nil, now)
	if last := p.memory.failures[s.subject()]; s.kind.isAutomatic() && !errors.Is(err, errPreempted) {
		p.record(c, func(h *catalog.Healing) { recordEnd(h, s, report, last, now) })
	}
}

func (p *process) begin(c *actors.Context, f *facts, nodes []string) {
	self := c.Self()
	a := &attempt{
		nodes: nodes, basis: *f, seen: p.machine.outageSteps(nodes), decided: func(p plan) { self.Send(decided{p}) },
		dryRunFirst: f.State != cluster.Idle || f.Retry != "" || p.machine.decision != nil,
	}
	c.Go(func(ctx context.Context) any {
		result, err := p.try(ctx, a)
		return tried{nodes, result, err}
	})
}

// announce logs and publishes the latest decision about a failover, if that decision is new. If it
// is a refusal, announce also records it as an incident.
func (p *process) announce(c *actors.Context) {
	d := p.machine.decision
	if d == p.decision.Swap(d) || d == nil {
		return
	}
	p.log.Warn("auto_failover_decided", "nodes", d.Nodes, "refused", string(d.Refused), "reason", d.Reason)
	p.Events.Publish(*d)
	if seen := p.machine.outageSteps(d.Nodes); d.Refused != "" && p.machine.last.Settings.Mode == cluster.AutoFailoverOn {
		toDo := p.machine.last.remedy(d)
		p.record(c, func(h *catalog.Healing) { recordRefusal(h, d, seen, toDo) })
	}
}

// handleRunEvent updates the stored [catalog.Healing] when a rebalance starts or ends. An automatic
// rebuild of replicas is noted in the failover's timeline. An operator's rebalance supersedes work
// that the manager had scheduled.
func (p *process) handleRunEvent(c *actors.Context, run orchestrator.RunEvent) {
	started, isStart := run.Event.(cluster.RebalanceStarted)
	ended, isEnd := run.Event.(cluster.RebalanceEnded)
	pending, active := p.Members.Latest().Healing.Rebuild, p.Members.Active()
	switch {
	case isStart && run.Kind == rebalancer.Rebuild && pending != nil:
		p.record(c, func(h *catalog.Healing) {
			h.AddFailoverStep(started.At, "rebalance "+started.ID+" has begun to rebuild the replicas")
		})
	case run.Kind.Automatic(), run.Kind == rebalancer.KeepCopy: // only an operator's other rebalances replace the pending work
	case isStart:
		if run.Kind == rebalancer.Rebalance { // the operator wants actives on all nodes, so only new outages may undo that
			p.memory.flaps = flaps{}
		}
		p.operatorRun = started.ID
		p.replaced = pending
		p.record(c, func(h *catalog.Healing) {
			for _, n := range active { // the operator's rebalance replaces the return of any node that has been added back
				h.EndReturn(n.Name)
			}
		})
	case isEnd:
		replaced := p.replaced
		if ended.Report.ID != p.operatorRun || p.current().Mode != cluster.AutoFailoverOn {
			replaced = nil
		}
		docs, err := p.Buckets.List(c.Ctx())
		isWhole := run.Kind.Balances() && err == nil && len(ended.Report.Buckets) >= len(docs) &&
			!slices.ContainsFunc(active, func(n cluster.Node) bool { return p.Health.Node(n.Name).State != cluster.NodeUp })
		p.record(c, func(h *catalog.Healing) { rebalanceEnded(h, &ended.Report, replaced, isWhole) })
	}
}

// record queues an edit. Edits are stored in order, in the background.
func (p *process) record(c *actors.Context, edit func(*catalog.Healing)) {
	p.edits = append(p.edits, edit)
	if len(p.edits) == 1 {
		p.save(c)
	}
}

func (p *process) save(c *actors.Context) {
	edits := slices.Clone(p.edits)
	if len(edits) == 0 {
		return
	}
	c.Go(func(ctx context.Context) any {
		ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
		defer cancel()
		return edited{len(edits), p.edit(ctx, func(h *catalog.Healing) {
			for _, edit := range edits {
				edit(h)
			}
		})}
	})
}
