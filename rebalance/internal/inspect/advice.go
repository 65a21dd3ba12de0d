package inspect

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// adviceForNodesDown returns what to do about nodes that are down, and that buckets depend on. A
// node that may have the only copy of some data has to be started, because a failover would lose
// that data. The argument unpolled lists the nodes that are up, but don't answer in time.
func adviceForNodesDown(
	docs []store.BucketDoc, members []cluster.Member, statuses []cluster.NodeStatus, unpolled []string,
	losses func(nodes []string) (*cluster.UnsafeFailover, error),
) (ways []cluster.Remedy, unsafe *cluster.UnsafeFailover, err error) {
	down := neededButGone(docs, statuses)
	if len(down) == 0 {
		return nil, nil, nil
	}
	unsafe, err = losses(down)
	if err != nil {
		return nil, nil, err
	}
	if unsafe == nil {
		var back []string
		for _, n := range statuses {
			if n.State == cluster.NodeUp && !badDisk(n) && isFailedOver(members, n.Node) {
				back = append(back, n.Node)
			}
		}
		for _, node := range catalog.InMaps(docs, back) { // otherwise the next failover also discards the copies that this node still has
			ways = append(ways, bringBack(node))
		}
		return append(ways, startOrFailOver(docs, statuses, down, unpolled)), nil, nil
	}
	needed := lists.Intersect(down, neededFor(unsafe, docs))
	ways = append(ways, problems.Remedy(cluster.ProblemOutage, advice.NeededNodesDown(needed, unsafe.Losses())))
	if others := lists.Exclude(down, needed...); len(others) > 0 {
		if lost, err := losses(others); err == nil && lost == nil {
			ways = append(ways, startOrFailOver(docs, statuses, others, unpolled))
		}
	}
	if slices.ContainsFunc(members, func(m cluster.Member) bool {
		return m.Membership == cluster.Active && !slices.Contains(down, m.Name)
	}) {
		ways = append(ways, problems.Remedy(cluster.ProblemOutage, advice.NeededNodesLost(down)))
	}
	return ways, unsafe, nil
}

// neededButGone returns the nodes that aren't running, although buckets depend on them.
func neededButGone(docs []store.BucketDoc, statuses []cluster.NodeStatus) (down []string) {
	for _, n := range statuses {
		if n.Gone() && slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return catalog.Needs(doc, n.Node) }) {
			down = append(down, n.Node)
		}
	}
	return down
}

func isFailedOver(members []cluster.Member, node string) bool {
	return slices.ContainsFunc(members, func(m cluster.Member) bool { return m.Name == node && m.Membership == cluster.FailedOver })
}

// adviceForSwappedAgents returns the command that corrects the addresses of nodes whose agents
// answer at the addresses of other members. Such nodes count as down, but starting them wouldn't
// help.
func adviceForSwappedAgents(
	members []cluster.Member, statuses []cluster.NodeStatus, answers func(other, node string) bool,
) []cluster.Remedy {
	addrs := map[string]string{}
	for _, at := range members {
		if !slices.ContainsFunc(statuses, func(n cluster.NodeStatus) bool {
			return n.Node == at.Name && n.Agent != nil && n.Agent.State != cluster.AgentConnected
		}) {
			continue
		}
		for _, other := range members {
			if answers(other.Name, at.Name) {
				addrs[other.Name], addrs[at.Name] = at.Addr+","+at.Agent, cmp.Or(addrs[at.Name], "HOST:PORT,HOST:PORT")
			}
		}
	}
	if len(addrs) == 0 {
		return nil
	}
	return problems.Remedies(cluster.ProblemAgent, advice.Exchanged(addrs))
}

