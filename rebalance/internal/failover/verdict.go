package failover

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// facts are the inputs to the decision whether a failover may start. Manual failovers, dry runs and
// automatic failovers all use them, and so get the same verdict.
type facts struct {
	request cluster.FailoverRequest
	docs    []store.BucketDoc
	// active and failedOver are the members, and statuses has the state of each.
	active, failedOver []string
	statuses           map[string]cluster.NodeStatus
	// spared lists, by bucket, the nodes that must not be removed from the bucket although they are
	// already marked as failed over. [Failovers.storedFacts] explains why.
	spared map[string][]string
	// handedOver are the nodes that have left each bucket in a handover.
	handedOver map[string][]string
	// held is set if any of the buckets in docs must not be changed at the moment. It gives the
	// reason for the first such bucket.
	held error
	// losses has the changes that the surviving copies may lack, by bucket.
	losses map[string][]cluster.PossibleLoss
	// serving lists the nodes to be failed over that might keep serving clients, because their
	// agents are unreachable and can't be told to stop them.
	serving []string
}

// leavingNodes returns the nodes that this failover removes from a bucket. Besides the requested
// nodes, these are the nodes that are already marked as failed over, because an earlier failover
// may not have finished removing them. The nodes in f.spared are left out.
func (f *facts) leavingNodes(bucket string) []string {
	return lists.Exclude(lists.Union(f.request.Nodes, f.failedOver), f.spared[bucket]...)
}

// scope returns the scope of the failover: the buckets that lose at least one of the
// request's nodes.
func (f *facts) scope() Scope {
	scope := Scope{}
	for _, doc := range f.docs {
		leaving := f.leavingNodes(doc.Name)
		if slices.ContainsFunc(lists.Intersect(f.request.Nodes, leaving), func(node string) bool { return catalog.Needs(doc, node) }) {
			scope[doc.Name] = Part{Nodes: leaving}
		}
	}
	return scope
}

// verdictOn judges the dry run of one bucket's failover. It returns nil if the failover would be
// complete and safe, and otherwise the reason why not.
func (f *facts) verdictOn(doc store.BucketDoc, part Part, dryRun *cluster.BucketFailover) error {
	if len(dryRun.Errs) > 0 { // the losses are unknown
		return errors.Join(dryRun.Errs...)
	}
	if part.Emptied { // waiting can't avoid the losses
		return dryRun.Problem()
	}
	one := *f
	one.request.Nodes, one.failedOver = lists.Intersect(f.request.Nodes, part.Nodes), part.Nodes
	one.docs = []store.BucketDoc{doc}
	one.spared = nil
	one.losses = map[string][]cluster.PossibleLoss{doc.Name: dryRun.Losses}
	if onlyAwaitsActives(dryRun) && len(dryRun.Promoted)+dryRun.Shortened > 0 { // the other vbuckets needn't wait too
		return one.verdict()
	}
	return cmp.Or(one.verdict(), dryRun.Problem())
}

// onlyAwaitsActives reports whether a bucket's failover is complete, except for vbuckets that wait
// because their other copies are known to be wrong. There must be such a vbucket.
func onlyAwaitsActives(b *cluster.BucketFailover) bool {
	for _, err := range b.Refused {
		if !errors.Is(err, cluster.ErrWrongCopy) {
			return false
		}
	}
	return len(b.Errs) == 0 && len(b.Refused) > 0
}

// verdict returns the reason why the failover must not start, or nil if it may.
//
// It can also be called for an early check, before f.losses and f.serving have been filled in.
// Those fields can only add reasons to refuse. So an error from an early check is final, but after
// nil the check has to be repeated with them.
func (f *facts) verdict() error {
	if !f.request.Force {
		if err := checkSuccessors(f.docs, f.request.Nodes, func(node string) cluster.NodeStatus { return f.statuses[node] }); err != nil {
			return err
		}
	}
	switch {
	case len(lists.Exclude(f.active, f.request.Nodes...)) == 0:
		return cluster.ErrNoNodesLeft
	case f.held != nil:
		return f.held
	}
	if err := f.checkCollections(); err != nil || f.request.AllowUnsafe {
		return err
	}
	if unsafe := f.unacceptedLosses(); unsafe != nil {
		return unsafe
	}
	if len(f.serving) > 0 {
		return &cluster.StillServing{Nodes: f.serving}
	}
	return nil
}

