package orchestrator

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/store"
)

// If no node has a map, an adoption has to go by the copies. This file reads them. The store may be
// wrong about which members are servers, and even about which are failed over, so it reads all
// members. But a node that really is failed over may still have the actives that it had before.

// nodeCopies has the copies on one node, by vbucket.
type nodeCopies = map[uint16]kv.VBucketInfo

// readCopies returns the copies on each member, without the actives that a failover has replaced.
// It first loads the bucket, because a restarted engine only reports copies after that.
func (a *adoption) readCopies(ctx context.Context, doc store.BucketDoc, members []string) (map[string]nodeCopies, error) {
	config, err := a.Creator.Config(ctx, a.bucket)
	if err != nil {
		return nil, err
	}
	copies, err := engineconn.OnNodes(members, "asking for copies", func(node string) (nodeCopies, error) {
		if !a.disaster && !slices.Contains(doc.Servers, node) {
			return a.Staleness.CopiesLeftOn(ctx, node, config)
		}
		if err := a.Creator.LoadAgain(ctx, a.bucket, node); err != nil {
			return nil, err
		}
		return a.Staleness.CopiesOn(ctx, node, a.bucket)
	})
	if err != nil {
		return nil, err
	}
	return engineconn.OnNodes(members, "asking for failover logs", func(node string) (nodeCopies, error) {
		member, _ := a.Members.Member(node)
		// The janitor compares the copies of servers. After a disaster, any copy may be the last
		// one.
		if member.Membership != cluster.FailedOver || slices.Contains(doc.Servers, node) || a.disaster {
			return copies[node], nil
		}
		return a.withoutReplaced(ctx, node, copies)
	})
}

// withoutReplaced returns the copies on a node, except for each active that has been replaced. That
// is the case if a replica is on a branch that the active doesn't know, since a replica gets its
// branches from the active that it follows.
func (a *adoption) withoutReplaced(ctx context.Context, node string, copies map[string]nodeCopies) (nodeCopies, error) {
	own := maps.Clone(copies[node])
	if len(own) == 0 {
		return own, nil
	}
	logs, err := nodes.StatsOn(ctx, a.Guard.SendFor(nodes.Look), a.Limits.Query, node, a.bucket, "failovers")
	if err != nil {
		return nil, err
	}
	known := map[string]bool{} // the keys are a vbucket and the UUID of a branch, such as "vb_7 12345"
	for key, uuid := range logs {
		if vb, _, _ := strings.Cut(key, ":"); strings.HasSuffix(key, ":id") {
			known[vb+" "+uuid] = true
		}
	}
	for _, others := range copies {
		for vb, other := range others {
			follows := other.State == mcbp.VBucketReplica && other.HighSeqno > 0
			if follows && own[vb].State == mcbp.VBucketActive && !known[fmt.Sprintf("vb_%d %d", vb, other.UUID)] {
				delete(own, vb)
			}
		}
	}
	return own, nil
}
