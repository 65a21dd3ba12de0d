package inspect

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Status implements Cluster.Status.
func (in *Inspector) Status(ctx context.Context) (cluster.Status, error) {
	return in.ReadStatus(ctx, true)
}

// ReadStatus is like [Inspector.Status]. If withForecast is false, it saves the work of planning a
// rebalance, and so doesn't count the vbuckets that would have to move.
func (in *Inspector) ReadStatus(ctx context.Context, withForecast bool) (cluster.Status, error) {
	now := in.Snapshot()
	status := cluster.Status{Maintenance: in.Maintenance.Now(), State: now.State, Cluster: in.Identity(), Buckets: []cluster.BucketStatus{}}
	if auto := in.AutoFailover.Status(); auto.Mode != cluster.AutoFailoverOff {
		status.AutoFailover, status.Returns = &auto, in.AutoFailover.Returns()
		status.Failbacks = in.AutoFailover.Failbacks()
	}
	status.Stopping = in.AutoFailover.Stopping()
	for _, incident := range in.AutoFailover.Incidents() {
		if incident.ToDo != "" || (!incident.Planned && time.Since(incident.Steps[len(incident.Steps)-1].At) < 24*time.Hour) {
			status.Incidents = append(status.Incidents, incident)
		}
	}
	if run := now.Running; run != nil {
		status.Run = run.ID
		status.Progress = &run.Progress
		status.Origin = &run.Origin
	}
	if now.Retry != nil {
		retry := *now.Retry
		retry.RetryAfter = cluster.Seconds(max(0, time.Until(retry.At).Seconds()))
		status.Retry = &retry
	}
	doc, _, err := in.Members.Read(ctx)
	if err != nil {
		return status, err
	}
	status.Members, status.Saved = doc.Members, doc.RecentlySaved(time.Now())
	status.Deleted = doc.RecentlyDeleted(time.Now())
	status.Nodes = in.NodeStatuses()
	status.UsersBehind = in.UsersBehind()
	status.RollingRestart, status.Replacement = doc.RollingRestart, doc.Replacement
	status.Restoring = doc.UnfinishedRestore(time.Now())
	for _, member := range status.Members {
		status.Warnings = append(status.Warnings, in.Health.Node(member.Name).Warnings()...)
		if err := in.Guard.Problem(nodes.Look, "", member.Name); err != nil {
			status.Contested = append(status.Contested, cluster.ContestedMember{Node: member.Name, Reason: err.Error()})
		}
	}
	status.Contested = append(status.Contested, in.Contested()...)
	for _, left := range in.Erasures() {
		nodes := slices.DeleteFunc(left.Nodes, func(name string) bool { _, member := in.Members.Get(name); return !member })
		if len(nodes) > 0 { // a removed node's documents are erased if it is ever added again
			erasing := cluster.Erasing{
				Bucket: left.Bucket, Deleted: left.Deleted, Nodes: nodes, Serving: lists.Intersect(left.Serving, nodes),
			}
			status.Erasing = append(status.Erasing, erasing)
		}
	}
	if status.UnknownBuckets, err = in.UnknownBuckets(ctx); err != nil {
		return status, err
	}
	if status.LastReport, err = in.Reports.Last(ctx); err != nil {
		return status, err
	}
	docs, err := in.Buckets.List(ctx)
	if err != nil {
		return status, err
	}
	var unpolled []string
	conditions := make([]condition, len(docs))
	for i, doc := range docs {
		if conditions[i], err = in.conditionOf(ctx, doc, status.Nodes); err != nil {
			return status, err
		}
		unpolled = lists.Union(unpolled, conditions[i].Unpolled)
	}
	losses := func(nodes []string) (*cluster.UnsafeFailover, error) { return in.FailoverLosses(ctx, docs, nodes) }
	if status.Advice, status.Unsafe, err = adviceForNodesDown(docs, status.Members, status.Nodes, unpolled, losses); err != nil {
		return status, err
	}
	if swapped := adviceForSwappedAgents(status.Members, status.Nodes, in.AgentAnswers); swapped != nil {
		status.Advice = swapped
	}
	allowForFailover(&status, docs, in.Health.Node)
	// A pending retry may make the advice needless, but lost vbuckets usually need an operator.
	hasLost := slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return catalog.Lost(doc) != nil })
	settled, held := now.State == cluster.Idle && (now.Retry == nil || hasLost), false
	waited := false // for nodes that didn't answer the janitor
	for _, doc := range docs {
		settled = settled && in.Guard.Problem(nodes.Change, doc.Name, "") == nil
		for _, why := range now.Repairs[doc.Name].Bucket.Held {
			// A vbucket that the janitor has left unrepaired normally needs an operator's decision,
			// with two exceptions:
			//
			//   - The janitor was merely waiting for nodes. [adviceForNodesDown] covers any that
			//     are still down.
			//   - The vbucket is lost. The map already shows that.
			kind := cluster.KindOfHold(why)
			held = held || (kind != cluster.HeldWaiting && kind != cluster.HeldLost)
			waited = waited || kind == cluster.HeldWaiting
		}
	}
	plans := in.plans(ctx, docs, status.Returns)
	status.Advice = append(status.Advice, adviceForClocks(status.Nodes)...) // an add-back or a rebalance would be refused
	if status.Advice == nil && settled {
		// Don't advise the operator to add back nodes that the manager will add back by itself.
		// [adviceForMissingCopies] only gives that advice for nodes that are listed as up, so drop
		// these nodes from the list.
		available := slices.DeleteFunc(slices.Clone(status.Nodes), func(n cluster.NodeStatus) bool {
			return slices.Contains(plans.awaited, n.Node) && !badDisk(n)
		})
		status.Advice = adviceForMissingCopies(docs, status.Members, available, held, func(node string) bool {
			// The node is only partly failed over. Report whether it is safe to advise finishing
			// that failover.
			//
			// If some nodes didn't answer the janitor's last run, the failover may be refused, so
			// prefer adding the node back where possible.
			canReturn := func(n cluster.NodeStatus) bool { return n.Node == node && n.State == cluster.NodeUp && !badDisk(n) }
			if waited && slices.ContainsFunc(available, canReturn) {
				return false
			}
			unsafe, err := losses([]string{node})
			awaits := func(b store.BucketDoc) bool { return doc.Healing.AwaitedBy(b, []string{node}) != nil }
			return err == nil && unsafe == nil && !slices.ContainsFunc(docs, awaits)
		})
		if len(status.Advice) == 0 && !held {
			stopped, err := in.adviceForStoppedFailover(ctx, status.Returns)
			if err != nil {
				return status, err
			}
			status.Advice = append(plans.remaining(), stopped...)
		}
	}
	status.Advice = in.offerRebuild(ctx, docs, plans.reconcile(status.Advice))
	if len(status.Advice) == 0 && status.Progress != nil {
		status.Advice = adviceForStalledTakeover(status.Progress.InFlight, time.Now())
	}
	status.Advice = append(adviceForMaintenance(status, docs), status.Advice...)
	for _, n := range status.Nodes {
		if n.Problem == cluster.NodeFull && len(catalog.InMaps(docs, []string{n.Node})) > 0 {
			status.Advice = append(status.Advice, forNode(cluster.ProblemFull, n.Node, advice.Full(n.Node)))
		}
	}
	status.ClientProblems, status.Warnings = in.clientProblems(docs), append(status.Warnings, in.connectionWarnings(status.Members)...)
	status.Advice = slices.Concat(adviceForStalledDisks(status, docs), status.Advice, adviceForClients(status.ClientProblems))
	fenced := in.Fenced()
	in.Forecaster.Keep(docs)
	planning, cancel := context.WithTimeout(ctx, planner.ForecastTimeout)
	defer cancel()
	for i, doc := range docs {
		bucket, condition := bucketStatus(doc, now.Repairs[doc.Name], status.Nodes), conditions[i]
		bucket.OutOfMemory = lists.Keep(doc.Servers, func(node string) bool { return in.Health.Node(node).OnlyLacksMemoryFor(doc.Name) })
		if stored, err := in.BucketConfig(ctx, doc.Name); err == nil {
			stored.VBuckets, stored.Replicas = doc.VBuckets, doc.Replicas
			bucket = settings.Merge(bucket, settings.WithDefaults(stored.BucketConfig))
			bucket.BucketSettings, bucket.Compaction = stored.BucketSettings, stored.Compaction // empty until they are learned
			addProblems(&bucket, in.Differences(stored.BucketConfig, doc.Servers)...)
			bucket.Limits = ttlWarnings(stored, doc)
		}
		disagreements, ways := collectionProblems(doc)
		addProblems(&bucket, slices.Concat(in.tombstoneProblems(doc), disagreements)...)
		status.Advice = append(status.Advice, ways...)
		bucket.Documents, bucket.Backup = in.documents(bucket), in.Members.Latest().Backups[doc.UUID]
		bucket.Limits = slices.Concat(
			bucket.Limits, in.LimitsOf(doc), settings.DurabilityLimits(bucket.BucketSettings, doc.Replicas))
		if hold := in.Guard.Problem(nodes.Change, doc.Name, ""); hold != nil {
			bucket.Hold = hold.Error()
		}
		bucket.Losses = condition.Losses
		bucket.Map.OutOfSync = condition.OutOfSync
		bucket.Map.NotDurable = condition.NotDurable
		bucket.Map.Dead = condition.Dead
		bucket.Map.AwaitingDisk = condition.AwaitingDisk
		bucket.Fenced = slices.Sorted(slices.Values(fenced[doc.Name]))
		for _, stream := range condition.Lagging {
			if len(status.Advice) == 0 {
				status.Advice = adviceForLag(status, stream.Consumer, stream.Producer)
			}
		}
		if bucket.Comparison, err = in.Comparison(ctx, doc); err != nil {
			return status, err
		}
		warnings, err := in.fileWarnings(ctx, doc, status.Nodes)
		if err != nil {
			return status, err
		}
		status.Warnings = slices.Concat(status.Warnings, warnings, in.unpersistedWarnings(doc))
		if withForecast {
			bucket.Map.Moving, bucket.Map.Planning = in.toMove(planning, doc, now)
		}
		status.Buckets = append(status.Buckets, bucket)
	}
	status.Advice = append(in.adviceForRoom(status), status.Advice...)
	status.Advice = allowForUnfinishedWork(status)
	return status, nil
}