// checkCollections refuses a failover that would lose a collection, because a leaving server has it
// and a remaining server doesn't. That can only happen during a [collections.Conflict], for example
// when two servers use the same ID for different collections.
//
// The refusal applies to unsafe failovers too. Otherwise a node could end up serving vbuckets that
// disagree on which collection an ID stands for.
func (f *facts) checkCollections() error {
	for _, doc := range f.docs {
		record, _ := collections.ParseRecord(doc.Collections) // the announcer replaces an unreadable one
		leaving := lists.Intersect(f.leavingNodes(doc.Name), doc.Servers)
		if lost, exists := record.LostWithout(leaving, lists.Exclude(doc.Servers, leaving...)); exists {
			return fmt.Errorf("a failover would drop %s of bucket %q, because %w. Resolve that as the status says, "+
				"if possible with the node back. Otherwise read what you need of %[1]s from the other nodes, and delete it first",
				lost.WithID(), doc.Name, record.Conflict)
		}
	}
	return nil
}

// unacceptedLosses returns the losses that the request has not accepted, or nil.
func (f *facts) unacceptedLosses() *cluster.UnsafeFailover {
	unsafe := &cluster.UnsafeFailover{Nodes: f.request.Nodes, Lost: map[string][]uint16{}, Incomplete: map[string][]cluster.PossibleLoss{}}
	for _, doc := range f.docs {
		nodes := lists.Intersect(f.leavingNodes(doc.Name), doc.Map.Nodes())
		unsafe.Nodes = lists.Union(unsafe.Nodes, nodes)
		for vb, chain := range doc.Map {
			if len(chain.Members()) > 0 && len(lists.Exclude(chain, nodes...)) == 0 {
				unsafe.Lost[doc.Name] = append(unsafe.Lost[doc.Name], uint16(vb))
			}
		}
		if older := lists.Exclude(f.handedOver[doc.Name], unsafe.Nodes...); len(older) > 0 && unsafe.Lost[doc.Name] != nil {
			if unsafe.HandedOver == nil {
				unsafe.HandedOver = map[string][]string{}
			}
			unsafe.HandedOver[doc.Name] = older
		}
		accepted := func(l cluster.PossibleLoss) bool { return f.request.RiskDurable && l.InSync }
		if losses := slices.DeleteFunc(slices.Clone(f.losses[doc.Name]), accepted); len(losses) > 0 {
			unsafe.Incomplete[doc.Name] = losses
		}
	}
	if len(unsafe.Lost)+len(unsafe.Incomplete) == 0 {
		return nil
	}
	return unsafe
}

// checkSuccessors returns a *[cluster.FullNodesError] if a failover would move vbuckets that are
// writable now to nodes that are full, and so make those vbuckets read-only.
func checkSuccessors(docs []store.BucketDoc, leaving []string, status func(node string) cluster.NodeStatus) error {
	refused := &cluster.FullNodesError{}
	full := map[string]cluster.NodeStatus{}
	for _, doc := range docs {
		for _, chain := range doc.Map {
			successors := lists.Exclude(chain.Members(), leaving...)
			active := status(chain.Active())
			takesWrites := active.State == cluster.NodeUp && active.Problem == ""
			if !slices.Contains(leaving, active.Node) || !takesWrites || len(successors) == 0 ||
				slices.ContainsFunc(successors, func(node string) bool { return status(node).Problem != cluster.NodeFull }) {
				continue
			}
			refused.Nodes = lists.Union(refused.Nodes, []string{active.Node})
			for _, node := range successors {
				full[node] = status(node)
			}
		}
	}
	for _, node := range slices.Sorted(maps.Keys(full)) {
		refused.Full = append(refused.Full, full[node])
	}
	if len(full) > 0 {
		return refused
	}
	return nil
}
