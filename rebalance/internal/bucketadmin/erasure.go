package bucketadmin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A flush or deletion only begins if every node that may be serving the bucket answers. Such a node
// would otherwise go on serving the old documents, and take new ones that have to be erased with
// them later. The other nodes serve no clients until they have erased their copies, so they can do
// that when they return.

// erasure is one flush or deletion.
type erasure struct {
	*Admin
	bucket  string
	deletes bool
	doc     store.BucketDoc
}

// Erase deletes the documents of a bucket and, if deletes is set, the bucket itself. Without
// confirmation, it only returns an error that describes what would be lost.
func (a *Admin) Erase(ctx context.Context, bucket string, deletes, confirmed bool) (change cluster.BucketChange, err error) {
	e := &erasure{Admin: a, bucket: bucket, deletes: deletes}
	if e.doc, err = e.Buckets.Get(ctx, e.bucket); err != nil {
		return change, err
	}
	documents, uncounted := a.countDocuments(ctx, e.doc)
	if !confirmed {
		return change, &cluster.DocumentsLostError{Bucket: e.bucket, Deleted: e.deletes, Documents: documents, Uncounted: uncounted}
	}
	if err := e.Orchestrator.Exclusively(ctx, e.erase); err != nil {
		return change, err
	}
	// After a flush, the replicas are empty and have no streams, so run the janitor to restore the
	// streams. Any problems that it can't repair don't fail the flush: the cluster's status reports
	// them.
	if !e.deletes {
		_, err = a.Orchestrator.RepairBucket(ctx, "bucket flushed", e.bucket)
		if err != nil && !errors.Is(err, cluster.ErrRebalanceRunning) && !errors.Is(err, cluster.ErrMembersChanging) {
			return change, err
		}
	}
	change = cluster.BucketChange{Documents: documents}
	for _, left := range e.Eraser.Left() {
		if left.Bucket == e.bucket {
			change.Waiting = lists.Union(change.Waiting, left.Nodes)
		}
	}
	return change, nil
}

// begin stores the erasure, unless it has to be refused. It returns the nodes that may be serving
// the bucket.
func (e *erasure) begin(ctx context.Context, members []string) (serving []string, err error) {
	if err := e.Guard.Pass(ctx, nodes.Erase, e.bucket, ""); err != nil {
		return nil, err
	}
	if e.doc, err = e.Buckets.Get(ctx, e.bucket); err != nil { // a failover may have changed the map meanwhile
		return nil, err
	}
	config, err := e.Creator.Config(ctx, e.bucket)
	if err != nil {
		return nil, err
	}
	inMap := lists.Union(e.doc.Map.Nodes(), e.doc.Target.Nodes())
	branches, silent := e.Eraser.Survey(ctx, e.bucket, members)
	serving = lists.Keep(inMap, func(node string) bool { return !e.hasExited(node, silent[node]) })
	if missing := lists.Intersect(slices.Sorted(maps.Keys(silent)), serving); len(missing) > 0 {
		return nil, fmt.Errorf("nothing was deleted, because %s %w %q (%s). %s",
			advice.And(missing), cluster.ErrMayBeServing, e.bucket, silent[missing[0]].Error(), e.toReach(missing))
	}
	// The roles go first, because nothing would revoke them if the manager died after the next
	// step.
	if e.deletes {
		if err := e.RevokeRoles(ctx, e.bucket); err != nil {
			return nil, fmt.Errorf("nothing was deleted, because the users can't lose their roles for %q: %w", e.bucket, err)
		}
	}
	return serving, e.Eraser.Begin(ctx, store.Erasure{
		Bucket: e.bucket, UUID: e.doc.UUID, Deleted: e.deletes, Config: nodes.EngineConfig(config), Nodes: members,
		Branches: branches, Outside: lists.Exclude(members, inMap...), Exited: lists.Exclude(inMap, serving...),
	})
}

// hasExited reports whether a node's engine has refused connections, given the error of a request
// to it. Even if the engine has started again, it serves no clients until the manager admits them.
// If it has never stopped, the eraser finds that out later: see [store.Erasure].Exited.
func (e *erasure) hasExited(node string, err error) bool {
	if refused, ok := errors.AsType[*kv.ConnectError](err); ok && errors.Is(refused, syscall.ECONNREFUSED) {
		return true
	}
	return err != nil && e.Health.Node(node).WasRefused
}

// toReach returns the advice for nodes that keep the erasure from going on. The failover of a node
// whose engine still serves would be refused too, so its agent has to come back.
func (e *erasure) toReach(silent []string) advice.Advice {
	for _, node := range silent {
		if n := e.Health.Node(node); n.State == cluster.NodeUp && n.Problem == cluster.NodeNoAgent {
			return advice.AgentDown(node)
		}
	}
	return advice.SilentServers(silent)
}

