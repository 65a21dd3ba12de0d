package repair

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// FailoverResult is the outcome of a failover for one bucket. The vbuckets that could not be failed
// over are in [Result].Held. Their chains still name the failed-over nodes.
type FailoverResult struct {
	Result
	// Promoted maps each vbucket that has got a new active to that active's node. Overruled and
	// HalfBuilt repeat the entries for promotions that may have lost data:
	//   - Overruled has those where no copy had the data of all the others.
	//   - HalfBuilt has those where the new active was still receiving its first snapshot, and so
	//     may lack documents of any age.
	Promoted, Overruled, HalfBuilt map[uint16]string
	// Shortened counts the vbuckets that have kept their active, and have only lost replicas.
	Shortened int
	// NotDurable counts the vbuckets that are left with too few copies for durable writes: no more
	// than half of the chain's slots are filled.
	NotDurable int
	// Lost are the vbuckets without any copy.
	Lost []uint16
	// InDoubt lists the vbuckets whose new active may have wrong or unreadable documents. An
	// earlier comparison has found that their copies differ or are unreadable, and the promoted
	// copy isn't known to be a good one: see package findings.
	InDoubt []uint16
}

// Risk is what a failover may lose.
type Risk uint8

const (
	// RiskNothing only accepts what any failover may lose: the plain writes of the last few
	// seconds.
	RiskNothing Risk = iota
	// RiskDurable is like RiskNothing, but also accepts the loss of the latest durable writes,
	// which may have reached only the failed-over nodes. It requires a surviving replica that was
	// in sync at the last check.
	RiskDurable
	// RiskEmptied accepts the loss of data that is already gone, because the failed-over nodes are
	// proven to have lost their copies. It accepts no other loss.
	RiskEmptied
	// RiskAll accepts any loss.
	RiskAll
)

// RiskOf returns the risk that r accepts.
func RiskOf(r cluster.FailoverRequest) Risk {
	switch {
	case r.AllowUnsafe:
		return RiskAll
	case r.RiskDurable:
		return RiskDurable
	}
	return RiskNothing
}

// Failover takes the given nodes out of all chains of a bucket, and promotes replicas in place of
// their actives. Those nodes needn't respond. A vbucket is left unchanged if failing it over could
// lose more data than the [Risk] allows.
func (r *Repairer) Failover(ctx context.Context, bucket string, nodes []string, risk Risk) FailoverResult {
	f := r.failover(bucket, nodes, risk)
	if f.begin(ctx) {
		r.promoting.add(bucket, f.doc.Servers...)
		f.quiesce(ctx)
		f.awaitDisks(ctx)
		f.replace(ctx)
		r.promoting.remove(bucket, f.doc.Servers...)
		f.admit(ctx)
		f.end(ctx)
		f.confirm(ctx, f.responsive, checkTimeout, false)
	}
	// The failover has stopped the workers of the failed-over nodes. Restart the worker of any such
	// node that is still in the map, because some of its vbuckets couldn't be failed over. Only
	// nodes with a worker are polled, so the status would otherwise miss a crash of that node until
	// the janitor is next allowed to run.
	_ = f.start(ctx, lists.Intersect(nodes, f.doc.Map.Nodes())) // start records the failures
	f.result.Result = f.run.result
	return f.result
}

// DryRun returns what [Repairer.Failover] would do now, but changes no copy and no chain.
//
// It only polls the surviving nodes that the given function reports as up, and doesn't wait for
// slow ones. A vbucket that depends on any other survivor is reported as impossible to fail over,
// although a real failover might manage without that node.
//
// Set forecast to true if no real failover is about to follow. The poll then has no effect on the
// record of which copies are in sync: see [run].forecast.
func (r *Repairer) DryRun(
	ctx context.Context, doc store.BucketDoc, nodes []string, risk Risk, up func(node string) bool, forecast bool,
) FailoverResult {
	f := r.failover(doc.Name, nodes, risk)
	f.doc, f.forecast = doc, forecast
	if p, err := f.pollSurvivors(ctx, lists.Keep(lists.Exclude(doc.Servers, nodes...), up)); f.check(err) {
		for node, answer := range p.answers {
			answer.Streams = nil // a real failover would end the streams first
			p.answers[node] = answer
		}
		for _, d := range f.decideAll(ctx, p) {
			f.addToResult(d)
		}
		f.run.result.forgetLossesOfHeld()
	}
	f.result.Result = f.run.result
	return f.result
}

func (r *Repairer) failover(bucket string, nodes []string, risk Risk) *failover {
	return &failover{
		run: r.begin(bucket), nodes: nodes, risk: risk,
		result: FailoverResult{Promoted: map[uint16]string{}, Overruled: map[uint16]string{}, HalfBuilt: map[uint16]string{}},
	}
}

