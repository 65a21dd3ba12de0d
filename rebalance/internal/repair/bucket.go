package repair

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/diverged"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Options configures a single repair run.
type Options struct {
	// OnlyIfNeeded makes the run first check whether there is anything to repair. If there isn't,
	// the run takes no epoch, and changes neither the map nor any copy.
	OnlyIfNeeded bool
	// AwaitStart, if set, is called just before the repair begins its work. It may block, to
	// stagger the repairs of several buckets.
	AwaitStart func()
	// Discard lists nodes whose copies the repair may delete even if they have data that the active
	// lacks. The repair first saves that data to files.
	Discard []string
	// MustSave applies when a copy on a node in Discard has data that the active lacks, but the
	// node isn't set up for saving that data. If MustSave is true, the copy is kept and the run
	// fails. If it is false, the copy is deleted without being saved.
	MustSave bool
	// Replaced lists the nodes that were failed over earlier: see [Case].Replaced.
	Replaced []string
	// Flushing lists the nodes on which a flush of the bucket is unfinished. Their copies are
	// expected to vanish.
	Flushing []string
	// ConnectTimeout, unless it is 0, is how long the run waits for a replication to connect. After
	// that, the run reports the problem, and the replication keeps trying in the background.
	ConnectTimeout time.Duration
}

// maxRounds limits how often one repair may poll the nodes, decide and act. Some repairs need
// several of these rounds:
//   - It takes two if a second active has to be demoted, or a replica promoted, before the rest can
//     be repaired.
//   - It takes three more if a restarted active has diverged from its replicas: one each to save
//     its changes, to delete the copy, and to create it again.
//   - It takes one more if an outdated replica has to be deleted and rebuilt, and one more if a
//     dead copy has to reach its disk.
//   - It takes one more if an old active can only be deleted after the new one has flushed.
const maxRounds = 10

var errNotSettled = errors.New("the vbuckets are still changing after several rounds of repair")

// Bucket repairs a bucket. It does nothing if the bucket is gone or still being created.
func (r *Repairer) Bucket(ctx context.Context, bucket string, o Options) Result {
	run := r.begin(bucket)
	run.options = o
	if !run.open(ctx) || (o.OnlyIfNeeded && run.needsNoRepair(ctx)) {
		return run.result
	}
	if o.AwaitStart != nil {
		o.AwaitStart()
	}
	if run.check(run.claim(ctx, "janitor")) {
		run.repair(ctx)
	}
	return run.result
}

// open reads the bucket's document, and reports whether the bucket can be repaired.
func (r *run) open(ctx context.Context) bool {
	var err error
	if r.doc, err = r.Maps.Get(ctx, r.bucket); errors.Is(err, store.ErrNotFound) || (err == nil && r.doc.Map == nil) {
		return false
	}
	return r.check(err) && r.check(r.Maps.Check(ctx, r.doc, nil))
}

// repair does the work of [Repairer.Bucket], once the run has its epoch.
func (r *run) repair(ctx context.Context) {
	_ = r.start(ctx, r.doc.Servers)
	r.createAgain(ctx)
	r.prepare(ctx, r.doc.Servers)
	again := true
	for round := 0; again && round < maxRounds; round++ {
		r.awaitDeadCopies(ctx)
		again = r.round(ctx, round == 0) || r.awaitFlushes(ctx)
	}
	if again {
		r.recordFailure(errNotSettled)
	}
	if len(r.result.Discarded) > 0 {
		r.log("janitor").Warn("copies_discarded", "copies", r.result.Discarded, "changes", r.result.DiscardedChanges.String())
	}
	r.end(ctx)
}

