package autofailover

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Name is the name of the process.
const Name = "auto_failover"

// Process returns the process that carries out the decisions of the state machines.
func (s *Service) Process() actors.Process {
	return &process{Service: s, log: s.Log.With("part", Name)}
}

type process struct {
	actors.Base
	*Service
	log       *slog.Logger
	machine   machine
	timer     actors.Timer
	schedule  schedule
	returns   returnMachine
	failbacks failbackMachine
	// operatorRun is the ID of an operator's last rebalance. replaced is the rebuild that was
	// pending when that rebalance started.
	operatorRun string
	replaced    *catalog.PendingRebuild
	// abandon cancels the running attempt to add a node back.
	abandon context.CancelFunc
	// edits is the queue of changes to store. Those at the front are being written.
	edits []func(*catalog.Healing)
}

// The messages of the process. It also receives some cluster events.
type (
	pollDue struct{}
	probed  struct {
		probe     *probe
		witnesses []string
	}
	// decided means that a failover is starting, and tried that an attempt has ended.
	decided struct{ plan plan }
	tried   struct {
		nodes []string
		plan  plan
		err   error
	}
	rebuildTried  struct{ err error }
	failbackTried struct{ err error }
	returnTried   struct {
		node string
		err  error
	}
	// edited reports the result of storing the given number of edits from the front of the queue.
	edited struct {
		edits int
		err   error
	}
)

func (p *process) Init(c *actors.Context) error {
	p.decision.Store(nil)
	p.statuses.Store(nil)
	p.Events.Forward(c.Self(), func(e cluster.Event) any {
		switch e.(type) {
		case cluster.NodeChanged:
			return pollDue{}
		case cluster.FailoverEnded, cluster.RebalanceStarted, cluster.RebalanceBegan, cluster.RebalanceEnded:
			return e
		}
		return nil
	})
	p.Janitor.Demotions.Forward(c.Self(), nil)
	p.timer = c.SendAfter(0, pollDue{})
	return nil
}

func (p *process) HandleInfo(c *actors.Context, msg any) error {
	now := c.Clock().Now()
	switch m := msg.(type) {
	case pollDue:
		p.poll(c, now)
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
	case rebuildTried:
		if errors.Is(m.err, errOnlyFailedLeft) {
			cause := p.schedule.handleExhausted()
			p.record(c, func(h *catalog.Healing) { retryLater(h, now, cause) })
			break
		}
		p.schedule.handleRebuildAttempt(m.err, now)
		p.setObstacle(m.err)
	case returnTried:
		p.returns.handleAttempt(m.err, now)
		if m.err != nil && !errors.Is(m.err, errPreempted) {
			p.log.Warn("node_not_added_back", "node", m.node, "err", m.err)
			p.record(c, func(h *catalog.Healing) { recordFailedReturn(h, []string{m.node}, now, m.err) })
		}
	case catalog.Failback:
		if addsBack(p.current()) {
			p.record(c, func(h *catalog.Healing) { h.ExpectFailback(m, now) })
		}
	case failbackTried:
		if m.err != nil { // another operation has begun since the snapshot
			p.log.Info("failback_postponed", "err", m.err)
			p.failbacks.running = nil
		}
	case edited:
		if m.err != nil {
			p.log.Warn("incident_not_saved", "err", m.err)
			p.schedule.postpone(now) // the lost edit may have recorded a failed rebuild, and with it the backoff
		}
		p.edits = p.edits[m.edits:]
		p.save(c)
	case cluster.Event:
		p.handleEvent(c, m)
	default:
		return p.Base.HandleInfo(c, msg)
	}
	p.announce(c)
	return nil
}

