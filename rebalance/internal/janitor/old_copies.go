package janitor

import (
	"context"
	"fmt"
	"strconv"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A node that returns may still have its old copies. This file reads the statistics from which
// package repair decides whether such a copy can be reused: how far tombstones have been purged,
// and which maximum TTLs the copy has.

func (w repairWorkers) stats(ctx context.Context, bucket, node, group string, only ...string) (map[string]string, error) {
	return nodes.StatsOn(ctx, w.parts.Guard.SendFor(nodes.Look), w.parts.Limits.Query, node, bucket, group, only...)
}

func (w repairWorkers) PurgeSeqnos(ctx context.Context, bucket, node string, vbs []uint16) (map[uint16]uint64, error) {
	group := "vbucket-seqno"
	if len(vbs) == 1 { // "vbucket-seqno VB" refuses the dead copy that a takeover leaves
		group = fmt.Sprint("vbucket-details ", vbs[0])
	}
	keys := make([]string, len(vbs))
	for i, vb := range vbs {
		keys[i] = stat.OfVBucket(vb, "purge_seqno")
	}
	stats, err := w.stats(ctx, bucket, node, group, keys...)
	seqnos := map[uint16]uint64{}
	for i, vb := range vbs {
		if seqno, err := strconv.ParseUint(stats[keys[i]], 10, 64); err == nil {
			seqnos[vb] = seqno
		}
	}
	return seqnos, err
}

// parallelReads is how many copies on a node are asked for their collections at once.
const parallelReads = 64

func (w repairWorkers) LowerTTLs(ctx context.Context, doc store.BucketDoc, node string, vbs []uint16) (lower []uint16, err error) {
	config, err := w.parts.Creator.Config(ctx, doc.Name)
	if err != nil {
		return nil, err
	}
	limits, err := maxttl.Parse(settings.MaxTTL(config.BucketSettings), doc.Collections)
	if err != nil {
		return nil, err
	}
	manifest, err := kv.ParseManifest(doc.Collections)
	if err != nil {
		return nil, fmt.Errorf("stored collections manifest: %w", err)
	}
	isLower := make([]bool, len(vbs))
	group, ctx := task.WithContext(ctx)
	group.SetLimit(parallelReads)
	for i, vb := range vbs {
		group.Go(func() error {
			// First ask only for the uid of the copy's manifest. Most copies have the current
			// manifest, and need no further check. The statistics with the collections' details are
			// much larger.
			key := stat.OfVBucket(vb, "manifest:uid")
			stats, err := w.stats(ctx, doc.Name, node, fmt.Sprint("scopes-details ", vb), key)
			if err != nil || stats[key] == fmt.Sprint(manifest.UID) {
				return err
			}
			stats, err = w.stats(ctx, doc.Name, node, fmt.Sprint("collections-details ", vb))
			isLower[i] = limits.ExceedCopy(vb, stats)
			return err
		})
	}
	err = group.Wait()
	for i, vb := range vbs {
		if isLower[i] {
			lower = append(lower, vb)
		}
	}
	return lower, err
}
