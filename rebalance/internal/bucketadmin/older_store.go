package bucketadmin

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

// A store may be replaced with an older copy of itself while the cluster carries on. The agents
// bring back the records that matter to clients: see package mirror. Most other records are merely
// out of date. But some would make the manager repeat work that has long ended, or trust something
// that is no longer true. This file discards or corrects those records. The table in package
// record says what happens to each.
//
// The manager learns that its store may be older in two ways. If the store was restored from a
// backup, or opened with Supersede, its buckets are marked as unconfirmed, and
// [Admin.DoubtRestoredRecords] corrects the records at the start. A plain copy of the store has
// no such mark. It is only noticed when the nodes turn out to have a newer map, and its records are
// corrected when an operator adopts that map.

// DoubtRestoredRecords discards or corrects the records that would do harm if they came from an old
// backup, such as those of unfinished operations. It does nothing once all restored buckets have
// been confirmed as up to date.
//
// It must be called before the manager's actors start, because they would resume those operations
// and confirm the buckets.
func (a *Admin) DoubtRestoredRecords(ctx context.Context) error {
	restored, err := a.Buckets.Copied(ctx)
	if err != nil || len(restored) == 0 {
		return err
	}
	for _, bucket := range slices.Sorted(maps.Keys(restored)) {
		doc, err := a.Buckets.Get(ctx, bucket)
		if err == nil {
			err = a.doubtRecordsOf(ctx, doc)
		}
		if catalog.IgnoreNotFound(err) != nil {
			return err
		}
	}
	return a.discardPendingWork(ctx)
}

// doubtRecordsOf makes the manager stop relying on two of a bucket's records, because the store may
// be an old copy: the state of the replicas, and the history of the maximum TTLs.
func (a *Admin) doubtRecordsOf(ctx context.Context, doc store.BucketDoc) error {
	if err := a.Repairer.AfterRestore(ctx, doc); err != nil {
		return err
	}
	return a.Creator.DoubtTTLHistory(ctx, doc.Name)
}

// discardPendingWork keeps the manager from continuing a rebalance or failover that an outdated
// store shows as unfinished. The operation may have been completed or stopped after the store was
// copied, and an operator may even have undone its effects since.
// [catalog.ClusterDocument.AfterRestore] lists what else is discarded.
func (a *Admin) discardPendingWork(ctx context.Context) error {
	if err := a.Orchestrator.ForgetUnfinished(ctx); err != nil {
		return err
	}
	if failover := a.Members.Latest().Failover; failover != nil {
		a.Log.Warn("failover_not_resumed", "nodes", failover.Nodes)
	}
	return a.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		doc.AfterRestore()
		return nil
	})
}

// correctMemberships updates the store for members that were failed over or added back after the
// store was copied. It must be called after the map from the nodes has been stored.
func (a *adoption) correctMemberships(ctx context.Context, adopted store.BucketDoc) error {
	docs, err := a.Buckets.List(ctx)
	if err != nil {
		return err
	}
	active, failedOver := a.Members.ByMembership()
	corrected := map[string]cluster.Membership{}
	// If the map from the nodes includes a member that the store lists as failed over, that member
	// was added back later. Mark it as active, or the next rebalance would move its copies away.
	for _, name := range settings.NamesOf(failedOver) {
		if slices.Contains(adopted.Map.Nodes(), name) && !a.mayHaveStrayActives(ctx, docs, name) {
			corrected[name] = cluster.Active
		}
	}
	// The outdated store may have missed the failover of a member that no bucket uses now. If that
	// member may still have active copies, mark it as failed over, so that the janitor sets them to
	// dead.
	for _, name := range settings.NamesOf(active) {
		isNeeded := slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return catalog.Needs(doc, name) })
		if !isNeeded && a.mayHaveStrayActives(ctx, docs, name) {
			corrected[name] = cluster.FailedOver
		}
	}
	for name, membership := range corrected {
		a.Log.Warn("membership_adopted", "node", name, "membership", string(membership))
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

// mayHaveStrayActives reports whether a node may have an active copy of a vbucket whose chain
// doesn't include the node. If the node is permanently gone or can't be queried, it is assumed to
// have one.
func (a *adoption) mayHaveStrayActives(ctx context.Context, docs []store.BucketDoc, node string) bool {
	if slices.Contains(a.without, node) {
		return true
	}
	for _, doc := range docs {
		copies, err := a.Staleness.CopiesOn(ctx, node, doc.Name)
		if err != nil && !engineconn.WithoutBucket(err) {
			a.Log.Warn("copies_not_compared", "bucket", doc.Name, "node", node, "err", err)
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
