package failover

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// facts are the inputs to the decision whether a failover may start. Manual failovers, dry runs and automatic failovers all use
// them, and so get the same verdict.
type facts struct {
	request cluster.FailoverRequest
	docs    []store.BucketDoc
	// active and failedOver are the members, and statuses has the state of each.
	active, failedOver []string
	statuses           map[string]cluster.NodeStatus
	// held is why a bucket must not be changed, or nil.
	held error
	// losses has what the surviving copies may lack, by bucket.
	losses map[string][]cluster.PossibleLoss
	// serving are the nodes of the request that may go on serving clients, because they can't be told to stop.
	serving []string
}

// verdict returns why the failover must not start, or nil. Adding losses or serving nodes never turns a refusal into nil.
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
	case f.request.AllowUnsafe:
		return nil
	}
	if unsafe := f.unsafe(); unsafe != nil {
		return unsafe
	}
	if len(f.serving) > 0 {
		return &cluster.StillServing{Nodes: f.serving}
	}
	return nil
}

// unsafe returns the losses that the request has not accepted, or nil. It includes the nodes of incomplete earlier failovers,
// which this one would complete.
func (f *facts) unsafe() *cluster.UnsafeFailover {
	nodes := lists.Union(f.request.Nodes, catalog.InMaps(f.docs, f.failedOver))
	unsafe := &cluster.UnsafeFailover{Nodes: nodes, Lost: map[string][]uint16{}, Incomplete: map[string][]cluster.PossibleLoss{}}
	for _, doc := range f.docs {
		for vb, chain := range doc.Map {
			if len(chain.Members()) > 0 && len(lists.Exclude(chain, nodes...)) == 0 {
				unsafe.Lost[doc.Name] = append(unsafe.Lost[doc.Name], uint16(vb))
			}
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

// checkSuccessors returns a *[cluster.FullNodesError] if a failover would make vbuckets read-only that can be written to now.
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