// failover is a run that fails nodes over.
type failover struct {
	*run
	// nodes are the nodes that are being failed over.
	nodes  []string
	risk   Risk
	result FailoverResult
	// blocked has the failed-over nodes on which this failover has blocked writes, and has to allow
	// them again at its end: see quiesce.go.
	blocked map[string]*workercmd.Block
	// lastSeqnos maps the vbuckets of those nodes' actives to the seqnos of their last visible
	// changes, as uint64. quiesced is when the failover began to block writes.
	lastSeqnos sync.Map
	quiesced   time.Time
	// silent lists the failed-over nodes that don't respond. The failover doesn't try to demote
	// their actives.
	//
	// slow lists the failed-over nodes that have been slow to respond, but only if a survivor has
	// been slow too. [failover.quiesce] skips them: see [failover.findSlow].
	silent, slow []string
	// responsive are the survivors that have answered the poll.
	responsive []string
	// unreachable lists the failed-over nodes whose workers couldn't be stopped, because their
	// agents didn't answer. Those workers may still be carrying out the commands of a move.
	unreachable []string
	// dropped is the time by which the manager's sessions with the unreachable agents will have
	// expired. Until then, those agents could still start a takeover that the manager had
	// requested.
	dropped time.Time
}

// begin takes an epoch, stops the workers of the failed-over nodes, and prepares the workers of the
// other servers. It reports whether the failover can go on.
func (f *failover) begin(ctx context.Context) bool {
	if !f.check(f.claim(ctx, "failover")) {
		return false
	}
	f.findSlow()
	_, failed := engineconn.Each(f.nodes, func(node string) (struct{}, error) {
		return struct{}{}, f.Workers.Stop(ctx, f.bucket, node)
	})
	for node, err := range failed {
		if at, ok := f.Workers.Dropped(node, err); ok {
			f.unreachable = append(f.unreachable, node)
			if at.After(f.dropped) {
				f.dropped = at
			}
			delete(failed, node)
		}
	}
	f.note("stopping", failed)
	survivors := lists.Exclude(f.doc.Servers, f.nodes...)
	if len(failed) > 0 || len(f.start(ctx, survivors)) > 0 {
		return false
	}
	f.prepare(ctx, survivors)
	return f.expel(ctx)
}

// expel makes the surviving nodes close their streams to the nodes in f.unreachable. Otherwise an
// unfinished move could still transfer an active to one of those nodes, unnoticed by the failover.
// A survivor that can't close its streams is treated as unresponsive.
//
// expel reports whether the failover can go on.
func (f *failover) expel(ctx context.Context) bool {
	if len(f.unreachable) == 0 || f.doc.Target == nil {
		return true
	}
	if !timing.Sleep(ctx, time.Until(f.dropped)) {
		f.recordFailure(context.Cause(ctx))
		return false
	}
	answers, failed := engineconn.Each(f.ready, func(node string) (workercmd.Expelled, error) {
		return ask[workercmd.Expelled](ctx, f.run, node, workercmd.Expel{Consumers: f.unreachable})
	})
	f.note("ending takeovers", failed)
	f.ready = slices.Sorted(maps.Keys(answers))
	for _, node := range f.ready {
		if dead := answers[node].Dead; len(dead) > 0 {
			f.log("failover").Warn("vbuckets_taken_over", "from", node, "by", f.unreachable, "vbs", dead)
		}
	}
	return true
}

// replace is the main part of a failover. It polls the survivors, decides on each vbucket, stores
// the new chains, and carries out the decisions.
func (f *failover) replace(ctx context.Context) {
	// A survivor may receive data until its streams from the failed-over nodes have ended, so its
	// copies can only be compared after that. If it fails to end those streams, it counts as not
	// answering.
	f.ready, _ = f.sendAll(ctx, f.Limits.Query, f.ready, "ending streams", workercmd.EndStreams{Token: f.token, Producers: f.nodes})
	l := f.poll(ctx, f.ready)
	f.warnSurvivors(ctx, l)
	f.responsive = slices.Sorted(maps.Keys(l.answers))
	if !f.check(f.observe(ctx, l.asked, l.answers)) || !f.check(f.dismiss(ctx, l)) || !f.check(f.recordTakenOver(ctx, l)) {
		return
	}
	l.readTTLs(ctx, nil)
	decisions := f.decideAll(ctx, l)
	plain := make([]Decision, len(decisions))
	for vb, d := range decisions {
		plain[vb] = d.Decision
	}
	if !f.check(f.commit(ctx, plain, l.answers)) {
		return
	}
	for _, d := range decisions {
		f.addToResult(d)
	}
	p := l.phases(plain)
	p.streamTimeout = streamTimeout
	p.closeOnlyIfNeeded = true
	p.awaitsPromotions = true
	p.closeStreams(ctx)
	f.demote(ctx, p)
	p.setStates(ctx)
	p.openStreams(ctx) // the next repair deals with any stream that needs a rollback
}