// allowForFailover adjusts the advice in a status to take failovers into account. While a failover
// is running, it removes the advice to run commands, which would be refused. If nodes are down that
// the manager is going to fail over automatically, it changes the advice about them to say so.
func allowForFailover(status *cluster.Status, docs []store.BucketDoc, healthOf func(node string) health.Node) {
	auto, down := status.AutoFailover, neededButGone(docs, status.Nodes)
	i := slices.IndexFunc(status.Advice, func(r cluster.Remedy) bool { return r.Kind == cluster.ProblemOutage && r.Command != "" })
	advisesFailover := i >= 0 && status.Unsafe == nil
	switch {
	case status.State == cluster.FailingOver: // commands would be refused
		status.Advice = slices.DeleteFunc(status.Advice, func(r cluster.Remedy) bool { return r.Command != "" })
	case advisesFailover && auto != nil && auto.Mode == cluster.AutoFailoverOn && auto.Decision == nil &&
		auto.Count+len(down) <= auto.MaxNodes && status.Maintenance == nil:
		// Don't promise an automatic failover if another node is in a crash loop. Each of its
		// crashes may leave too few nodes up for a failover, or take away a copy that the failover
		// needs.
		interferes := func(m cluster.Member) bool {
			return m.Membership == cluster.Active && !slices.Contains(down, m.Name) && !healthOf(m.Name).CrashingSince.IsZero()
		}
		evades := func(node string) bool {
			return isFailedOver(status.Members, node) || evadesFailover(healthOf(node), auto.After.Duration())
		}
		if !slices.ContainsFunc(down, evades) && !slices.ContainsFunc(status.Members, interferes) {
			status.Advice[i] = problems.Remedy(cluster.ProblemOutage, advice.NodesDownWatched(down))
		}
	}
}

// evadesFailover reports whether automatic failover, with the given delay, can't be relied on to
// handle a node that is down. That is so in two cases:
//   - The node is flapping but isn't in a crash loop, so its downtime restarts from zero each time
//     it comes back.
//   - The engine has been in a crash loop for longer than the delay. It should have been failed
//     over by now, so something is preventing that.
func evadesFailover(n health.Node, after time.Duration) bool {
	if n.CrashingSince.IsZero() {
		return n.IsFlapping
	}
	return time.Since(n.CrashingSince) > after
}

// startOrFailOver advises the operator to start the nodes that are down, or to fail them over. The
// last argument lists the nodes that are up, but too slow to answer the manager's polls.
func startOrFailOver(docs []store.BucketDoc, statuses []cluster.NodeStatus, down, unpolled []string) cluster.Remedy {
	var mayServe, slow []string
	for _, n := range statuses {
		if slices.Contains(down, n.Node) && n.Problem != cluster.NodeRefused {
			mayServe = append(mayServe, n.Node)
		}
	}
	for _, doc := range docs {
		for _, chain := range doc.Map {
			if slices.Contains(mayServe, chain.Active()) {
				slow = lists.Union(slow, lists.Intersect(unpolled, chain))
			}
		}
	}
	// A node that looks down may still be serving clients. Don't suggest a failover if a slow node
	// would have to take over from it: if the slow node didn't answer, the failover would stop
	// halfway, and take working vbuckets offline.
	if len(slow) > 0 {
		return problems.Remedy(cluster.ProblemOutage, advice.NeededNodesDown(down,
			"a failover may not complete until the manager's connection to "+advice.And(slow)+" works again"))
	}
	return problems.Remedy(cluster.ProblemOutage, advice.NodesDown(down))
}

// adviceForMaintenance returns advice if an engine has restarted during a maintenance window, and
// so lacks its buckets. Nothing is repaired automatically during the window, so the operator has to
// end it, or run the janitor.
func adviceForMaintenance(status cluster.Status, docs []store.BucketDoc) []cluster.Remedy {
	lacksBuckets := func(n cluster.NodeStatus) bool {
		return n.Problem == cluster.NodeNoBucket && len(catalog.InMaps(docs, []string{n.Node})) > 0
	}
	if status.Maintenance == nil || !slices.ContainsFunc(status.Nodes, lacksBuckets) {
		return nil
	}
	return problems.Remedies(cluster.ProblemMaintenance, advice.WrongInMaintenance()...)
}

// adviceForClocks returns what to do about the nodes whose clocks are wrong.
func adviceForClocks(statuses []cluster.NodeStatus) (ways []cluster.Remedy) {
	for _, n := range statuses {
		if n.Problem == cluster.NodeWrongClock {
			ways = append(ways, forNode(cluster.ProblemNode, n.Node, advice.WrongClock(n.Node)))
		}
	}
	return ways
}

