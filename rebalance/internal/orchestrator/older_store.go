package orchestrator

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A store may be replaced with an older copy of itself while the cluster carries on. Most records
// are then merely out of date. But some would make the manager repeat work that has long ended, or
// trust something that is no longer true. This file discards or corrects those records. The comment
// on each record's type says what happens to it.
//
// The manager learns that its store may be older in two ways. If the store was restored from a
// backup, or opened with Supersede, its buckets are marked as unconfirmed, and
// [Control.DoubtRestoredRecords] corrects the records at the start. A plain copy of the store has
// no such mark. It is only noticed when the nodes turn out to have a newer map, and its records are
// corrected when an operator adopts that map.

// DoubtRestoredRecords discards or corrects the records that are dangerous in an older store. It
// does nothing unless the store has buckets that were restored, and haven't been confirmed or
// adopted since. It must be called before any process starts, because the processes resume the
// stored work, and confirm buckets.
func (c *Control) DoubtRestoredRecords(ctx context.Context) error {
	restored, err := c.Buckets.Copied(ctx)
	if err != nil || len(restored) == 0 {
		return err
	}
	for _, bucket := range slices.Sorted(maps.Keys(restored)) {
		doc, err := c.Buckets.Get(ctx, bucket)
		if err == nil {
			err = c.Staleness.DoubtErasures(ctx, bucket)
		}
		if err == nil {
			err = c.doubtRecordsOf(ctx, doc)
		}
		if catalog.IgnoreNotFound(err) != nil {
			return err
		}
	}
	return c.discardPendingWork(ctx)
}

// doubtRecordsOf corrects the records of one bucket, except for its erasures.
func (c *Control) doubtRecordsOf(ctx context.Context, doc store.BucketDoc) error {
	if err := c.Janitor.Repairer.AfterRestore(ctx, doc); err != nil {
		return err
	}
	return c.Creator.DoubtTTLHistory(ctx, doc.Name)
}

// discardPendingWork keeps the manager from continuing any operation that the store shows as
// unfinished. An operator may have completed or stopped it since, and then undone its effects.
func (c *Control) discardPendingWork(ctx context.Context) error {
	record, isRecorded, err := c.records.running(ctx)
	if err == nil && isRecorded && record.Unfinished != nil {
		c.log.Warn("rebalance_not_resumed", "rebalance_id", record.Report.ID)
		err = c.records.saveRunning(ctx, record.Kind, record.Report, nil)
	}
	if err != nil {
		return err
	}
	if failover := c.Members.Latest().Failover; failover != nil {
		c.log.Warn("failover_not_resumed", "nodes", failover.Nodes)
	}
	return c.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		doc.AfterRestore()
		return nil
	})
}

// correctMemberships finds the members that were failed over or added back after the store was
// copied. It must be called once the adopted map is in the store.
//
// A failed-over member that has copies in that map is in use again, and the next rebalance would
// otherwise empty it. Conversely, an active member that no bucket needs may have been failed over
// without its engine noticing. That member must be marked as failed over, because the janitor only
// demotes leftover active copies on failed-over members.
func (a *adoption) correctMemberships(ctx context.Context, adopted store.BucketDoc) error {
	docs, err := a.Buckets.List(ctx)
	if err != nil {
		return err
	}
	active, failedOver := a.Members.ByMembership()
	corrected := map[string]cluster.Membership{}
	for _, name := range settings.NamesOf(failedOver) {
		if slices.Contains(adopted.Map.Nodes(), name) && !a.mayHaveStrayActives(ctx, docs, name) {
			corrected[name] = cluster.Active
		}
	}
	for _, name := range settings.NamesOf(active) {
		isNeeded := slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return catalog.Needs(doc, name) })
		if !isNeeded && a.mayHaveStrayActives(ctx, docs, name) {
			corrected[name] = cluster.FailedOver
		}
	}
	for name, membership := range corrected {
		a.log.Warn("membership_adopted", "node", name, "membership", string(membership))
	}
	return a.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		for i, member := range doc.Members {
			doc.Members[i].Membership = cmp.Or(corrected[member.Name], member.Membership)
			if corrected[member.Name] != "" {
				doc.Healing.EndReturn(member.Name)
			}
		}
		return nil
	})
}

// mayHaveStrayActives reports whether a node has an active copy outside its vbucket's chain, or
// can't show that it has none.
func (a *adoption) mayHaveStrayActives(ctx context.Context, docs []store.BucketDoc, node string) bool {
	if slices.Contains(a.without, node) {
		return true
	}
	for _, doc := range docs {
		copies, err := a.Staleness.CopiesOn(ctx, node, doc.Name)
		if err != nil && !engineconn.WithoutBucket(err) {
			a.log.Warn("copies_not_compared", "bucket", doc.Name, "node", node, "err", err)
			return true
		}
		for vb, chain := range doc.Map {
			if copies[uint16(vb)].State == mcbp.VBucketActive && !chain.Contains(node) {
				return true
			}
		}
	}
	return false
}