// streamTimeout is how long a failover waits for the streams from the new actives to their replicas
// to open. It is short, because the new actives already serve clients. A hung connection must not
// delay the failover, or make it count as incomplete.
const streamTimeout = time.Second

// dismiss lets the failover go ahead although the engines of some surviving replicas haven't
// answered the poll.
//
// The streams into those engines run through workers, so dismiss asks the workers which durable
// writes the replicas may have confirmed. It also ends the streams. [insync.Tracker.Dismiss] then
// checks that another copy has all of those writes.
func (f *failover) dismiss(ctx context.Context, p *poll) error {
	// Dismiss no replica during a rebalance. A move may have given it data that its worker can't
	// account for.
	if f.doc.Target != nil {
		return nil
	}
	var silent []string
	for _, chain := range f.doc.Map {
		if slices.Contains(f.nodes, chain.Active()) {
			silent = lists.Union(silent, lists.Keep(lists.Exclude(chain, f.nodes...), func(node string) bool {
				return !p.hasAnswered(node)
			}))
		}
	}
	if len(silent) == 0 {
		return nil
	}
	f.ready = lists.Exclude(f.ready, silent...) // Renew replaces their workers, and the new ones aren't prepared for this epoch
	confirmed, failed := engineconn.Each(silent, func(node string) (workercmd.Confirmed, error) {
		return f.Workers.Renew(ctx, f.bucket, node)
	})
	if len(failed) > 0 {
		f.log("failover").Info("confirmed_writes_unknown", "err", failed)
	}
	return f.update(ctx, func(t *insync.Tracker) { t.Dismiss(f.doc.Map, f.nodes, p.answers, confirmed) })
}

// recordTakenOver records a possible loss of writes for each vbucket that an unfinished rebalance
// may have moved to a failed-over node. That node could have been the active, although the map
// doesn't say so yet: see [insync.TakenOver].
func (f *failover) recordTakenOver(ctx context.Context, p *poll) error {
	return f.track(ctx, f.doc, func(t *insync.Tracker) {
		for _, loss := range insync.TakenOver(f.doc, f.nodes, p.serves) {
			loss.Found = f.now().UTC()
			for _, vb := range loss.VBuckets {
				t.Lose(loss, vb)
			}
			f.run.result.Losses = append(f.run.result.Losses, loss)
		}
	})
}

// serves reports whether clients can write to a copy: the copy is active, and its node has client
// traffic enabled. The state alone isn't enough, because a former active can come back from a
// restart as active.
func (p *poll) serves(key insync.Key) bool {
	return p.answers[key.Node].Admits && p.answers[key.Node].Copies[key.VB].State == mcbp.VBucketActive
}

func (f *failover) decideAll(ctx context.Context, p *poll) []FailoverDecision {
	if err := f.readFindings(ctx); err != nil {
		// Go ahead without knowing which copies are damaged. A failover deletes no copy, so it
		// can't destroy the last intact one.
		f.log("failover").Warn("findings_unreadable", "err", err)
	}
	decisions := make([]FailoverDecision, len(p.doc.Map))
	p.decideEach(ctx, func(vb uint16) *Hold {
		decisions[vb] = f.decide(ctx, p, vb)
		return decisions[vb].Hold
	})
	return decisions
}

func (f *failover) decide(ctx context.Context, p *poll, vb uint16) FailoverDecision {
	// In a large cluster, most vbuckets have no copy on the failed-over nodes. Skip [poll.caseOf]
	// for them, because it loops over all nodes.
	if c := (FailoverCase{VB: vb, Chain: p.doc.Map[vb], FailedOver: f.nodes}); !c.isAffected() {
		return DecideFailover(c)
	}
	c := FailoverCase{Case: p.caseOf(vb), AllowUnsafe: f.risk == RiskAll, RiskDurable: f.risk == RiskDurable, Fed: map[string]string{}}
	c.Emptied = f.risk == RiskEmptied
	c.WasEmpty = p.known.WasEmpty(vb, c.Chain.Active())
	survivors := lists.Exclude(c.Chain, f.nodes...)
	c.FailedOver = f.nodes
	if c.Lacks = p.known.Lacks(vb, c.Chain, survivors); c.Lacks == nil || c.Lacks.InSync {
		c.Lacks = cmp.Or(f.knownToLack(p, vb), c.Lacks)
	}
	c.Endangered = p.known.Endangered(vb, c.Chain, survivors)
	for node, answer := range p.answers {
		if producer := answer.Streams[vb]; slices.Contains(f.nodes, producer) {
			c.Fed[node] = producer
		}
	}
	return DecideFailover(f.withWrongCopies(ctx, f.bucket, c))
}

