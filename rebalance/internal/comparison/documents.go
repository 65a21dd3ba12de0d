package comparison

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/verify"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// documentsAtOnce limits how many document-by-document comparisons of vbuckets run at a time.
const documentsAtOnce = 4

// MaxTTLs returns the maximum document lifetimes that are set for a bucket and its collections.
func (c *Comparer) MaxTTLs(ctx context.Context, doc store.BucketDoc) (limits maxttl.Limits, err error) {
	config, err := c.BucketConfig(ctx, doc.Name)
	if err != nil {
		return limits, err
	}
	return maxttl.Parse(settings.MaxTTL(config.BucketSettings), doc.Collections)
}

// documentCheck compares the documents of a bucket's copies, with or without their values.
type documentCheck struct {
	*Comparer
	bucket string
	values bool
	// onlyKeys means that only the copies' keys are streamed and compared, and not their documents.
	onlyKeys bool
	skew     time.Duration
	// stuck is a map from node name to error. A node is added when a read of one of its copies
	// times out because of its disk. Reads of the node's other copies then fail at once with the
	// same error, instead of each waiting for its own timeout.
	stuck *sync.Map
	// metSlowDisk tells the caller that a retry is worthwhile. A caller that won't retry leaves it
	// nil. It is set to true if a read times out waiting for a copy to be persisted, although the
	// node is still persisting other copies. The disk is then slow rather than stuck, so the node's
	// other copies are still read.
	metSlowDisk *atomic.Bool
	producers   *engine.Producers
}

// beginCheck returns a check of a bucket's documents, without their values. The caller must call
// done afterwards.
func (c *Comparer) beginCheck(bucket string) (check documentCheck, done func()) {
	check = documentCheck{Comparer: c, bucket: bucket, stuck: new(sync.Map), producers: engine.NewProducers()}
	return check, check.producers.Close
}

const (
	// slowDiskTimeout is how long a copy may wait for its turn on a disk that keeps persisting
	// other copies. It is only a backstop, in case one of an engine's flusher threads has stopped
	// while the others keep working.
	slowDiskTimeout  = 30 * time.Minute
	slowDiskInterval = time.Second
)

// examinePatiently calls [documentCheck.examine], and repeats that for as long as a reading times
// out because a disk is merely slow, up to [slowDiskTimeout].
func (c documentCheck) examinePatiently(
	ctx context.Context, vb uint16, chain vbmap.Chain, replicas []verify.Replica, before findings.Finding,
) *examination {
	for deadline := time.Now().Add(slowDiskTimeout); time.Now().Before(deadline); {
		patient := c
		patient.metSlowDisk = new(atomic.Bool)
		e := patient.examine(ctx, vb, chain, replicas, before)
		if !patient.metSlowDisk.Load() || !timing.Sleep(ctx, slowDiskInterval) {
			return e
		}
	}
	return c.examine(ctx, vb, chain, replicas, before)
}

// verifyDocuments compares the documents of the replicas that have caught up with their actives,
// and adds any differences to the report. On entry, the report counts all of these replicas as
// equal, so that count is reduced for each one that isn't. The vbucket map must be the one from
// [Comparer.awaitCatchUp].
func (c *Comparer) verifyDocuments(
	ctx context.Context, values bool, chains vbmap.Map, replicas []verify.Verdict, report *cluster.VerifyReport,
) error {
	doc, err := c.Buckets.Get(ctx, report.Bucket)
	if err != nil {
		return err
	}
	var names map[uint32]string
	if doc.Collections != nil {
		if names, err = collections.Names(doc.Collections); err != nil {
			return err
		}
	}
	check, done := c.beginCheck(doc.Name)
	defer done()
	check.values, check.skew = values, c.clockSkew(ctx, doc)
	found, err := c.Findings.Of(ctx, doc)
	if err != nil {
		return err
	}
	byVB := map[uint16][]verify.Replica{}
	for vb, chain := range chains {
		if check.readsAlone(chain, found[uint16(vb)]) {
			byVB[uint16(vb)] = nil
		}
	}
	for _, r := range replicas {
		byVB[r.VB] = append(byVB[r.VB], r.Replica)
	}
	var mu sync.Mutex
	var group task.ErrGroup
	group.SetLimit(documentsAtOnce)
	for _, vb := range slices.Sorted(maps.Keys(byVB)) {
		group.Go(func() error {
			check := check
			check.values = values || found[vb].Values
			e := check.examinePatiently(ctx, vb, chains[vb], byVB[vb], found[vb])
			if err := check.record(ctx, e); err != nil && ctx.Err() == nil { // the report is valid even if the finding isn't stored
				c.Findings.Log.Warn("findings_not_stored", "bucket", doc.Name, "vb", vb, "err", err)
			}
			mu.Lock()
			defer mu.Unlock()
			e.addTo(report, names)
			return nil
		})
	}
	return group.Wait()
}

// clockSkew returns a lower bound for the largest difference between the clocks of the manager and
// of a bucket's engines. It skips engines that don't answer, because their copies can't be compared
// either.
func (c *Comparer) clockSkew(ctx context.Context, doc store.BucketDoc) time.Duration {
	offsets := make([]time.Duration, len(doc.Servers)+1) // the last is the manager's
	var reading task.Group
	for i, node := range doc.Servers {
		reading.Go(func() {
			asked := time.Now().Truncate(time.Second) // as the engine's clock is
			stats, _ := nodes.StatsOn(ctx, c.Engines, queryTimeout, node, doc.Name, "", stat.Time)
			if shown, _ := stats.Clock(); !shown.IsZero() {
				offsets[i] = clocks.Offset(shown, asked, time.Now().Truncate(time.Second))
			}
		})
	}
	reading.Wait()
	return slices.Max(offsets) - slices.Min(offsets)
}
