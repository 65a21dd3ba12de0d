package rebalancer

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// bucketWork is what a rebalance does with one bucket before and after its moves. It runs outside the rebalancer's mailbox, and
// every wait ends with its context.
type bucketWork struct {
	*Parts
	name string
	run  string
	// keep are the nodes that should hold the bucket; empty means all active members.
	keep []string
	// graceful are the nodes of a graceful failover. They keep their copies, but none stays active.
	graceful []string
	// rebuild, avoid, returning and leaving are as in [Order].
	rebuild   planner.Rebuild
	avoid     planner.Avoid
	returning map[string][]string
	leaving   []string
	// planned is the plan to execute, nil if there is none.
	planned *cluster.Plan
	// targets are as in [Order].
	targets map[string]vbmap.Map
	// repairAll makes the janitor check all buckets first, because a restarted node lets no clients in before that.
	repairAll bool

	// kept has the nodes that keep resolved to when the work began. Nodes that are added later are left out.
	kept  []cluster.Node
	token workercmd.Token
	// servers are the nodes that hold the bucket, or will.
	servers []string
	// former is the target that an earlier rebalance has left, if any.
	former vbmap.Map
	plans  []move.Plan
	// aborted are the vbuckets whose moves were aborted. They are no longer in plans.
	aborted []uint16
	// discarded are the diverged copies that the preparation has deleted.
	discarded cluster.Divergence
}

// balances reports whether the bucket gets a balanced map. Graceful failovers and rebuilds don't compute one.
func (w *bucketWork) balances() bool { return len(w.graceful) == 0 && w.rebuild == planner.NoRebuild }

// resolve decides which nodes should hold the bucket.
func (w *bucketWork) resolve(ctx context.Context) (err error) {
	switch {
	case w.planned != nil:
		w.kept, err = w.Planner.NodesOf(w.planned)
	case !w.balances(), w.returning != nil:
		var doc store.BucketDoc
		if doc, err = w.Buckets.Get(ctx, w.name); err == nil {
			w.kept, err = w.Members.Named(lists.Exclude(lists.Union(doc.Servers, w.returning[w.name]), w.leaving...))
		}
	default:
		w.kept, err = w.Members.TargetNodes(w.keep)
	}
	return err
}

// prepare creates the bucket on new nodes, repairs it, decides its new map, and takes an epoch for the moves.
func (w *bucketWork) prepare(ctx context.Context) error {
	if err := w.resolve(ctx); err != nil {
		return err
	}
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
	names := settings.NamesOf(w.kept)
	if err := w.Janitor.Join(ctx, w.name, names, w.planned == nil && w.rebuild == planner.NoRebuild); err != nil {
		return err
	}
	if w.repairAll {
		if _, err := w.Janitor.Run(ctx, janitor.Request{Reason: janitor.ReasonReturned}); err != nil {
			return err
		}
	}
	discard := w.returning[w.name]
	if w.rebuild == planner.NoRebuild && w.returning == nil { // see [Order.Automatic]
		if discard, err = w.Members.Discarding(ctx, w.name); err != nil {
			return err
		}
	}
	report, err := w.Janitor.Run(ctx, janitor.Request{Reason: "rebalance", Buckets: []string{w.name}, Discard: discard, MustSave: w.returning != nil})
	if err != nil {
		return err
	}
	for _, b := range report.Buckets {
		if b.Name == w.name {
			w.discarded = b.DiscardedChanges
		}
	}
	if err := w.repaired(report); err != nil {
		return err
	}
	epoch, err := w.Buckets.NextEpoch(ctx)
	if err != nil {
		return err
	}
	w.token = workercmd.Token{Epoch: epoch, Owner: "rebalance " + w.run}
	target, err := w.setTarget(ctx, w.kept)
	if err != nil {
		return err
	}
	w.servers = target.Servers
	w.Buckets.Changed(w.name)
	if err := w.plan(target); err != nil {
		return err
	}
	refusal := w.refuseDataLoss(report, lists.Exclude(target.Servers, names...))
	if refusal == nil {
		w.Planner.ChooseFiles(ctx, w.name, w.plans)
		return w.Janitor.Recreating(ctx, target)
	}
	// Nothing has moved. If the target stayed in the store, the janitor would mistake the kept copies for parts of unfinished moves.
	if _, err := w.Buckets.UpdateClaimed(ctx, w.name, w.token.Epoch, func(d *store.BucketDoc) error { d.Target = w.former; return nil }); err != nil {
		return errors.Join(refusal, err)
	}
	return refusal
}

