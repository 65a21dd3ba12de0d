package bucketadmin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/erase"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// If no node has a map, an adoption has to reconstruct the map from the vbucket copies on the
// nodes. This file reads those copies.
//
// It reads them from all members, even failed-over ones, because an outdated store may be wrong
// about which members are in use. That has a drawback: a node that really was failed over may still
// report active copies that have since been replaced.

// nodeCopies has the copies on one node, by vbucket.
type nodeCopies = map[uint16]kv.VBucketInfo

// readCopies returns the bucket's copies on each member. A failed-over member may still report
// copies as active although the failover has promoted others, and readCopies leaves those out. It
// loads the bucket on the members first, because a restarted engine only reports the copies of a
// loaded bucket.
func (a *adoption) readCopies(ctx context.Context, doc store.BucketDoc, members []string) (map[string]nodeCopies, error) {
	config, err := a.Creator.Config(ctx, a.bucket)
	if err != nil {
		return nil, err
	}
	copies, err := engineconn.OnNodes(members, "asking for copies", func(node string) (nodeCopies, error) {
		copies, err := a.loadCopies(ctx, doc, config, node)
		if errors.As(err, new(*erase.Error)) && nodes.IsHold(err) { // its copies are due to be erased once the hold has ended
			return nil, nil
		}
		return copies, err
	})
	if err != nil {
		return nil, err
	}
	return engineconn.OnNodes(members, "asking for failover logs", func(node string) (nodeCopies, error) {
		member, _ := a.Members.Member(node)
		// A failed-over member may still report active copies that the failover has replaced. Omit
		// those copies from the result, except in two cases:
		//
		//   - The bucket still lists the member as a server. The janitor then compares its copies
		//     with the others.
		//   - Other nodes may have been lost with their data (a.disaster). Any of the member's
		//     copies may then be the last one of its vbucket.
		if member.Membership != cluster.FailedOver || slices.Contains(doc.Servers, node) || a.disaster {
			return copies[node], nil
		}
		return a.withoutReplaced(ctx, node, copies)
	})
}

func (a *adoption) loadCopies(ctx context.Context, doc store.BucketDoc, config cluster.BucketConfig, node string) (nodeCopies, error) {
	if !a.disaster && !slices.Contains(doc.Servers, node) {
		return a.Staleness.CopiesLeftOn(ctx, node, config)
	}
	if err := a.Creator.LoadAgain(ctx, a.bucket, node); err != nil {
		return nil, err
	}
	return a.Staleness.CopiesOn(ctx, node, a.bucket)
}

// storedOrBlank returns the bucket's document. If the store lacks it, but the agents have
// remembered the bucket's settings, it returns a document whose chains are empty.
func (a *adoption) storedOrBlank(ctx context.Context) (store.BucketDoc, error) {
	config, err := a.Creator.Stored(ctx, a.bucket)
	if catalog.IgnoreNotFound(err) != nil {
		return store.BucketDoc{}, err
	}
	doc, err := a.Buckets.Get(ctx, a.bucket)
	switch {
	case config.UUID == "" && errors.Is(err, store.ErrNotFound):
		return doc, fmt.Errorf("bucket %q: %w", a.bucket, cluster.ErrNoPublishedMap)
	case errors.Is(err, store.ErrNotFound):
		blank := slices.Repeat(vbmap.Map{vbmap.Chain{}.Aligned(config.Replicas + 1)}, config.VBuckets).Clone()
		return store.BucketDoc{Name: a.bucket, UUID: config.UUID, VBuckets: config.VBuckets, Replicas: config.Replicas, Map: blank}, nil
	case config.UUID != "":
		doc.Replicas = config.Replicas
	}
	return doc, err
}

// withoutReplaced returns the copies on a node, except for active copies whose vbuckets have since
// become active on another node.
//
// It recognises those from the failover logs. A replica takes its failover log from the active that
// it follows. So if a replica's current history branch is missing from the log of this node's
// active copy, the replica must have followed another active, which has replaced this node's copy.
func (a *adoption) withoutReplaced(ctx context.Context, node string, copies map[string]nodeCopies) (nodeCopies, error) {
	own := maps.Clone(copies[node])
	if len(own) == 0 {
		return own, nil
	}
	logs, err := nodes.StatsOn(ctx, a.Guard.SendFor(nodes.Look), a.Limits.Query, node, a.bucket, "failovers")
	if err != nil {
		return nil, err
	}
	known := map[uint16][]string{} // the UUIDs of each vbucket's branches
	for key, uuid := range logs {
		if vb, name, ok := stat.CutVBucket(key); ok && strings.HasSuffix(name, ":id") {
			known[vb] = append(known[vb], uuid)
		}
	}
	for _, others := range copies {
		for vb, other := range others {
			follows := other.State == mcbp.VBucketReplica && other.HighSeqno > 0
			if follows && own[vb].State == mcbp.VBucketActive && !slices.Contains(known[vb], fmt.Sprint(other.UUID)) {
				delete(own, vb)
			}
		}
	}
	return own, nil
}