// takeoverStall is how long a takeover may go without progress before the status gives advice.
// Clients may be unable to use the vbucket meanwhile, so Limits.Stuck would be far too long.
const takeoverStall = 5 * time.Second

// adviceForStalledTakeover names the nodes of the first move that is stalled in its takeover, if
// there is one.
func adviceForStalledTakeover(moves []cluster.MoveStatus, now time.Time) []cluster.Remedy {
	for _, m := range moves {
		if m.Step == cluster.StepTakeover && now.Sub(m.Advanced) >= takeoverStall {
			return problems.Remedies(cluster.ProblemStuck, advice.StalledTakeover(m.From, m.To))
		}
	}
	return nil
}

// adviceForLag returns what to do about replicas that don't keep up with their actives. The
// replicas' agent forwards their changes, so it is the first suspect.
func adviceForLag(s cluster.Status, replica, active string) []cluster.Remedy {
	switch {
	case lacksAgent(s.Nodes, active):
		return nil
	case slices.ContainsFunc(s.Nodes, func(n cluster.NodeStatus) bool { return n.Node == replica && problems.NeedsAgentRestarted(s, n) }):
		return []cluster.Remedy{problems.RestartAgent(replica)}
	}
	return problems.Remedies(cluster.ProblemOutOfSync, advice.Lagging(replica, active))
}

// lacksAgent reports whether a node's agent is disconnected, or the node's name can't be resolved.
// Either is a more likely cause of a missed poll than a slow link is.
func lacksAgent(statuses []cluster.NodeStatus, node string) bool {
	return slices.ContainsFunc(statuses, func(n cluster.NodeStatus) bool {
		return n.Node == node && (n.Problem == cluster.NodeUnresolved || (n.Agent != nil && n.Agent.State != cluster.AgentConnected))
	})
}

func badDisk(n cluster.NodeStatus) bool {
	return n.Problem == cluster.NodeFull || n.Problem == cluster.NodeDiskFailing || n.Problem == cluster.NodeNotPersisting
}

// neededFor returns the nodes that make a failover unsafe: those of e.Nodes that hold the data that
// would be lost.
func neededFor(e *cluster.UnsafeFailover, docs []store.BucketDoc) (nodes []string) {
	for _, doc := range docs {
		vbs := slices.Clone(e.Lost[doc.Name])
		for _, loss := range e.Incomplete[doc.Name] {
			vbs = append(vbs, loss.VBuckets...)
		}
		for _, vb := range vbs {
			nodes = lists.Union(nodes, doc.Map[vb].Members(), []string{insync.SoleSuccessor(doc, vb)})
		}
	}
	return lists.Intersect(e.Nodes, nodes)
}

