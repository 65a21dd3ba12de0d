package rebalancer

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// bucketWork holds the state for preparing one bucket for its moves, and for finishing it
// afterwards. Most of its methods may block, so the rebalancer calls those in a background
// goroutine. They return early if their context ends.
type bucketWork struct {
	*Parts
	order Order
	// name is the bucket's name. The field run is the ID of the rebalance.
	name, run string
	// stage is only meaningful for a [KeepCopy], which makes several passes over one bucket. It is
	// the number of the current pass, starting at 0.
	stage int
	// repairAll is set if a node has restarted since the previous preparation began. Such a node
	// admits no clients until the janitor has checked it, so the janitor must check all buckets
	// before this bucket's moves begin.
	repairAll bool

	// kept are the nodes that should hold the bucket. They are chosen when the work begins, so
	// nodes that are added later are left out.
	kept  []cluster.Node
	token workercmd.Token
	// servers are the nodes that hold the bucket, or will.
	servers []string
	// keepsActives means that only replicas may move.
	keepsActives bool
	// found is the bucket as it was before any node joined it.
	found store.BucketDoc
	// former is the target map that an earlier rebalance has left in the store, if any.
	former vbmap.Map
	// early caches a target map that [bucketWork.narrowReservation] has computed before the
	// janitor's repair, along with the bucket's map at that time. If the repair leaves the bucket's
	// map unchanged, the target needn't be computed again.
	early struct{ from, target vbmap.Map }
	plans []move.Plan
	// aborted are the vbuckets whose moves were aborted. They are no longer in plans.
	aborted []uint16
	// discarded are the diverged copies that the preparation has deleted.
	discarded cluster.Divergence
	// evicts is as in [cluster.BucketReport].
	evicts uint64
	// A vbucket whose copies are known to differ or to be unreadable can't make certain moves: see
	// findings.go. These fields record the consequences.
	//
	//   - inDoubt lists the vbuckets whose planned moves are skipped.
	//   - staying lists the nodes that therefore have to remain servers of the bucket.
	//   - refusal is the error to report for the skipped moves, once the others are done.
	inDoubt []uint16
	staying []string
	refusal error
}

// resolve sets w.kept to the nodes that should hold the bucket after the rebalance.
func (w *bucketWork) resolve(ctx context.Context) (err error) {
	switch {
	case w.order.Plan != nil:
		w.kept, err = w.Planner.NodesOf(w.order.Plan)
	case !w.order.Kind.Balances(), w.order.Kind == Return:
		var doc store.BucketDoc
		if doc, err = w.Buckets.Get(ctx, w.name); err == nil {
			w.kept, err = w.Members.Named(lists.Exclude(lists.Union(doc.Servers, w.order.Returning[w.name]), w.order.Leaving[w.name]...))
		}
	default:
		w.kept, err = w.Members.TargetNodes(w.order.Keep)
	}
	return err
}

// prepare does everything that has to happen before a bucket's moves. It creates the bucket on new
// nodes, has the janitor repair it, and chooses its target map. It also gets a new epoch from the
// store. The moves use that number as a fencing token, so that commands from earlier operations are
// refused.
func (w *bucketWork) prepare(ctx context.Context) error {
	if err := w.checkExpiry(ctx); err != nil {
		return err
	}
	if err := w.checkCollections(ctx); err != nil {
		return err
	}
	if err := w.resolve(ctx); err != nil {
		return err
	}
	if err := w.join(ctx); err != nil {
		return err
	}
	if err := w.prepareChoice(ctx); err != nil {
		return err
	}
	if err := w.narrowReservation(ctx); err != nil {
		return err
	}
	if w.repairAll {
		if _, err := w.Janitor.Run(ctx, janitor.Request{Reason: janitor.ReasonReturned}); err != nil {
			return err
		}
	}
	report, err := w.repair(ctx)
	if err != nil {
		return err
	}
	if err := w.checkRepaired(ctx, report); err != nil {
		return err
	}
	epoch, err := w.Buckets.NextEpoch(ctx)
	if err != nil {
		return err
	}
	w.token = workercmd.Token{Epoch: epoch, Owner: "rebalance " + w.run}
	target, err := w.setTarget(ctx)
	if err != nil {
		return err
	}
	w.servers = target.Servers
	w.Buckets.Changed(w.name)
	if w.plans, err = planner.Moves(target.Map, target.Target); err != nil {
		return err
	}
	w.Events.Publish(cluster.TargetSet{Bucket: w.name, Moves: len(w.plans), At: time.Now()})
	refusal := w.refuseDataLoss(report, lists.Exclude(target.Servers, w.remaining(target)...))
	if refusal == nil {
		refusal = w.prepareReplacement(ctx, target)
	}
	if refusal == nil {
		for i, plan := range w.plans {
			w.plans[i].Stale = lists.Intersect(plan.NewCopies(), w.Janitor.Stale(w.name, plan.VB))
		}
		w.Planner.ChooseFiles(ctx, w.name, w.plans)
		for i, plan := range w.plans {
			w.plans[i].ChecksSource = w.order.Kind != KeepCopy && w.needsSourceCheck(plan) // a KeepCopy has read them
		}
		w.Planner.SetItems(w.name, w.plans)
		w.evicts = w.Planner.Evictions(ctx, target)
		return w.Janitor.Planned(ctx, target)
	}
	// The rebalance has been refused before any move, so put the previous target map back. The new
	// target may include nodes that have diverged copies. If it stayed in the store, the janitor
	// would mistake those for copies that an interrupted move had begun to build.
	if _, err := w.Buckets.UpdateClaimed(ctx, w.name, w.token.Epoch,
		func(d *store.BucketDoc) error { d.Target = w.former; return nil }); err != nil {
		return errors.Join(refusal, err)
	}
	w.Buckets.Changed(w.name)
	return refusal
}