// needsNoRepair polls the servers, and reports whether there is nothing to repair.
//
// If all copies match the map, it also passes the answers to the bucket's [insync.Tracker], which
// records which copies are in sync. Otherwise it doesn't, because the cause may be that a node was
// started with another node's files. Such answers would mislead the tracker, and only a full repair
// checks for that mistake.
func (r *run) needsNoRepair(ctx context.Context) bool {
	asked := r.now()
	answers, failed := r.query(ctx, r.doc.Servers)
	if len(failed) > 0 || r.doc.Target != nil {
		return false
	}
	record, in := r.record(r.bucket), insync.Poll{Map: r.doc.Map, Answers: answers}
	matched := in.Repeats(record.matched.Load())
	if !matched && !copiesMatch(r.doc.Map, answers) {
		return false
	}
	if r.observe(ctx, asked, answers) != nil || r.updateFindings(ctx, answers) != nil {
		return false // the full run reports the error
	}
	if !matched {
		if !topologiesMatch(r.doc.Map, answers) {
			return false
		}
		record.matched.Store(in.Keep())
	}
	if r.known.ActiveHasGap(r.doc.Map) {
		// The tracker says that some active may be missing acknowledged changes. That needs a full
		// round of repair, which either replaces the active or reports the possible loss.
		return false
	}
	if r.known.Proving(r.doc.Map, answers) {
		r.confirm(ctx, r.doc.Servers, r.Limits.Query, false)
	}
	return true
}

// copiesMatch reports whether all nodes admit clients, and have exactly the copies and streams that
// a map asks for.
func copiesMatch(chains vbmap.Map, answers map[string]workercmd.Copies) bool {
	for node, answer := range answers {
		if !answer.Admits {
			return false
		}
		for vb := range answer.Copies {
			if int(vb) < len(chains) && !chains[vb].Contains(node) {
				return false
			}
		}
	}
	return len(Differences(chains, answers, nil)) == 0
}

func topologiesMatch(chains vbmap.Map, answers map[string]workercmd.Copies) bool {
	for vb, chain := range chains {
		topology := answers[chain.Active()].Copies[uint16(vb)].Topology
		if len(topology) > 0 && !slices.EqualFunc(topology, [][]string{chain}, slices.Equal) {
			return false
		}
	}
	return true
}

// createAgain creates the bucket on the servers that are up but no longer have it, for example
// because they came back with an empty disk. The rest of the repair then treats their lost copies
// like any other missing copies.
func (r *run) createAgain(ctx context.Context) {
	_, failed := r.query(ctx, r.doc.Servers)
	bucketless := lists.Keep(slices.Sorted(maps.Keys(failed)), func(node string) bool { return engineconn.WithoutBucket(failed[node]) })
	if len(bucketless) == 0 {
		return
	}
	r.log("janitor").Warn("bucket_created_again", "nodes", bucketless)
	_, _ = r.each(bucketless, "creating the bucket again", func(node string) error { return r.Workers.Create(ctx, r.bucket, node) })
}

