package health

import (
	"math"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/dcp/kv/stat"
)

// Ephemeral holds the statistics in [Memory] that only apply to ephemeral buckets.
type Ephemeral struct {
	// Tombstones is the estimated memory used by tombstones, and TombstoneAge is how long the
	// engine keeps them.
	Tombstones   uint64
	TombstoneAge time.Duration
	// Above HighWatermark, a cache evicts documents down to LowWatermark. Both are percentages of
	// the quota, and 0 unless the bucket is a cache.
	LowWatermark, HighWatermark int
	// Unevictable is the memory that would still be in use after the engine had evicted all that it
	// can. It only applies to buckets that delete documents to make room.
	//
	// The engine never evicts from replica or pending copies. It evicts from the actives down to
	// their share of the low watermark, which is a third if a third of the node's copies are
	// active.
	Unevictable uint64
	// Pinned is the estimated memory that can't be freed by eviction because of durable writes.
	// After a durable write has completed, the engine keeps its prepare for as long as it would
	// keep a tombstone, and doesn't evict the document during that time.
	Pinned uint64 `json:",omitempty"`
}

// IsCache reports whether the bucket deletes documents to make room.
func (m Memory) IsCache() bool { return m.Ephemeral.HighWatermark > 0 }

// IsFullOfTombstones reports whether the bucket is nearly full, and at least half of it is
// tombstones.
func (m Memory) IsFullOfTombstones() bool {
	return m.Used > m.Quota/10*7 && m.Ephemeral.Tombstones >= m.Used/2
}

// IsFullOfPrepares reports whether an ephemeral bucket that evicts documents is nearly full because
// of durable writes. The engine can't evict a document while it still keeps the prepare of such a
// write: see [Ephemeral].Pinned.
func (m Memory) IsFullOfPrepares() bool {
	return m.Used > m.Quota/100*85 && m.Ephemeral.Pinned > 0 && m.Ephemeral.Pinned+m.Ephemeral.Tombstones > m.Quota/4*3
}

func (s statistics) ephemeral(m Memory, number func(key string) uint64) (e Ephemeral) {
	age, isReported := stat.Set(s).TombstoneAge()
	if !isReported || !stat.Set(s).IsEphemeral() {
		return e
	}
	e.TombstoneAge = age
	inAllCopies := func(name string) uint64 {
		return number("vb_active_"+name) + number("vb_replica_"+name) + number("vb_pending_"+name)
	}
	tombstones := inAllCopies("seqlist_deleted_count")
	// No statistic counts the prepares, so estimate them as the entries of the seqno lists that are
	// neither documents, tombstones nor stale. The estimate is too high, because it includes the
	// system events of collections. So cap it at the number of completed durable writes, which
	// makes it 0 for a bucket without durable writes.
	entries := inAllCopies("seqlist_count")
	prepares := entries - min(entries, m.Items+tombstones+inAllCopies("seqlist_stale_count"))
	prepares = min(prepares, inAllCopies("sync_write_committed_count")+inAllCopies("sync_write_aborted_count"))
	// A tombstone has the same key and metadata as a document.
	e.Tombstones = tombstones * (inAllCopies("meta_data_memory") / max(tombstones+prepares+m.Items, 1))
	if m.Ejects != EjectsDocuments {
		return e
	}
	e.LowWatermark, e.HighWatermark = s.percentage("ep_mem_low_wat_percent"), s.percentage("ep_mem_high_wat_percent")
	e.Pinned = (m.Used - min(m.Used, e.Tombstones)) / max(prepares, m.Items, 1) * prepares
	e.Unevictable = m.Used
	if actives := number("vb_active_num"); actives > 0 {
		share := number("ep_mem_low_wat") / inAllCopies("num") * actives
		e.Unevictable = min(m.Used, number("vb_replica_ht_item_memory")+number("vb_pending_ht_item_memory")+share)
	}
	return e
}

// percentage converts the statistic key from a fraction to a percentage. It returns 0 if the engine
// doesn't report a number.
func (s statistics) percentage(key string) int {
	fraction, _ := strconv.ParseFloat(s[key], 64)
	return int(math.Round(100 * fraction))
}

// Caches returns the last known memory usage of all caches, by bucket and node.
func (m *Monitor) Caches() map[string]map[string]Memory {
	m.mu.Lock()
	defer m.mu.Unlock()
	caches := map[string]map[string]Memory{}
	for node, buckets := range m.usage {
		for bucket, usage := range buckets {
			if !usage.Memory.IsCache() {
				continue
			}
			if caches[bucket] == nil {
				caches[bucket] = map[string]Memory{}
			}
			caches[bucket][node] = usage.Memory
		}
	}
	return caches
}
