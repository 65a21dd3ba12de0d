package erase

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/store"
)

// The store's list of pending erasures isn't enough to delete documents. A store that has gone back
// in time lists nodes that erased their copies long ago, and have new documents by now.
//
// The copies themselves tell whether they are from before an erasure. Erasing a copy starts a new
// failover log, so the erasure records entries of the old logs, which are called branches. A copy
// that has one of those branches predates the erasure, whatever has happened to the store or to the
// node's agent.

// maxRecorded limits the size of an erasure's record: it only has the branches of the vbuckets
// below this number.
const maxRecorded = 1024

// branches has the UUIDs in the failover logs of a node's copies, by vbucket, newest first.
type branches map[uint16][]uint64

// readBranches returns no branches if the node answers, but hasn't loaded the bucket.
func (e *Eraser) readBranches(ctx context.Context, bucket, node string) (branches, error) {
	stats, err := enginecmd.Ask(ctx, e.Send, attemptTimeout, node, bucket, enginecmd.ReadStats{Group: "failovers"})
	if engineconn.WithoutBucket(err) || engineconn.NotOffered(err) {
		return nil, nil
	}
	found := branches{}
	for _, reported := range stats {
		vb, name, ok := stat.CutVBucket(reported[0])
		if !ok || !strings.HasSuffix(name, ":id") {
			continue // another statistic
		}
		uuid, err := strconv.ParseUint(reported[1], 10, 64)
		if err != nil {
			return nil, fmt.Errorf("the failover log of vb %d: %w", vb, err)
		}
		found[vb] = append(found[vb], uuid)
	}
	return found, err
}

// Survey asks nodes for the value of [store.Erasure].Branches. It also returns the nodes that
// haven't answered.
func (e *Eraser) Survey(ctx context.Context, bucket string, nodes []string) (map[uint16][]uint64, engineconn.Failed) {
	answers, failed := engineconn.Each(nodes, func(node string) (branches, error) {
		logs, err := e.readBranches(ctx, bucket, node)
		if errors.Is(err, mcbp.StatusTemporaryFailure) { // it is loading the bucket, and so serves no clients
			err = nil
		}
		return logs, err
	})
	recorded := branches{}
	for _, logs := range answers {
		for vb, log := range logs {
			// An absent node that has long been out has the oldest branch. One that has just
			// crashed may have dropped that branch from a full log, but has the newest.
			if vb < maxRecorded {
				recorded.add(vb, log[0], log[len(log)-1])
			}
		}
	}
	return recorded, failed
}

func (b branches) add(vb uint16, uuids ...uint64) {
	b[vb] = slices.Compact(slices.Sorted(slices.Values(slices.Concat(b[vb], uuids))))
}

// age says whether a node's copies are from before an erasure.
type age int

const (
	unknown age = iota
	older
	newer
)

// holdings is what a node has of a bucket.
type holdings struct {
	copies   map[uint16]kv.VBucketInfo
	branches branches
	enginecmd.Admission
}

func (e *Eraser) readHoldings(ctx context.Context, bucket, node string) (h holdings, err error) {
	if h.Admission, err = enginecmd.Ask(ctx, e.Send, 0, node, bucket, enginecmd.ReadAdmission{}); err != nil {
		return h, err
	}
	if h.copies, err = enginecmd.Ask(ctx, e.Send, 0, node, bucket, enginecmd.ReadCopies{}); err != nil {
		return h, err
	}
	h.branches, err = e.readBranches(ctx, bucket, node)
	return h, err
}

// ageOf compares a node's copies with the branches that an erasure has recorded.
//
// One old copy proves that the node has yet to complete the erasure, because a node only gets
// clients and replications again once all its copies have been erased.
func ageOf(h holdings, erasure store.Erasure, node string) age {
	hasDocuments, isCompared, hasUncompared := false, false, false
	for vb, info := range h.copies {
		recorded := erasure.Branches[vb]
		if slices.ContainsFunc(h.branches[vb], func(uuid uint64) bool { return slices.Contains(recorded, uuid) }) {
			return older
		}
		canCompare := len(recorded) > 0 && len(h.branches[vb]) > 0
		hasDocuments = hasDocuments || info.HighSeqno > 0
		isCompared = isCompared || canCompare
		hasUncompared = hasUncompared || (!canCompare && info.HighSeqno > 0)
	}
	switch {
	case !hasDocuments && !h.Admits: // nothing can be lost, and an interrupted attempt may have left work to do
		return older
	// The copies of a node outside the map may be old and yet share no branch with the recorded
	// ones, if their vbuckets were lost in its failover and then recreated.
	case isCompared && !hasUncompared && !slices.Contains(slices.Concat(erasure.Outside, erasure.Unrelated), node):
		return newer
	}
	return unknown
}

// isDue reports whether a node's copies provably predate an erasure that lists the node as pending.
// If the copies don't tell, the list counts as proof unless it may have gone back in time.
func (e *Eraser) isDue(ctx context.Context, h holdings, erasure store.Erasure, node string) (bool, error) {
	if age := ageOf(h, erasure, node); age != unknown {
		return age == older, nil
	}
	// A node's agent learns that the node has completed an erasure before clients are admitted. An
	// erasure without branches may be from a release that told the agents nothing.
	isRemembered := len(erasure.Branches) > 0 && e.Remembers(node)
	generation, err := e.Buckets.Generation(ctx)
	if err != nil || generation == erasure.Generation || isRemembered {
		return err == nil, err
	}
	// This is an error because old documents may come back unless an operator acts.
	e.log(erasure.Bucket, node).Error("erasure_not_resumed", "deleted", erasure.Deleted, "nodes", []string{node})
	return false, nil
}