// round polls the nodes, decides on each vbucket, and carries out the decisions. It reports whether
// another round could do more. The argument first is set for the first round of a run.
func (r *run) round(ctx context.Context, first bool) (again bool) {
	l := r.poll(ctx, r.ready)
	if r.liftFences(ctx, l.answers) {
		l = r.poll(ctx, r.ready)
	}
	if !r.check(r.Maps.Check(ctx, r.doc, l.answers)) || !r.check(r.observe(ctx, l.asked, l.answers)) {
		return false
	}
	if !r.check(r.updateFindings(ctx, l.answers)) {
		return false
	}
	decisions := l.decideAll(ctx)
	if saved, err := l.saveDiscarded(ctx, decisions); !r.check(err) || saved {
		return saved
	}
	clear(r.result.Held)
	clear(r.result.Kept)
	r.result.KeptChanges, r.unflushed = nil, nil
	for _, d := range decisions {
		if d.Hold != nil {
			r.result.Held[d.VB] = d.Hold
		} else if len(d.Silent) > 0 {
			r.result.Held[d.VB] = &Hold{Why: NoAnswer, Nodes: d.Silent}
		}
		if len(d.Kept) > 0 {
			r.result.Kept[d.VB] = d.Kept
			r.result.KeptChanges = append(r.result.KeptChanges, l.divergence(d, d.Kept)...)
		}
		if len(d.Discarded) > 0 && r.result.Discarded[d.VB] == nil {
			r.result.Discarded[d.VB] = d.Discarded
			r.result.DiscardedChanges = append(r.result.DiscardedChanges, l.divergence(d, d.Discarded)...)
		}
		if d.AwaitsFlush {
			r.unflushed = lists.Union(r.unflushed, d.Chain[:1])
		}
		again = again || d.Again
	}
	again = again || len(r.unawaitedNodes()) > 0
	if !r.check(r.commit(ctx, decisions, l.answers)) {
		return false
	}
	r.noteStale(r.bucket, decisions)
	p := l.phases(decisions)
	p.defers = true
	p.closeStreams(ctx)
	p.setStates(ctx)
	p.beginBranches(ctx)
	p.admit(ctx) // clients need not wait for the streams
	p.promoteDeferred(ctx)
	again = again || p.awaitedAdmission()
	p.exclude(ctx)
	if first && again && len(p.broken) == 0 {
		// Some vbuckets may stay unavailable until the repair's second pass. Opening a stream can
		// hang, so don't delay that pass by opening any now.
		return true
	}
	problems := len(r.result.Problems)
	refused := p.openStreams(ctx)
	again = again || (p.streamsToExcluded() && len(r.result.Problems) == problems && !r.reinstating)
	r.reinstating = r.reinstating || (p.streamsToExcluded() && !refused)
	// If closing streams or setting states has failed on a node, only make another pass to retry a
	// stream that needs a rollback. Such a stream never involves that node.
	return refused || (again && len(p.broken) == 0)
}

// flushTimeout limits [run.awaitFlushes]. If a disk needs longer, a later repair does the deleting.
const flushTimeout = 10 * time.Second

// awaitFlushes waits until the actives on the nodes in r.unflushed have persisted their current
// data, and reports whether another round can now delete the old actives.
func (r *run) awaitFlushes(ctx context.Context) bool {
	if len(r.unflushed) == 0 || len(r.result.Problems) > 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	concerns := func(c vbmap.Chain) bool { return slices.Contains(r.unflushed, c.Active()) }
	hasFlushed := func(high uint64, active workercmd.Copy, _ []workercmd.Copy) bool { return active.Persisted >= high }
	_, err := r.awaitCopies(ctx, r.unflushed, concerns, ofActive(hasFlushed))
	if err != nil {
		r.log("janitor").Info("old_actives_kept", "unflushed", r.unflushed, "err", err)
	}
	return err == nil
}

// decideAll makes a decision for each vbucket, reading failover logs as needed.
func (p *poll) decideAll(ctx context.Context) []Decision {
	p.readClocks(ctx)
	p.readTTLs(ctx, nil)
	decisions := make([]Decision, len(p.doc.Map))
	handedOver, discardable := p.oldCopiesOn(ctx), p.discardable()
	isPersistent := p.MayBeEphemeral == nil || !p.MayBeEphemeral(ctx, p.bucket)
	p.decideEach(ctx, func(vb uint16) *Hold {
		c := p.caseOf(vb)
		c.Replaced, c.Stalled = p.options.Replaced, p.stalled
		c.HandedOver = handedOver
		if active := c.Chain.Active(); c.Gaps[active].Forgot {
			c.NeedsConsent = isPersistent && !slices.Contains(p.options.Flushing, active) && !p.known.WasEmpty(vb, active)
		}
		c.Discard, c.Reserved = discardable(vb), p.reservedNodes(p.bucket, vb)
		decisions[vb] = Decide(c)
		return decisions[vb].Hold
	})
	return decisions
}

// divergence returns how far the copies on the given nodes have diverged from the active that a
// decision has chosen.
func (p *poll) divergence(d Decision, nodes []string) (all cluster.Divergence) {
	copies := p.caseOf(d.VB).Copies
	active := copies[d.Chain.Active()]
	for _, node := range nodes {
		shared := forkSeqno(active, copies[node])
		all = append(all, cluster.DivergedCopy{
			VB: d.VB, Node: node, Changes: copies[node].completeSeqno() - shared, Missing: active.completeSeqno() - shared,
		})
	}
	return all
}