// poll takes a snapshot, and starts any work that is due.
func (p *process) poll(c *actors.Context, now time.Time) {
	p.timer.Stop()
	defer func() { p.timer = c.SendAfter(p.machine.wait(), pollDue{}) }()
	f, err := p.gatherFacts(c.Ctx(), now)
	if err != nil {
		p.log.Warn("buckets_unreadable", "err", err)
		return
	}
	p.dates.Store(&f.Dates)
	if f.Settings.Mode == cluster.AutoFailoverOff {
		p.machine = machine{checking: p.machine.checking}
	} else {
		for _, order := range p.schedule.findWitnesses(f) {
			c.Go(func(ctx context.Context) any { return probed{order.probe, p.probe(ctx, order.node, order.agents)} })
		}
		if nodes := p.machine.observe(f); nodes != nil {
			p.begin(c, f, nodes)
		} else if awaited := p.machine.awaitedNodes(); len(awaited) > 0 {
			health.CheckNow(c.System(), awaited)
		}
	}
	p.returns.observe(f)
	defer func() { p.statuses.Store(new(slices.Clone(p.returns.statuses))) }()
	if p.returns.shouldAbandon(f) {
		p.abandon()
	}
	for _, name := range p.failbacks.observe(f) {
		p.record(c, func(h *catalog.Healing) { h.CountCrash(name, now) })
	}
	if len(p.edits) > 0 {
		return // the snapshot may not include the pending edits
	}
	if why := f.refusalOver(); why != "" {
		p.record(c, func(h *catalog.Healing) { endRefusal(h, now, why) })
	}
	if !p.machine.checking && !p.schedule.starting {
		p.beginReturn(c, f)
	}
	if err := p.returns.holdsRebuild(f); err != nil && f.rebuildDue() {
		p.setObstacle(err)
		return
	}
	switch p.schedule.nextStep(f, p.machine.checking) {
	case keepWaiting:
	case noRebuild:
		p.setObstacle(nil)
	case rebuildBlocked:
		p.setObstacle(f.rebuildObstacle())
	case startRebuild:
		failed := p.schedule.failed
		c.Go(func(ctx context.Context) any { return rebuildTried{p.rebuild(ctx, f, failed)} })
	}
	if !p.machine.checking && !p.schedule.starting && p.returns.running == nil {
		p.beginFailback(c, f)
	}
}

// beginFailback starts a failback, which gives nodes their actives back, if one is due.
func (p *process) beginFailback(c *actors.Context, f *facts) {
	if obsolete := f.obsoleteFailbacks(); len(obsolete) > 0 {
		p.record(c, endFailbacks(obsolete))
	} else if order := p.failbacks.start(f); order != nil {
		c.Go(func(ctx context.Context) any {
			return failbackTried{p.Orchestrator.Start(ctx, p.Orchestrator.NewRun(), *order)}
		})
	}
}

func (p *process) begin(c *actors.Context, f *facts, nodes []string) {
	self := c.Self()
	a := &attempt{
		nodes: nodes, basis: *f, seen: p.machine.outageSteps(nodes), decided: func(p plan) { self.Send(decided{p}) },
		dryRunFirst: f.State != cluster.Idle || f.Retrying || p.machine.decision != nil,
	}
	c.Go(func(ctx context.Context) any {
		result, err := p.try(ctx, a)
		return tried{nodes, result, err}
	})
}

// beginReturn adds a node back if that is due.
func (p *process) beginReturn(c *actors.Context, f *facts) {
	name := p.returns.start(f)
	if name == "" {
		return
	}
	nodes, buckets, healthySince := p.returns.running, p.returns.buckets, p.returns.nodes[name].healthySince
	p.abandon = workercmd.Go(c, func(ctx context.Context) any {
		return returnTried{name, p.bringBack(ctx, f, nodes, buckets, healthySince)}
	})
}

// announce logs and publishes the decision if it is new, and records a refusal as an incident.
func (p *process) announce(c *actors.Context) {
	d := p.machine.decision
	if d == p.decision.Swap(d) || d == nil {
		return
	}
	p.log.Warn("auto_failover_decided", "nodes", d.Nodes, "refused", string(d.Refused), "reason", d.Reason)
	p.Events.Publish(*d)
	if seen := p.machine.outageSteps(d.Nodes); d.Refused != "" && p.machine.last.Settings.Mode == cluster.AutoFailoverOn {
		p.record(c, func(h *catalog.Healing) { recordRefusal(h, d, seen) })
	}
}

