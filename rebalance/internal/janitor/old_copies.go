package janitor

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"strconv"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file reads the statistics that show whether an old copy can be reused.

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
		keys[i] = fmt.Sprintf("vb_%d:purge_seqno", vb)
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
	limits := ttlLimits{bucket: int64(settings.MaxTTL(config.BucketSettings).Seconds())}
	if err := json.Unmarshal(doc.Collections, &limits); err != nil {
		return nil, fmt.Errorf("stored collections manifest: %w", err)
	}
	isLower := make([]bool, len(vbs))
	group, ctx := task.WithContext(ctx)
	group.SetLimit(parallelReads)
	for i, vb := range vbs {
		group.Go(func() error {
			// Most copies have the current manifest, and this group is much smaller than the next.
			key := fmt.Sprintf("vb_%d:manifest:uid", vb)
			stats, err := w.stats(ctx, doc.Name, node, fmt.Sprint("scopes-details ", vb), key)
			if err != nil || stats[key] == fmt.Sprint(limits.UID) {
				return err
			}
			stats, err = w.stats(ctx, doc.Name, node, fmt.Sprint("collections-details ", vb))
			isLower[i] = limits.exceed(vb, stats)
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

// ttlLimits has the maximum TTLs of a bucket and of the collections in its manifest, in seconds.
type ttlLimits struct {
	bucket int64
	UID    hexID
	Scopes []struct {
		Collections []struct {
			UID    hexID
			MaxTTL *int64
		}
	}
}

// hexID is an ID in a manifest.
type hexID uint64

func (id *hexID) UnmarshalText(text []byte) error {
	parsed, err := strconv.ParseUint(string(text), 16, 64)
	*id = hexID(parsed)
	return err
}

// exceed reports whether a rebuilt copy would let the documents of any collection live longer than
// the copy with these collections-details does.
func (l ttlLimits) exceed(vb uint16, stats map[string]string) bool {
	for _, scope := range l.Scopes {
		for _, c := range scope.Collections {
			prefix := fmt.Sprintf("vb_%d:%#x:", vb, c.UID)
			var own *int64
			if seconds, err := strconv.ParseInt(stats[prefix+"maxTTL"], 10, 64); err == nil {
				own = &seconds
			}
			wanted := l.effective(c.MaxTTL)
			if c.UID == 0 { // in a new copy, the default collection starts with the bucket's limit
				wanted = min(wanted, l.effective(nil))
			}
			if stats[prefix+"name"] != "" && l.effective(own) < wanted {
				return true
			}
		}
	}
	return false
}

// effective returns the limit that applies to a collection. own is nil if it uses the bucket's.
func (l ttlLimits) effective(own *int64) int64 {
	return cmp.Or(*cmp.Or(own, &l.bucket), math.MaxInt64)
}