// documents adds up the nodes' last reported document counts. It returns nil if any
// count is missing.
func (in *Inspector) documents(b cluster.BucketStatus) *uint64 {
	var sum uint64
	for node, copies := range b.Map.Nodes {
		if copies.Active == 0 {
			continue
		}
		n := in.Health.Documents(node, b.Name)
		if n == nil {
			return nil
		}
		sum += *n
	}
	return &sum
}

// toMove counts the vbuckets of a bucket that a rebalance would have to move. If a rebalance is
// running, it counts those that this rebalance has yet to move. The second result is true if the
// count isn't known yet.
func (in *Inspector) toMove(ctx context.Context, doc store.BucketDoc, now orchestrator.View) (n int, planning bool) {
	if now.State == cluster.FailingOver { // the map is about to change, and planning would take CPU time from the failover
		return 0, true
	}
	nodes := in.Members.Active()
	if run := now.Running; run != nil {
		if doc.Target != nil {
			return len(vbmap.Diff(doc.Map, doc.Target)), false
		}
		if kept, err := in.Members.TargetNodes(run.Keep); err == nil {
			nodes = kept
		}
	}
	n, known := in.Forecaster.Moves(ctx, doc, nodes)
	return n, !known
}

func bucketStatus(doc store.BucketDoc, last orchestrator.Repair, statuses []cluster.NodeStatus) cluster.BucketStatus {
	s := cluster.BucketStatus{
		Name: doc.Name, UUID: doc.UUID, VBuckets: doc.VBuckets, Replicas: doc.Replicas, Servers: doc.Servers,
		Map: summarise(doc), Checked: last.Run.Ended, Kept: last.Bucket.Kept, KeptChanges: last.Bucket.KeptChanges,
	}
	for _, err := range last.Bucket.Errs {
		addProblems(&s, repairProblem(err))
	}
	for _, held := range cluster.DescribeHolds(last.Bucket.Held) {
		if !wasRecreated(doc, held.VB, last.Bucket.Held[held.VB]) {
			held.Node = awaitedNode(last.Bucket.Held[held.VB], statuses)
			s.Held = append(s.Held, held)
		}
	}
	return s
}

// wasRecreated reports whether the janitor's reason for leaving a vbucket unrepaired is out of
// date: the janitor found the vbucket lost, but a rebalance has since recreated it.
func wasRecreated(doc store.BucketDoc, vb uint16, held error) bool {
	var lost *cluster.NoData
	return errors.As(held, &lost) && int(vb) < len(doc.Map) && doc.Map[vb].Active() != vbmap.Undefined
}

func summarise(doc store.BucketDoc) cluster.MapSummary {
	s := cluster.MapSummary{Epoch: doc.Epoch, Nodes: map[string]cluster.CopyCount{}}
	for _, chain := range doc.Map {
		replicas := 0
		for i, node := range chain {
			if node == vbmap.Undefined {
				continue
			}
			count := s.Nodes[node]
			if i == 0 {
				count.Active++
			} else {
				count.Replica++
				replicas++
			}
			s.Nodes[node] = count
		}
		if chain.Active() == vbmap.Undefined {
			s.Lost++
		}
		if replicas < doc.Replicas {
			s.Short++
		}
	}
	return s
}