// checkPlan refuses a plan that does not fit, before anything changes.
func (w *bucketWork) checkPlan(ctx context.Context) error {
	if w.planned == nil {
		return nil
	}
	doc, err := w.Buckets.Get(ctx, w.name)
	if err != nil {
		return err
	}
	bucket := planner.Bucket(w.planned, w.name)
	if err := planner.CheckSameServers(bucket, doc); err != nil {
		return err
	}
	return planner.CheckSameMap(bucket, doc, planner.NodeNames(w.planned))
}

// target returns the map to move to. A plan's map is used as it is, so after the repair the bucket must still have the map that
// the plan starts from.
func (w *bucketWork) target(ctx context.Context, doc store.BucketDoc, kept []cluster.Node) (vbmap.Map, error) {
	if len(w.graceful) > 0 {
		return planner.GracefulTarget(doc, w.graceful)
	}
	if w.rebuild != planner.NoRebuild {
		return planner.Fill(doc, kept, w.rebuild, w.avoid), nil
	}
	if target, ok := givenTarget(w.targets, doc, kept); ok {
		return target, nil
	}
	if w.planned == nil {
		return w.Planner.Target(ctx, doc, kept, w.Planner.CountItems(ctx, doc))
	}
	bucket := planner.Bucket(w.planned, w.name)
	return bucket.Target, planner.CheckSameMap(bucket, doc, planner.NodeNames(w.planned))
}

