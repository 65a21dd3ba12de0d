package kvnode

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file frees memory in ephemeral buckets, following the same rules as real engines. All
// ephemeral buckets purge old tombstones. Those that act as caches also evict documents, but only
// from active copies, and each evicted document leaves a tombstone. The prepare of a committed
// durable write is purged like a tombstone, and until then its document can't be evicted.

const (
	// watermarkInterval is how often a cache (an ephemeral bucket that evicts documents) checks
	// whether its memory use is above the high watermark. A write that exceeds the watermark
	// triggers eviction sooner.
	watermarkInterval = 5 * time.Second
	// quotaInterval is how often a cache (an ephemeral bucket that evicts documents) checks whether
	// it can start to enforce a lowered quota. It can once it has evicted enough documents.
	quotaInterval = 30 * time.Second
)

// reclaimer holds the state with which an ephemeral bucket frees memory, by purging tombstones and
// evicting documents; see [bucket.reclaim].
type reclaimer struct {
	// isUrgent makes the next call of [bucket.reclaim] purge and evict, even if neither is due yet.
	// It is set when a write or a lowered quota would put memory use above the high watermark.
	isUrgent atomic.Bool
	// isPurgerOff disables the purging of tombstones. Setting the bucket's purge age parameter to
	// -1 sets the flag. As in real engines, setting the age to another value doesn't clear the flag
	// again; only setting the purge interval parameter does.
	isPurgerOff atomic.Bool
	// lowerQuota is a reduced quota that is not enforced yet, and is so far only used to compute
	// the watermarks. It is 0 if no reduction is pending.
	lowerQuota atomic.Int64
	evictions  atomic.Uint64
	// These times are only used by the node's housekeeping goroutine.
	watermarkChecked, quotaChecked, purged time.Time
}

func (b *bucket) isCache() bool { return b.ephemeral && b.FullPolicy != "fail_new_data" }

// watermark returns the low or the high watermark in bytes.
func (b *bucket) watermark(key string) int64 {
	fraction, _ := strconv.ParseFloat(b.parameters().text(key), 64) // it was checked when it was set
	return int64(fraction * float64(cmp.Or(b.reclaimer.lowerQuota.Load(), b.quota.Load())))
}

const (
	lowWatermark, highWatermark = "mem_low_wat_percent", "mem_high_wat_percent"
	purgeAge, purgeInterval     = "ephemeral_metadata_purge_age", "ephemeral_metadata_purge_interval"
)

func (b *bucket) isAboveWatermark() bool { return b.memory.Load() > b.watermark(highWatermark) }

// changeQuota sets the bucket's quota. If the quota of a cache is lowered, the old quota stays in
// force until enough documents have been evicted.
func (b *bucket) changeQuota(quota int64) {
	b.admin.Lock()
	defer b.admin.Unlock()
	b.reclaimer.lowerQuota.Store(quota)
	if b.isCache() && quota < b.quota.Load() && b.isAboveWatermark() {
		b.reclaimer.isUrgent.Store(true)
		return
	}
	b.quota.Store(b.reclaimer.lowerQuota.Swap(0))
}

// reclaim frees memory in an ephemeral bucket, and is called periodically. It has three tasks, each
// with its own interval: purging old tombstones, evicting documents if the bucket is a cache, and
// putting a lowered quota into force.
func (b *bucket) reclaim(now time.Time) {
	isDue := func(last *time.Time, interval time.Duration) bool {
		if now.Sub(*last) < interval {
			return false
		}
		*last = now
		return true
	}
	r, p := &b.reclaimer, b.parameters()
	isUrgent := r.isUrgent.Swap(false)
	age, interval := p.number(purgeAge), time.Duration(p.number(purgeInterval))*time.Second
	if age >= 0 && interval > 0 && !r.isPurgerOff.Load() && (isUrgent || isDue(&r.purged, interval)) {
		for v := range b.copies() {
			v.purgeTombstones(now.Unix() - age)
		}
	}
	if b.isCache() && (isUrgent || (isDue(&r.watermarkChecked, watermarkInterval) && b.isAboveWatermark())) {
		b.evict(now)
	}
	if isDue(&r.quotaChecked, quotaInterval) {
		b.admin.Lock()
		defer b.admin.Unlock()
		if r.lowerQuota.Load() > 0 && !b.isAboveWatermark() {
			b.quota.Store(r.lowerQuota.Swap(0))
		}
	}
}

// evict evicts documents from the active copies if the bucket's memory use is above the low
// watermark.
//
// The active copies get a share of the watermark in proportion to their number: if a third of the
// copies are active, they are shrunk until together they use a third of it. They aren't shrunk
// further to make up for oversized replicas.
func (b *bucket) evict(now time.Time) {
	var copies, actives, size int64
	for v := range b.copies() {
		copies++
		if st := v.stats(); st.state == mcbp.VBucketActive {
			actives, size = actives+1, size+st.size
		}
	}
	low := b.watermark(lowWatermark)
	if share := low / max(copies, 1) * actives; size > share && b.memory.Load() > low {
		for v := range b.copies() {
			v.evict(float64(share)/float64(size), now)
		}
	}
}