// recheck returns an error if a move has become unsafe since it was planned: the vbucket's copies
// have turned out to differ or to be unreadable, the servers' collections have turned out to
// conflict, or the new active's clock has gone wrong.
func (w *bucketWork) recheck(plan move.Plan) error {
	return cmp.Or(w.recheckFindings(plan), w.recheckRebuild(plan), w.recheckCollections(plan), w.recheckClock(plan))
}

// join adds the nodes that [bucketWork.joining] returns to the bucket's servers. It fails if the
// guard doesn't allow the bucket to be changed.
func (w *bucketWork) join(ctx context.Context) error {
	err := w.Guard.Pass(ctx, nodes.Change, w.name, "")
	if errors.Is(err, nodes.ErrNotCompared) || errors.Is(err, nodes.ErrNobodyAnswered) {
		if _, err = w.Janitor.Run(ctx, janitor.Request{Reason: "rebalance", Buckets: []string{w.name}}); err == nil {
			err = w.Guard.Pass(ctx, nodes.Change, w.name, "")
		}
	}
	if err != nil {
		return err
	}
	if err := w.checkPlan(ctx); err != nil {
		return err
	}
	if w.found, err = w.Buckets.Get(ctx, w.name); err != nil {
		return err
	}
	return w.Janitor.Join(ctx, w.name, w.joining(w.found), w.order.readmits())
}

// joining returns the nodes that must be in the bucket's server list, so that the janitor sees
// their vbucket copies. They include all nodes that should hold the bucket afterwards.
func (w *bucketWork) joining(doc store.BucketDoc) []string {
	names := settings.NamesOf(w.kept)
	isLost := func(chain vbmap.Chain) bool { return chain.Active() == vbmap.Undefined }
	// A node that was added back may still have a copy of a lost vbucket. Add every active member
	// to the server list, so that such a copy is found, and the vbucket isn't recreated empty.
	if w.order.Kind == Rebalance && slices.ContainsFunc(doc.Map, isLost) {
		names = lists.Union(names, lists.Exclude(settings.NamesOf(w.Members.Active()), doc.Servers...))
	}
	return names
}

// narrowReservation lets the janitor delete the old vbucket copies that the rebalance won't reuse.
//
// A node that joins the bucket may bring old copies with it. The janitor keeps, or "reserves", all
// of them, in case a move can resume from one. narrowReservation computes the target map early, and
// reserves just the copies that this map needs.
func (w *bucketWork) narrowReservation(ctx context.Context) error {
	if len(w.Janitor.Reserved(w.name)) == 0 {
		return nil
	}
	doc, err := w.Buckets.Get(ctx, w.name)
	if err != nil {
		return err
	}
	target, err := w.target(ctx, doc)
	if err != nil {
		return err
	}
	// Keep the target map in memory until the bucket has been repaired. With the map in the store,
	// the janitor could mistake a diverged copy for one that an interrupted move had begun to
	// build.
	w.early.from, w.early.target = doc.Map, target
	w.Janitor.Reserve(w.name, nil, target)
	return nil
}