// adviceForMissingCopies returns how to bring back failed-over nodes and missing replicas. It
// assumes that no bucket is waiting for an active member that is down.
//
// The boolean means that some vbuckets need an operator's decision before a rebalance. The callback
// reports whether a node's unfinished failover can safely be completed.
func adviceForMissingCopies(
	docs []store.BucketDoc, members []cluster.Member, statuses []cluster.NodeStatus, held bool, safe func(node string) bool,
) (ways []cluster.Remedy) {
	var active, failedOver, full []string
	for _, m := range members {
		if m.Membership == cluster.Active {
			active = append(active, m.Name)
			continue
		}
		failedOver = append(failedOver, m.Name)
		switch i := slices.IndexFunc(statuses, func(n cluster.NodeStatus) bool { return n.Node == m.Name }); {
		case i < 0 || statuses[i].State != cluster.NodeUp:
		case badDisk(statuses[i]):
			full = append(full, m.Name) // adding it back would cancel the rebuild, and the rebalance would fail
		default:
			ways = append(ways, bringBack(m.Name))
		}
	}
	needed := catalog.InMaps(docs, active)
	restarting := slices.ContainsFunc(statuses, func(n cluster.NodeStatus) bool {
		return slices.Contains(needed, n.Node) && n.State == cluster.NodeDown && !n.Gone()
	})
	for _, node := range catalog.InMaps(docs, failedOver) { // this advice comes last, because it discards copies that work again
		switch {
		case slices.ContainsFunc(statuses, func(n cluster.NodeStatus) bool { return n.Node == node && n.State == cluster.NodeUnknown }):
			// If it is up, it should be added back instead.
			ways = append(ways, forNode(cluster.ProblemFailedOver, node, advice.Silent([]string{node})))
		// Only advise finishing the node's failover if that loses no data. The check for that
		// assumes that every other node still has all its data, even if it is down. A restarting
		// node may have lost some, so give no such advice while a node with copies is restarting.
		case !restarting && safe(node):
			ways = append(ways, forNode(cluster.ProblemFailedOver, node, advice.PartlyFailedOver(node)))
		}
	}
	short := false
	room := false
	lost := false
	var returned []string
	for _, doc := range docs {
		for _, chain := range doc.Map {
			if chain.Active() == vbmap.Undefined {
				lost, returned = true, lists.Union(returned, lists.Exclude(active, doc.Servers...))
			}
			if len(chain.Replicas()) < doc.Replicas {
				short, room = true, room || len(active) > len(chain.Members())
			}
		}
	}
	switch {
	case len(ways) > 0:
	case lost && len(failedOver) > 0:
		ways = recoverLost(failedOver)
	case len(returned) > 0:
		ways = append(ways, problems.Doing(cluster.ActionRebalance, cluster.ProblemNoActive, advice.LostReturned()))
		isDown := func(n cluster.NodeStatus) bool { return slices.Contains(returned, n.Node) && n.Gone() }
		if i := slices.IndexFunc(statuses, isDown); i >= 0 {
			ways = problems.Remedies(cluster.ProblemNoActive, advice.ReturnedIsDown(statuses[i].Node))
		}
	case lost && !held:
		ways = recoverLost(nil)
	case held || !short:
	case len(catalog.InMaps(docs, full)) > 0: // a rebalance would be refused until that disk is repaired
	case room:
		ways = append(ways, buildReplicas())
	default:
		ways = append(ways, findNode(lists.Exclude(failedOver, full...)))
	}
	for _, n := range statuses {
		if slices.Contains(full, n.Node) && n.Problem != cluster.NodeNotPersisting { // adviceForStalledDisks covers the latter
			ways = append(ways, forNode(cluster.ProblemFailedOver, n.Node, advice.BadDisk(n.Node)))
		}
	}
	return ways
}

// plans describes the work that the manager or an operator has already decided on. The status must
// not recommend a command that would cancel this work.
type plans struct {
	// The field awaited lists the nodes that the manager will add back. The field unhealthy lists
	// those of them that have to be repaired first.
	awaited, unhealthy []string
	// imminent means that the manager is about to start a rebalance.
	imminent bool
	// halfBack means that a node was added back, but may need an operator's help to rejoin its
	// remaining buckets.
	halfBack bool
	// The field leaving lists the nodes that an operator's unfinished rebalance is taking out, and
	// finish is the advice on how to complete that rebalance. Both are nil while the cluster may
	// still need these nodes, for their data or to hold replicas.
	leaving []string
	finish  []cluster.Remedy
}

