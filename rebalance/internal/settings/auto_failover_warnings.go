package settings

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Settings for automatic failover may be valid, and yet unable to take full effect in the current
// cluster. Such settings are accepted with a warning, because the cluster may grow.

// Shape has the properties of a cluster that limit automatic failover.
type Shape struct {
	Nodes int
	// Grouped means that some nodes are in a server group. Shared means that several managers share
	// the store, and that etcd chooses which of them leads.
	Grouped, Shared bool
	// Replicas is the number of replicas of each bucket.
	Replicas map[string]int
	// Frozen is as in [cluster.Limits]; 0 means the default.
	Frozen time.Duration
	// ManagerOn names the node whose machine runs the only manager, if that is known.
	ManagerOn string
}

// Warning is a sentence about a setting. Key is the setting's name under auto_failover in the
// configuration file.
type Warning struct{ Key, Text string }

// AutoFailoverWarnings warns of settings that can't have their intended effect in a cluster.
func AutoFailoverWarnings(s cluster.AutoFailoverSettings, c Shape) (all []Warning) {
	s = MergeAutoFailover(s, s)
	if s.Mode == cluster.AutoFailoverOff || c.Nodes == 0 {
		return nil
	}
	warn := func(key, format string, args ...any) { all = append(all, Warning{key, fmt.Sprintf(format, args...)}) }
	most := c.Nodes - 2 // more nodes must be up than down
	if c.Shared {
		most++
	}
	switch {
	case c.Nodes == 1:
		warn("mode", "automatic failover can never act with a single node")
	case most == 0:
		warn("mode", "automatic failover can never act with 2 nodes and one manager: it can't tell a dead node from being cut off itself. "+
			"Add a third node, or run several managers with etcd")
	}
	if all != nil {
		return all
	}
	var replicas []int // of the buckets that can fail over
	for _, bucket := range slices.Sorted(maps.Keys(c.Replicas)) {
		if c.Replicas[bucket] > 0 {
			replicas = append(replicas, c.Replicas[bucket])
		} else {
			warn("mode", "automatic failover can never act on bucket %q, because it has no replica", bucket)
		}
	}
	if all != nil && replicas == nil {
		return all
	}

	if s.HandOver != nil && s.AddBackAfter == cluster.Never {
		warn("hand_over", "hand_over has no effect without add_back_after, because the node would not return")
	}
	if c.ManagerOn != "" {
		warn("mode", "automatic failover cannot act if the machine of %s fails, because the only manager runs there", c.ManagerOn)
	}
	if frozen := cmp.Or(c.Frozen, limitsWithDefaults(cluster.Limits{}).Frozen); s.After.Duration() < frozen {
		warn("after", "a delay of %v only applies to an engine that has exited: "+
			"a frozen or unreachable node takes %v (limits.frozen) to count as down",
			s.After.Duration(), frozen)
	}
	fewest, why := c.Nodes, fmt.Sprintf("the cluster has %d nodes", c.Nodes)
	if len(replicas) > 0 {
		fewest = slices.Min(replicas)
	}
	if s.RebuildAfter == cluster.Never && !c.Grouped && fewest < most { // the nodes of one group share no vbucket
		most, why = fewest, "replicas are not rebuilt, and further failovers would remove the last copies of some vbuckets"
	}
	if s.MaxNodes > most {
		warn("max_nodes", "max_nodes is %d, but no more than %d can be failed over automatically: %s", s.MaxNodes, most, why)
	}
	return all
}