// repair has the janitor repair the bucket. It also tells the janitor on which nodes it may discard
// diverged copies. If saving is set up, the janitor saves the changes in those copies first.
func (w *bucketWork) repair(ctx context.Context) (report cluster.JanitorReport, err error) {
	discard := w.order.Returning[w.name]
	if !w.order.Kind.Automatic() {
		if discard, err = w.Members.Discarding(ctx, w.name); err != nil {
			return report, err
		}
	}
	request := janitor.Request{Reason: "rebalance", Buckets: []string{w.name}, Discard: discard, MustSave: w.order.Kind.Automatic()}
	if w.order.Kind == Reconciliation && len(discard) == 0 {
		// The order itself may allow diverged copies to be deleted. No operator has agreed to lose
		// their changes, so those must be saved first.
		request.Discard, request.MustSave = w.order.Discard, true
	}
	report, err = w.Janitor.Run(ctx, request)
	for _, b := range report.Buckets {
		if b.Name == w.name {
			w.discarded = append(w.discarded, b.DiscardedChanges...)
		}
	}
	return report, err
}

// checkPlan returns an error if the rebalance was started from a plan, and the bucket has changed
// since that plan was made. It is called before the rebalance changes the bucket.
func (w *bucketWork) checkPlan(ctx context.Context) error {
	if w.order.Plan == nil {
		return nil
	}
	doc, err := w.Buckets.Get(ctx, w.name)
	if err != nil {
		return err
	}
	return planner.CheckBucket(w.order.Plan, doc)
}

// target returns the map that the bucket should have after the moves. A rebalance that executes a
// plan uses the plan's target map as it is, and fails if the janitor's repair has changed the map
// that the plan was based on.
func (w *bucketWork) target(ctx context.Context, doc store.BucketDoc) (vbmap.Map, error) {
	earlier, chosen := w.order.Targets[w.name]
	rules := vbmap.Rules{VBuckets: doc.VBuckets, Copies: doc.Replicas + 1, Nodes: settings.NamesOf(w.kept), Complete: true}
	switch {
	case w.order.Kind == GracefulFailover:
		return planner.GracefulTarget(doc, w.order.Graceful)
	case w.order.Kind == KeepCopy:
		return w.order.Chosen.target(doc, w.stage, w.order.First != "" || w.repairAll)
	case w.order.Kind.Rebuilds():
		return planner.Fill(doc, w.kept, w.order.Rebuild, w.order.Avoid), nil
	case w.order.Kind == Failback, w.order.Kind == Handover:
		return planner.FailbackTarget(doc, w.order.Failbacks...), nil
	case chosen && vbmap.Validate(earlier, rules) == nil: // the target of an earlier rebalance still fits
		return earlier, nil
	case w.order.Plan != nil:
		return planner.PlannedTarget(w.order.Plan, doc)
	case w.early.target != nil && len(vbmap.Diff(w.early.from, doc.Map)) == 0:
		return w.early.target, nil
	}
	return w.Planner.QueryTarget(ctx, doc, w.kept, w.Janitor.Reserved(w.name))
}

// refuseDataLoss refuses a rebalance that would delete or rebuild copies with data that
// the active lacks.
func (w *bucketWork) refuseDataLoss(report cluster.JanitorReport, leaving []string) error {
	lost := &cluster.DivergedCopies{Bucket: w.name, ByVB: map[uint16][]string{}}
	for _, b := range report.Buckets {
		if b.Name != w.name {
			continue
		}
		for _, c := range b.KeptChanges {
			rebuilt := slices.ContainsFunc(w.plans, func(plan move.Plan) bool {
				return plan.VB == c.VB && slices.Contains(plan.Build, c.Node)
			})
			if rebuilt || slices.Contains(leaving, c.Node) {
				lost.ByVB[c.VB], lost.Copies = append(lost.ByVB[c.VB], c.Node), append(lost.Copies, c)
			}
		}
	}
	if len(lost.ByVB) > 0 {
		return lost
	}
	return nil
}

// setTarget chooses the bucket's target map and stores it. Before that, it fences off earlier
// operations: it gives the rebalance's epoch to the store and the bucket's workers, which refuse
// older epochs from then on.
func (w *bucketWork) setTarget(ctx context.Context) (store.BucketDoc, error) {
	if err := w.Janitor.Claim(ctx, w.name, w.token.Epoch); err != nil {
		return store.BucketDoc{}, err
	}
	doc, err := w.Buckets.Get(ctx, w.name)
	if err != nil {
		return doc, err
	}
	if _, err := w.Workers.Prepare(ctx, w.name, doc.Servers, w.token.Epoch); err != nil {
		return doc, err
	}
	target, err := w.target(ctx, doc)
	if err != nil {
		return doc, err
	}
	if w.keepsActives {
		target = withActivesOf(doc.Map, target)
	} else if w.order.Kind.Balances() {
		w.Planner.KeepMap(ctx, doc, target, w.kept)
	}
	if target, err = w.avoidWrongClocks(ctx, doc, target); err != nil {
		return doc, err
	}
	if target, err = w.restrict(ctx, doc, target); err != nil {
		return doc, err
	}
	return w.Buckets.UpdateClaimed(ctx, w.name, w.token.Epoch, func(d *store.BucketDoc) error {
		if w.order.Plan != nil {
			if _, err := planner.PlannedTarget(w.order.Plan, *d); err != nil {
				return err
			}
		}
		w.former, d.Target = d.Target, target
		return nil
	})
}