// refuseDataLoss refuses a rebalance that would delete or rebuild copies with data that the active lacks.
func (w *bucketWork) refuseDataLoss(report cluster.JanitorReport, leaving []string) error {
	lost := &cluster.DivergedCopies{Bucket: w.name, ByVB: map[uint16][]string{}}
	for _, b := range report.Buckets {
		if b.Name != w.name {
			continue
		}
		for _, c := range b.KeptChanges {
			rebuilt := slices.ContainsFunc(w.plans, func(plan move.Plan) bool { return plan.VB == c.VB && slices.Contains(plan.Build, c.Node) })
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

// setTarget claims the bucket, prepares its workers, and stores the map to move to.
func (w *bucketWork) setTarget(ctx context.Context, kept []cluster.Node) (store.BucketDoc, error) {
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
	target, err := w.target(ctx, doc, kept)
	if err != nil {
		return doc, err
	}
	if w.balances() {
		w.Planner.KeepMap(ctx, doc, target, kept)
	}
	return w.Buckets.UpdateClaimed(ctx, w.name, w.token.Epoch, func(d *store.BucketDoc) error {
		if w.planned != nil {
			if err := planner.CheckSameMap(planner.Bucket(w.planned, w.name), *d, planner.NodeNames(w.planned)); err != nil {
				return err
			}
		}
		w.former, d.Target = d.Target, target
		return nil
	})
}

func (w *bucketWork) plan(doc store.BucketDoc) (err error) {
	if w.plans, err = planner.Moves(doc.Map, doc.Target); err == nil {
		w.Events.Publish(cluster.TargetSet{Bucket: w.name, Moves: len(w.plans), At: time.Now()})
	}
	return err
}

// verifyTime is how long a bucket may take to match its map. Streams that were just opened do so at once.
const (
	verifyTime  = 5 * time.Second
	verifyPause = 50 * time.Millisecond
)

// LastMapPause separates the last map of a rebalance from the one before. Moves produce many maps at once. If gocbcore gets
// two at the same time it may keep the older one until the next, so the last map has to come alone.
const LastMapPause = 250 * time.Millisecond

// finish releases the bucket, checks that copies and streams match the map, and removes nodes that hold nothing any more.
func (w *bucketWork) finish(ctx context.Context) error {
	doc, err := w.Buckets.Get(ctx, w.name)
	if err != nil {
		return err
	}
	names := w.remaining(doc)
	leaving := lists.Exclude(doc.Servers, names...)
	// Released first, so that the replication manager reopens a stream that is lost now.
	if err := w.Workers.Release(ctx, w.name, doc.Servers, w.token); err != nil {
		return err
	}
	if err := w.verify(ctx, doc, leaving); err != nil {
		return err
	}
	w.Janitor.ReleaseSnapshots(ctx, doc) // the janitor will no longer look at the nodes that leave
	w.publish(ctx)                       // the last map that the leaving nodes get
	select {
	case <-time.After(LastMapPause):
	case <-ctx.Done():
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

// dropAborted removes the aborted moves from the plans.
func (w *bucketWork) dropAborted(aborted []uint16) {
	w.aborted = slices.Sorted(slices.Values(aborted))
	w.plans = slices.DeleteFunc(slices.Clone(w.plans), func(p move.Plan) bool { return slices.Contains(w.aborted, p.VB) })
}

// remaining returns the nodes that should hold the bucket, and those that still have to because a move was aborted.
func (w *bucketWork) remaining(doc store.BucketDoc) []string {
	names := settings.NamesOf(w.kept)
	for _, vb := range w.aborted {
		names = lists.Union(names, doc.Map[vb].Members())
	}
	return names
}

func (w *bucketWork) publish(ctx context.Context) {
	w.Buckets.TryPublish(ctx, w.name, w.Log.With("part", "rebalancer", "bucket", w.name))
}

// verify asks all servers until everything matches the map. Copies that the moves should have deleted are deleted again.
// Other copies on a leaving node are not ours to delete, and count as a difference.
func (w *bucketWork) verify(ctx context.Context, doc store.BucketDoc, leaving []string) error {
	deadline := time.Now().Add(verifyTime)
	for {
		answers, err := w.Workers.Query(ctx, w.name, doc.Servers)
		if err != nil {
			return err
		}
		problems := repair.Differences(doc.Map, answers, leaving)
		if len(problems) == 0 {
			return nil
		}
		if time.Now().After(deadline) {
			return &cluster.Leftovers{Problems: problems}
		}
		for _, plan := range w.plans {
			for _, node := range plan.Drop {
				if _, left := answers[node].Copies[plan.VB]; left && slices.Contains(leaving, node) {
					_, _ = w.Workers.Ask(ctx, w.Limits.Query, w.name, node, workercmd.DeleteCopy{Token: w.token, VB: plan.VB})
				}
			}
		}
		select {
		case <-time.After(verifyPause):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// repaired returns nil if the bucket can be moved after the janitor's run. Vbuckets that are lost for good are recreated.
func (w *bucketWork) repaired(report cluster.JanitorReport) error {
	lost := &cluster.LostVBuckets{Bucket: w.name, FailedOver: settings.NamesOf(w.Members.FailedOver())}
	report.Buckets = slices.Clone(report.Buckets) // the original is shared
	for i := range report.Buckets {
		report.Buckets[i].Held = maps.Clone(report.Buckets[i].Held)
		maps.DeleteFunc(report.Buckets[i].Held, func(vb uint16, hold error) bool {
			var none *cluster.NoData
			if !errors.As(hold, &none) {
				return false
			}
			lost.VBs = append(lost.VBs, vb)
			return true
		})
	}
	if err := report.Problem(); err != nil {
		return err
	}
	if len(lost.VBs) > 0 && (len(lost.FailedOver) > 0 || w.returning != nil) {
		slices.Sort(lost.VBs)
		return lost
	}
	return nil
}

// recordPlan records how many moves the bucket needs, so that the next manager can tell how many were done.
func (w *bucketWork) recordPlan(ctx context.Context, report cluster.Report) {
	report.Buckets = slices.Clone(report.Buckets)
	b := &report.Buckets[len(report.Buckets)-1]
	b.Epoch, b.MovesPlanned = w.token.Epoch, len(w.plans)
	report.MovesPlanned += b.MovesPlanned
	if err := w.Records.Update(ctx, report); err != nil {
		w.Log.With("part", "rebalancer", "rebalance_id", report.ID, "bucket", w.name).Info("account_not_saved", "err", err)
	}
}

// givenTarget returns the map that an earlier rebalance was moving a bucket to, if it still fits.
func givenTarget(targets map[string]vbmap.Map, doc store.BucketDoc, nodes []cluster.Node) (vbmap.Map, bool) {
	target, ok := targets[doc.Name]
	rules := vbmap.Rules{VBuckets: doc.VBuckets, Copies: doc.Replicas + 1, Nodes: settings.NamesOf(nodes), Complete: true}
	return target, ok && vbmap.Validate(target, rules) == nil
}