// end finishes a repair, and tells the bucket's workers that the run's epoch is over.
//
// If everything has been repaired, it also removes two kinds of leftover from the store:
//   - The target map of the last rebalance, unless [view.decideDropped] may still need it.
//   - The markers for the saved changes of diverged copies (see [diverged.Mark]), if their nodes
//     are in [Options].Discard. Those copies have now been deleted.
func (r *run) end(ctx context.Context) {
	// Poll again, so that the [insync.Tracker] learns of two things:
	//   - The failover log entries of newly promoted actives. Otherwise it would later take these
	//     entries for signs of a crash.
	//   - Any replica without a stream, which falls behind as soon as clients write.
	r.confirm(ctx, r.ready, r.Limits.Query, r.result.States > 0 || r.admitted)
	r.release(ctx)
	repaired := len(r.result.Problems) == 0 && len(r.result.Held) == 0
	if repaired && len(r.options.Discard) > 0 {
		r.check(diverged.Unmark(ctx, r.Saver, r.bucket, lists.Intersect(r.options.Discard, r.ready)))
	}
	if repaired && r.doc.Target != nil && len(r.unflushed) == 0 {
		_, err := r.Maps.UpdateClaimed(ctx, r.bucket, r.token.Epoch, func(d *store.BucketDoc) error { d.Target = nil; return nil })
		r.check(err)
	}
	r.Maps.Changed(r.bucket)
}

// Resume opens a bucket's missing streams, and repairs nothing else. It keeps replication going
// when a manager starts at a time at which repairs aren't allowed.
//
// Resume skips a vbucket if it needs any other repair, or if a node in its chain has client traffic
// disabled.
func (r *Repairer) Resume(ctx context.Context, bucket string) Result {
	run := r.begin(bucket)
	if run.open(ctx) && run.check(run.claim(ctx, "janitor")) {
		run.prepare(ctx, run.doc.Servers)
		if p := run.poll(ctx, run.ready); run.check(r.Maps.Check(ctx, run.doc, p.answers)) {
			p.resume(ctx)
		}
		run.release(ctx)
	}
	return run.result
}

func (p *poll) resume(ctx context.Context) {
	sound := slices.DeleteFunc(p.decideAll(ctx), p.needsRepair)
	if p.check(p.track(ctx, p.doc, func(t *insync.Tracker) {
		// An interrupted failover may have recorded that a replica confirms no durable writes,
		// although the replica is still in its active's topology. The replica will confirm them as
		// soon as it has a stream, so correct the record before opening any.
		for _, d := range sound {
			t.Reinstate(d.VB, p.answers[d.Chain.Active()].Copies[d.VB].Topology)
		}
	})) {
		p.phases(sound).openStreams(ctx)
	}
}

// needsRepair reports whether a vbucket needs more than having its streams opened, in which case
// [Repairer.Resume] skips it. These differences from the map are harmless, and don't count:
//   - A node outside the chain has a leftover copy.
//   - The active's topology lacks some of the chain's replicas, for example one that was removed
//     because it didn't answer.
func (p *poll) needsRepair(d Decision) bool {
	chain := p.doc.Map[d.VB]
	matters := func(a Action) bool {
		if a.Node == chain.Active() && a.State == mcbp.VBucketActive {
			vbCopy := p.answers[a.Node].Copies[d.VB]
			return vbCopy.State != mcbp.VBucketActive || len(vbCopy.Topology) != 1 || len(lists.Exclude(vbCopy.Topology[0], chain...)) > 0
		}
		return a.State != mcbp.VBucketMissing || chain.Contains(a.Node)
	}
	refuses := func(node string) bool { return !p.answers[node].Admits }
	return d.Hold != nil || !d.Chain.Equal(chain) || slices.ContainsFunc(d.Actions, matters) ||
		slices.ContainsFunc(chain.Members(), refuses)
}