// After the moves, the nodes are polled every verifyInterval until the bucket's copies and streams
// match its map, for at most verifyTimeout. The timeout can be short, because nodes report a stream
// as soon as it has been opened.
const (
	verifyTimeout  = 5 * time.Second
	verifyInterval = 50 * time.Millisecond
)

// LastMapPause is the delay between the last two maps of a rebalance. Moves produce many maps in
// quick succession. If gocbcore gets two at the same time, it may keep the older one until the next
// map arrives, so the last map must arrive on its own.
const LastMapPause = 250 * time.Millisecond

// finish completes a bucket after its moves. It hands the streams back to the replication manager,
// checks that the copies and streams match the map, and removes the nodes that no longer hold
// anything from the bucket's servers.
func (w *bucketWork) finish(ctx context.Context) error {
	doc, err := w.Buckets.Get(ctx, w.name)
	if err != nil {
		return err
	}
	names := w.remaining(doc)
	leaving := lists.Exclude(doc.Servers, names...)
	// During the moves, the rebalance decided which DCP streams were open. Return that job to the
	// replication manager first, so that any stream that breaks from now on is reopened.
	if err := w.Workers.Release(ctx, w.name, doc.Servers, w.token); err != nil {
		return err
	}
	if err := w.verify(ctx, doc, leaving); err != nil {
		return err
	}
	if err := w.Members.Rejoined(ctx, w.name, doc.Servers); err != nil {
		return err
	}
	if err := w.Janitor.AwaitInherited(ctx, doc, w.order.Graceful); err != nil {
		return err
	}
	w.Janitor.ReleaseSnapshots(ctx, doc) // the janitor will no longer check the nodes that leave
	w.publish(ctx)                       // the last map that the leaving nodes get
	if !w.changesNothing(doc, leaving) && !timing.Sleep(ctx, LastMapPause) {
		return context.Cause(ctx)
	}
	if _, err := w.Buckets.UpdateClaimed(ctx, w.name, w.token.Epoch, func(d *store.BucketDoc) error {
		d.Target, d.Servers = nil, names
		return nil
	}); err != nil {
		return err
	}
	w.publish(ctx) // clients get the new map before the leaving nodes go
	for _, node := range leaving {
		if err := w.Workers.Drop(ctx, w.name, node); err != nil {
			return err
		}
	}
	return nil
}

// changesNothing reports whether a rebalance has found the bucket balanced, and leaves its chains
// and servers as they were. It then makes no difference which of its maps a client keeps.
func (w *bucketWork) changesNothing(now store.BucketDoc, leaving []string) bool {
	return w.order.Kind.Balances() && len(w.plans)+len(w.aborted)+len(leaving) == 0 &&
		slices.Equal(now.Servers, w.found.Servers) && slices.EqualFunc(now.Map, w.found.Map, vbmap.Chain.Equal)
}

// dropAborted removes the aborted moves from the plans.
func (w *bucketWork) dropAborted(aborted []uint16) {
	w.aborted = slices.Sorted(slices.Values(aborted))
	w.plans = slices.DeleteFunc(slices.Clone(w.plans), func(p move.Plan) bool { return slices.Contains(w.aborted, p.VB) })
}

// remaining returns the nodes that stay servers of the bucket after the moves: the nodes that are
// meant to hold it, and the nodes that can't leave because a move was aborted or skipped.
func (w *bucketWork) remaining(doc store.BucketDoc) []string {
	names := lists.Union(settings.NamesOf(w.kept), w.staying)
	for _, vb := range w.aborted {
		names = lists.Union(names, doc.Map[vb].Members())
	}
	return names
}

func (w *bucketWork) publish(ctx context.Context) {
	w.Buckets.TryPublish(ctx, w.name, w.Log.With("part", "rebalancer", "bucket", w.name))
}