// evict deletes the oldest documents of an active copy until the copy has shrunk to the given
// fraction of its size.
func (v *vbucket) evict(fraction float64, now time.Time) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.state != mcbp.VBucketActive || v.backup {
		return
	}
	target := int64(fraction * float64(v.items.size))
	for _, e := range v.items.since(nil, 0) {
		if v.items.size <= target {
			return
		}
		if it := e.item(); it.isLive() && v.pending(it.key) == nil && v.completed.at[it.key] == 0 {
			v.put(&item{key: it.key, deleted: true, deleteTime: uint32(now.Unix()), rev: it.rev + 1, cas: v.nextCAS(), seqno: v.high + 1})
			v.bucket.reclaimer.evictions.Add(1)
		}
	}
}

// completedPrepares tracks the committed durable writes in one copy of an ephemeral bucket. A real
// engine keeps the prepare of such a write in memory after the commit, and later purges it like a
// tombstone. Until then it can't evict the document. This node uses the commit times to imitate
// that.
type completedPrepares struct {
	// at maps each key to the Unix time at which its last durable write was committed.
	at map[string]int64
	// total counts all commits so far, including those whose prepares have since been purged or
	// replaced.
	total int
}

func (c *completedPrepares) add(key string, now time.Time) {
	if c.at == nil {
		c.at = map[string]int64{}
	}
	c.at[key] = now.Unix()
	c.total++
}

func (it *item) isTombstone() bool { return it.kind == document && it.deleted && !isEvent(it.key) }

// purgeTombstones removes the tombstones of documents that were deleted at or before the given Unix
// time. It always keeps the vbucket's newest change, even if that is an old tombstone, so that
// streams can still reach its seqno.
func (v *vbucket) purgeTombstones(until int64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	maps.DeleteFunc(v.completed.at, func(_ string, at int64) bool { return at <= until })
	isOld := func(e entry) bool {
		it := e.item()
		return it.isTombstone() && int64(it.deleteTime) <= until && it.seqno < v.visible
	}
	if v.items.tombstones == 0 || !slices.ContainsFunc(v.items.since(nil, 0), isOld) {
		return
	}
	v.items.keep(func(e entry) bool {
		if !isOld(e) {
			return true
		}
		v.purged = max(v.purged, e.seqno())
		return false
	})
	v.count()
}

// memory adds the watermark statistics and, for an ephemeral bucket, a breakdown of its memory use.
func (s stats) memory(b *bucket) {
	if !b.ephemeral {
		s.addUint("ep_mem_high_wat", uint64(b.quota.Load())*clientShare/100)
		return
	}
	s.add("ep_ephemeral_full_policy", cmp.Or(b.FullPolicy, "auto_delete"))
	if b.isCache() {
		s.add("ep_mutation_mem_ratio", strconv.FormatFloat(clientShare/100.0, 'f', -1, 64))
	}
	s.addUint("ep_mem_low_wat", uint64(b.watermark(lowWatermark)))
	s.addUint("ep_mem_high_wat", uint64(b.watermark(highWatermark)))
	s.addUint("vb_active_auto_delete_count", b.reclaimer.evictions.Load())
	var size, metadata, tombstones, entries, commits [mcbp.VBucketDead + 1]int64
	for v := range b.copies() {
		v.mu.Lock()
		size[v.state] += v.items.size
		metadata[v.state] += v.items.metadata
		tombstones[v.state] += int64(v.items.tombstones)
		entries[v.state] += int64(v.items.tally.Items) + int64(len(v.completed.at))
		commits[v.state] += int64(v.completed.total)
		v.mu.Unlock()
	}
	for state := mcbp.VBucketActive; state < mcbp.VBucketDead; state++ {
		s.addUint("vb_"+state.String()+"_ht_item_memory", uint64(size[state]))
		s.addUint("vb_"+state.String()+"_meta_data_memory", uint64(metadata[state]))
		s.addUint("vb_"+state.String()+"_seqlist_deleted_count", uint64(tombstones[state]))
		s.addUint("vb_"+state.String()+"_seqlist_count", uint64(entries[state]))
		s.addUint("vb_"+state.String()+"_sync_write_committed_count", uint64(commits[state]))
	}
}

// statMemory reports the quota that the bucket enforces, and the quota that was last requested. The
// two differ while a cache is still evicting documents to fit into a lowered quota.
func statMemory(b *bucket, s stats, _ []string) mcbp.Status {
	s.addUint("ep_max_size", uint64(b.quota.Load()))
	s.addUint("ep_desired_max_size", uint64(cmp.Or(b.reclaimer.lowerQuota.Load(), b.quota.Load())))
	return mcbp.StatusSuccess
}