func (in *Inspector) plans(ctx context.Context, docs []store.BucketDoc, returns []cluster.Return) (p plans) {
	active, rebuild := settings.NamesOf(in.Members.Active()), in.AutoFailover.Status().Rebuild
	p.imminent = rebuild != nil && rebuild.Obstacle == "" && !in.isRebuildStuck(docs)
	for _, r := range returns {
		p.halfBack = p.halfBack || (r.Manual && slices.Contains(active, r.Node))
		if !r.Manual {
			p.awaited = append(p.awaited, r.Node)
			if r.At.IsZero() {
				p.unhealthy = append(p.unhealthy, r.Node)
			}
			node := in.Health.Node(r.Node)
			away := node.State == cluster.NodeDown || node.Problem == cluster.NodeUnresolved // any other unknown state ends within seconds
			p.imminent = p.imminent || (r.Obstacle == "" && (slices.Contains(active, r.Node) || !away))
		}
	}
	l := in.Members.Latest().Healing.Leaving
	keep, failedOver := lists.Intersect(l.Keep, active), lists.Exclude(l.Nodes, active...)
	needs := func(doc store.BucketDoc) bool {
		safety, err := in.Safety(ctx, doc, func(string) bool { return true })
		mayLackWrites := err != nil || len(safety.Losses) > 0
		mayHaveData := summarise(doc).Lost > 0 || (mayLackWrites && len(lists.Exclude(l.Nodes, doc.Servers...)) > 0)
		return mayHaveData || len(keep) < min(len(l.Keep), doc.Replicas+1) || !insync.Majority(len(keep), doc.Replicas+1)
	}
	buckets := lists.Keep(l.Buckets, func(name string) bool {
		return slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return doc.Name == name })
	})
	deleted := len(buckets) == 0 && len(l.Buckets) > 0
	if len(l.Emptying()) == 0 || deleted || len(catalog.InMaps(docs, failedOver)) > 0 || slices.ContainsFunc(docs, needs) {
		return p
	}
	if l.Remove {
		keep = nil
	}
	way := advice.Leaving(l.Nodes, keep, buckets)
	down := lists.Keep(failedOver, func(name string) bool {
		isDrained := slices.ContainsFunc(in.Members.Latest().Members, func(m cluster.Member) bool { return m.Name == name && m.Drained })
		return in.Health.Node(name).State == cluster.NodeDown && !isDrained
	})
	if l.Remove && len(down) > 0 {
		way = advice.LeavingDown(l.Nodes, down, buckets)
	}
	p.leaving, p.finish = l.Nodes, []cluster.Remedy{problems.Doing(cluster.ActionRemove, cluster.ProblemUnfinished, way)}
	return p
}

// adviceForStoppedFailover returns advice on how to continue an operator's graceful failover that
// was interrupted to make way for another node's planned stop.
func (in *Inspector) adviceForStoppedFailover(ctx context.Context, returns []cluster.Return) ([]cluster.Remedy, error) {
	l := in.Members.Latest().Healing.Leaving
	nodes := lists.Intersect(l.Nodes, settings.NamesOf(in.Members.Active()))
	if len(nodes) == 0 || len(l.Emptying())+len(returns) > 0 {
		return nil, nil
	}
	reports, err := in.Reports.All(ctx)
	if err != nil {
		return nil, err
	}
	wasStopped := slices.ContainsFunc(reports, func(r cluster.Report) bool {
		return r.ID == l.Rebalance && r.Outcome == cluster.Stopped && !errors.As(r.Err, new(*cluster.StoppedByFailover))
	})
	if !wasStopped {
		return nil, nil
	}
	return problems.Remedies(cluster.ProblemUnfinished, advice.StoppedFailover(nodes)), nil
}

// isRebuildStuck reports whether retrying the failed rebuild of replicas is unlikely to help. That
// is so while the janitor keeps copies with changes that their actives lack, because no retry will
// delete those copies.
func (in *Inspector) isRebuildStuck(docs []store.BucketDoc) bool {
	pending, repairs := in.Members.Latest().Healing.Rebuild, in.Snapshot().Repairs
	return pending != nil && pending.Failures > 0 &&
		slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return len(repairs[doc.Name].Bucket.Kept) > 0 })
}

// remaining returns the advice for a cluster that has all its copies, but where nodes have yet to
// be removed, or a node that was added back has yet to get all its vbuckets.
func (p plans) remaining() []cluster.Remedy {
	if p.finish == nil && p.halfBack {
		return []cluster.Remedy{problems.Doing(cluster.ActionRebalance, cluster.ProblemMoves, advice.Healed(nil))}
	}
	return p.finish
}

// reconcile adapts a list of advice to the work in p, which the manager or an operator has already
// decided on. It replaces or drops each piece of advice that would cancel that work if the operator
// followed it.
func (p plans) reconcile(ways []cluster.Remedy) (kept []cluster.Remedy) {
	for _, way := range ways {
		rebalances := way.Action == cluster.ActionRebalance || way.Action == cluster.ActionRemove || addsBack(way, p.leaving...)
		switch {
		case !p.imminent && addsBack(way, p.unhealthy...):
			way = problems.Remedy(cluster.ProblemFailedOver, advice.Awaited(p.unhealthy))
		case p.imminent && rebalances, addsBack(way, p.awaited...):
			continue
		case rebalances && p.finish != nil:
			way = p.finish[0]
		}
		if !slices.Contains(kept, way) {
			kept = append(kept, way)
		}
	}
	return kept
}