// verify polls all servers until their copies and streams match the map. If a leaving node still
// has a copy that a move should have deleted, verify repeats the deletion. Any other copy on a
// leaving node must not be deleted, and counts as a mismatch with the map.
func (w *bucketWork) verify(ctx context.Context, doc store.BucketDoc, leaving []string) error {
	deadline := time.Now().Add(verifyTimeout)
	for {
		answers, err := w.Workers.Query(ctx, w.name, doc.Servers)
		if err != nil {
			return err
		}
		problems := repair.Differences(doc.Map, answers, leaving)
		if len(problems) == 0 {
			return nil
		}
		if hold := w.Guard.Problem(nodes.Change, w.name, ""); hold != nil { // nothing may be deleted then
			return hold
		}
		if time.Now().After(deadline) {
			return &cluster.Leftovers{Problems: problems}
		}
		for _, plan := range w.plans {
			for _, node := range plan.Drop {
				// An old active may be the only copy that has a durable write on disk.
				old, left := answers[node].Copies[plan.VB]
				isNeeded := old.State == mcbp.VBucketDead && old.LastDurable() > answers[plan.To].Copies[plan.VB].Persisted
				if left && !isNeeded && slices.Contains(leaving, node) {
					_, _ = w.Workers.Ask(ctx, w.Limits.Query, w.name, node, workercmd.DeleteCopy{Token: w.token, VB: plan.VB})
				}
			}
		}
		if !timing.Sleep(ctx, verifyInterval) {
			return context.Cause(ctx)
		}
	}
}

// checkRepaired returns an error if the janitor's report shows a problem that rules out moving the
// bucket's vbuckets.
func (w *bucketWork) checkRepaired(ctx context.Context, report cluster.JanitorReport) error {
	lost := &cluster.LostVBuckets{Bucket: w.name, FailedOver: settings.NamesOf(w.Members.FailedOver())}
	report.Buckets = slices.Clone(report.Buckets) // the original is shared
	for i := range report.Buckets {
		report.Buckets[i].Held = maps.Clone(report.Buckets[i].Held)
		for vb, hold := range report.Buckets[i].Held {
			if errors.As(hold, new(*cluster.NoData)) {
				lost.VBs = append(lost.VBs, vb)
				delete(report.Buckets[i].Held, vb)
			}
		}
	}
	if err := report.Problem(); err != nil {
		return err
	}
	slices.Sort(lost.VBs)
	return w.checkLost(ctx, lost)
}

// checkLost decides whether the rebalance may go on although some vbuckets have no copy left.
// Balancing the bucket would recreate those vbuckets empty. checkLost is given the error that lists
// them, and returns that error if the rebalance has to stop.
func (w *bucketWork) checkLost(ctx context.Context, lost *cluster.LostVBuckets) error {
	switch kind := w.order.Kind; {
	case len(lost.VBs) == 0, kind.Rebuilds():
		// Go on. Either nothing is lost, or this rebalance only builds replicas, and so can't
		// recreate a vbucket empty.
		return nil
	case kind == Return:
		return lost
	case w.order.AllowLoss, !kind.Balances() && len(lost.FailedOver) == 0:
		return nil
	}
	config, err := w.Creator.Config(ctx, w.name)
	if err != nil {
		return err
	}
	// Consent is only needed for data that may still exist and matter. A persistent bucket's data
	// may be on a disk that no member has any more.
	isDispensable := func(node string) bool { return w.CanSpare(config, node) || slices.Contains(w.order.Abandoned, node) }
	if config.Kind == cluster.Ephemeral && len(lists.Keep(lost.FailedOver, isDispensable)) == len(lost.FailedOver) {
		return nil
	}
	return lost
}

// CanSpare reports whether a node's old copies of a bucket can be given up without consent. That is
// so in a cache, and in an ephemeral bucket if the node's engine has exited. A node that is merely
// unreachable may still have its copies.
func (p *Parts) CanSpare(config cluster.BucketConfig, node string) bool {
	healing := p.Members.Latest().Healing
	hasExited := p.Health.HasExited(node) || slices.Contains(healing.Return(node).Emptied, config.Name)
	return config.Eviction == cluster.AutoDelete || (config.Kind == cluster.Ephemeral && hasExited)
}

// recordPlan records how many moves the bucket needs, so that the next manager can tell how many
// were done.
func (w *bucketWork) recordPlan(ctx context.Context, records Records, report cluster.Report) {
	report.Buckets = slices.Clone(report.Buckets)
	b := &report.Buckets[len(report.Buckets)-1]
	b.Epoch = w.token.Epoch
	b.MovesPlanned = len(w.plans)
	b.Evicts = w.evicts
	report.MovesPlanned += b.MovesPlanned
	if err := records.Update(ctx, report); err != nil {
		w.Log.With("part", "rebalancer", "rebalance_id", report.ID, "bucket", w.name).Info("account_not_saved", "err", err)
	}
}