// erase flushes or deletes the bucket. Nothing else may run meanwhile.
func (e *erasure) erase(ctx context.Context) error {
	members := settings.NamesOf(e.Members.All()) // any of them may have old copies
	serving, err := e.begin(ctx, members)
	if err != nil {
		return err
	}
	_, err = engineconn.OnNodes(members, "stopping", func(node string) (struct{}, error) { // this also stops all replications
		err := e.Workers.StopOn(ctx, e.bucket, node)
		if _, hasAgent := e.Members.AgentOf(node); hasAgent && ctx.Err() == nil {
			err = nil // the eraser repeats the request, and doesn't touch the node's copies until that succeeds
		}
		return struct{}{}, err
	})
	if err == nil && e.deletes {
		err = e.Creator.DropBucket(ctx, e.bucket, e.doc.UUID)
	}
	if err != nil {
		return fmt.Errorf("the manager will still delete the documents, but couldn't begin yet: %w", err)
	}
	log := e.Log.With("bucket", e.bucket)
	if err := errors.Join(e.Repairer.Forget(ctx, e.bucket), e.Findings.Forget(ctx, e.doc, e.deletes)); err != nil {
		log.Warn("losses_not_forgotten", "err", err)
	}
	if err := e.placeLost(ctx); err != nil {
		log.Warn("lost_vbuckets_not_recreated", "err", err)
	}
	e.Mirror.Share(ctx)
	failed := e.eraseOn(ctx, members)
	failed = e.eraseOn(ctx, e.stillServing(serving, failed))
	var unfinished error
	if missed := e.stillServing(serving, failed); len(missed) > 0 {
		unfinished = errors.Join(fmt.Errorf("the other nodes have deleted their documents, but %s %w %q (%s). %s",
			advice.And(missed), cluster.ErrMayBeServing, e.bucket, failed[missed[0]].Error(), e.toReach(missed),
		), e.Eraser.Protect(ctx, e.bucket, missed))
	}
	e.Snapshot.ForgetJanitor(e.bucket)
	if e.deletes {
		e.Creator.Sweep(ctx)
		e.Buckets.Changed(e.bucket)
		log.Info("bucket_deleted")
		e.Events.Publish(cluster.BucketDeleted{Bucket: e.bucket, At: time.Now()})
		return unfinished
	}
	if unfinished == nil {
		log.Info("bucket_flushed")
		e.Events.Publish(cluster.BucketFlushed{Bucket: e.bucket, At: time.Now()})
	}
	return errors.Join(unfinished, e.Workers.Start(ctx, e.bucket, e.doc.Servers))
}

// placeLost gives each lost vbucket of a flushed bucket a place for its active, where the flush
// recreates it. That needs no further consent, because its documents are to be deleted anyway.
func (e *erasure) placeLost(ctx context.Context) error {
	servers := lists.Intersect(e.doc.Servers, settings.NamesOf(e.Members.Active()))
	if e.deletes || len(servers) == 0 || catalog.Lost(e.doc) == nil {
		return nil
	}
	_, err := e.Buckets.Update(ctx, e.bucket, func(doc *store.BucketDoc) error {
		for i, vb := range catalog.Lost(*doc) {
			doc.Map[vb] = vbmap.Chain{servers[i%len(servers)]}.Aligned(len(doc.Map[vb]))
		}
		return nil
	})
	return err
}

// eraseOn makes one attempt on each of the nodes, and returns those on which it has failed.
func (e *erasure) eraseOn(ctx context.Context, names []string) engineconn.Failed {
	_, failed := engineconn.Each(names, func(node string) (struct{}, error) {
		ctx, cancel := context.WithTimeout(ctx, e.Limits.Apply)
		defer cancel()
		return struct{}{}, e.Eraser.On(ctx, e.bucket, node)
	})
	if failed != nil {
		e.Log.With("bucket", e.bucket).Warn("nodes_keep_documents", "err", engineconn.NodesError("deleting documents", failed))
	}
	return failed
}

// stillServing returns those of the serving nodes that have failed, and whose engines may run.
func (e *erasure) stillServing(serving []string, failed engineconn.Failed) []string {
	return lists.Keep(serving, func(node string) bool { return failed[node] != nil && !e.hasExited(node, failed[node]) })
}

// countDocuments returns the number of documents, and how many vbuckets were not counted because no
// node answered for them.
func (a *Admin) countDocuments(ctx context.Context, doc store.BucketDoc) (documents uint64, uncounted int) {
	answers, _ := a.Workers.QueryWithItems(ctx, doc.Name, doc.Servers)
	for vb, chain := range doc.Map {
		counted := false
		for _, node := range chain.Members() { // the active comes first
			if vbCopy, ok := answers[node].Copies[uint16(vb)]; ok {
				documents += vbCopy.Items
				counted = true
				break
			}
		}
		if !counted && len(chain.Members()) > 0 {
			uncounted++
		}
	}
	return documents, uncounted
}