func (f *failover) addToResult(d FailoverDecision) {
	switch {
	case d.Hold != nil && d.Hold.Why == NotConcerned:
	case d.Hold != nil:
		f.run.result.Held[d.VB] = d.Hold
	case d.Lost:
		f.result.Lost = append(f.result.Lost, d.VB)
	case d.Promoted:
		f.result.Promoted[d.VB] = d.Chain.Active()
		if !f.found[d.VB].IsFit(d.Chain.Active()) {
			f.result.InDoubt = append(f.result.InDoubt, d.VB)
		}
	default:
		f.result.Shortened++
	}
	if d.Hold == nil && !d.Lost && !insync.Majority(len(d.Chain.Members()), len(d.Chain)) {
		f.result.NotDurable++
	}
	if d.Overruled {
		f.result.Overruled[d.VB] = d.Chain.Active()
	}
	if d.HalfBuilt {
		f.result.HalfBuilt[d.VB] = d.Chain.Active()
	}
}

// demote sets the old actives on the failed-over nodes to dead. It runs after all streams from
// these nodes have ended, and before the replacements are promoted. It skips unresponsive nodes,
// and only waits briefly for the others. The janitor later demotes any copies that it has missed.
//
// If the demotion fails, the node may still have its old actives. So if the failover has blocked
// writes on that node, it leaves them blocked when it ends.
func (f *failover) demote(ctx context.Context, p *phases) {
	_, failed := engineconn.Each(lists.Exclude(f.nodes, f.silent...), func(node string) (struct{}, error) {
		var lost []uint16
		for _, d := range p.decisions {
			if !f.doc.Map[d.VB].Contains(node) && !p.mustSkip(d) {
				lost = append(lost, d.VB)
			}
		}
		return struct{}{}, f.Workers.Demote(ctx, f.bucket, node, lost)
	})
	maps.DeleteFunc(f.blocked, func(node string, _ *workercmd.Block) bool { return failed[node] != nil })
}

// end releases the bucket's workers, and publishes the new map. Failed-over nodes that no chain
// names any more are removed from the bucket's servers, and from its target map.
func (f *failover) end(ctx context.Context) {
	f.release(ctx)
	_, err := f.Maps.UpdateClaimed(ctx, f.bucket, f.token.Epoch, func(d *store.BucketDoc) error {
		gone := lists.Exclude(f.nodes, d.Map.Nodes()...)
		d.Servers = lists.Exclude(d.Servers, gone...)
		if d.Target != nil {
			d.Target = vbmap.Failover(d.Target, gone...)
		}
		return nil
	})
	f.check(err)
	f.Maps.Publish(ctx, f.bucket)
}

// checkTimeout is how long the polls before and after a failover wait for nodes that should be up.
// It is short, because a failover must not be held up by another node that has just frozen.
const checkTimeout = 2 * time.Second

// maxCheckPolls is the maximum number of polls in the dry run of a failover. It must be at least 2
// to see a replica catch up while clients write: one poll reads the active's seqno, and a later one
// finds that the replica has reached it.
const maxCheckPolls = 3

// pollSurvivors polls the surviving nodes for a dry run, and records what the failover could lose.
// While a loss is possible, it polls up to [maxCheckPolls] times, because a lagging replica may
// catch up.
func (f *failover) pollSurvivors(ctx context.Context, survivors []string) (p *poll, err error) {
	f.checking = true
	for attempt := 1; ; attempt++ {
		p = f.pollOf(f.now(), f.queryWithin(ctx, checkTimeout, survivors))
		// Drop the answers of nodes that have died since they answered. Their errors needn't be
		// reported, because the result lists the vbuckets that can't be failed over without them.
		_ = f.recheck(ctx, p.answers)
		if err := f.observe(ctx, p.asked, p.answers); err != nil {
			return nil, err
		}
		f.run.result.Losses = append(f.known.WithoutNodes(f.nodes, f.doc.Map, p.hasAnswered), insync.TakenOver(f.doc, f.nodes, p.serves)...)
		if len(f.run.result.Losses) == 0 || attempt == maxCheckPolls {
			return p, nil
		}
		// Read the map again before the next poll. A rebalance may have changed some chains
		// meanwhile, and deleted the copies that the old chains name.
		if f.doc, err = f.Maps.Get(ctx, f.bucket); err != nil {
			return nil, err
		}
	}
}