// setObstacle sets the reason why the rebuild is waiting, and logs it if it has
// changed. nil clears it.
func (p *process) setObstacle(err error) {
	if err == nil {
		p.obstacle.Store(nil)
	} else if before := p.obstacle.Swap(new(err.Error())); before == nil || *before != err.Error() {
		p.log.Warn("rebuild_waits", "reason", err.Error())
	}
}

// handleEvent updates the incidents and pending work when a failover ends, or a
// rebalance starts or ends.
func (p *process) handleEvent(c *actors.Context, event cluster.Event) {
	switch e := event.(type) {
	case cluster.FailoverEnded:
		if e.Report.Who == automaticOrigin {
			p.record(c, func(h *catalog.Healing) { h.AddFailoverStep(e.Report.Ended, outcome(&e.Report)) })
		}
	case cluster.RebalanceStarted:
		switch e.Who {
		case automaticOrigin:
			p.record(c, func(h *catalog.Healing) {
				h.AddFailoverStep(e.At, "rebalance "+e.ID+" has begun to rebuild the replicas")
			})
		case addBackOrigin, failbackOrigin:
		default:
			p.operatorRun, p.replaced = e.ID, p.Members.Latest().Healing.Rebuild
			active := p.Members.Active()
			p.record(c, func(h *catalog.Healing) {
				for _, n := range active { // the operator's rebalance replaces any add-back rebalance
					h.EndReturn(n.Name)
				}
			})
		}
	case cluster.RebalanceBegan:
		if e.ID != p.operatorRun {
			return
		}
		docs, err := p.Buckets.List(c.Ctx())
		if err != nil { // the rebuild stays pending, and will find out what is left to build
			p.log.Warn("buckets_unreadable", "err", err)
			return
		}
		p.record(c, func(h *catalog.Healing) { rebalanceBegan(h, e, docs) })
	case cluster.RebalanceEnded:
		if e.Report.Who == failbackOrigin {
			p.record(c, endFailbacks(p.failbacks.handleEnd(&e.Report)))
			return
		}
		if e.Report.Who != automaticOrigin && e.Report.Outcome != cluster.Failed { // its own repairs may have demoted actives
			p.record(c, func(h *catalog.Healing) { endFailbacksIn(h, e.Report.Buckets) })
		}
		if replaced := p.replaced; e.Report.ID == p.operatorRun && p.current().Mode == cluster.AutoFailoverOn {
			p.record(c, func(h *catalog.Healing) { restoreRebuild(h, &e.Report, replaced) })
		}
		docs, err := p.Buckets.List(c.Ctx())
		allBuckets := err == nil && len(e.Report.Buckets) >= len(docs)
		if e.Report.Who == addBackOrigin {
			nodes, basis, left := p.returns.handleRebalanceEnd(&e.Report), p.returns.basis, p.returns.left
			p.record(c, func(h *catalog.Healing) { returnEnded(h, &basis, &e.Report, nodes, left, allBuckets) })
			return
		}
		allHealthy := allBuckets &&
			!slices.ContainsFunc(p.Members.Active(), func(n cluster.Node) bool { return p.Health.Node(n.Name).State != cluster.NodeUp })
		continues := p.schedule.handleRebalanceEnd(&e.Report, len(docs))
		p.record(c, func(h *catalog.Healing) { rebalanceEnded(h, &e.Report, allHealthy, continues) })
	}
}

// record queues an edit. Edits are stored in order, in the background.
func (p *process) record(c *actors.Context, edit func(*catalog.Healing)) {
	if p.edits = append(p.edits, edit); len(p.edits) == 1 {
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
