package clusterbackup

import (
	"fmt"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// This file estimates whether the restored documents will fit into the buckets' memory quotas.
// [Job.checkRoom] checks that before any document is written, because a node that runs out of
// memory during a restore can't warm up after its next restart.

const (
	// perDocument is roughly how many bytes of memory a document needs besides its key and value.
	// perCopy is roughly how many bytes an empty vbucket needs.
	perDocument = 64
	perCopy     = 30 << 10
	// Data that can't be ejected from memory may only fill a certain percentage of a bucket's
	// quota. The rest is needed for checkpoints, and for the values in use. The limit is
	// engineShare if values can be ejected, and inMemoryShare if everything stays in memory.
	engineShare   = 75
	inMemoryShare = 90
)

// copiesOn returns how many copies of a bucket each node will have.
func (b *plannedBucket) copiesOn(status cluster.Status) map[string]int {
	copies := map[string]int{}
	if b.existing != nil && !b.replaces {
		for node, has := range b.existing.Map.Nodes {
			copies[node] = has.Active + has.Replica
		}
		return copies
	}
	total := 0
	for _, m := range active(status) {
		total += max(m.Weight, 1)
	}
	for _, m := range active(status) {
		copies[m.Name] = min(b.vbuckets(), (b.vbuckets()*(*b.Replicas+1)*max(m.Weight, 1)+total-1)/total)
	}
	return copies
}

// neededQuota returns 0 if the restored documents will fit into the bucket's memory quota on every
// node, or if the nodes can evict whole documents. Otherwise it returns a larger quota to recommend
// to the operator, which includes some headroom.
func (b *plannedBucket) neededQuota(status cluster.Status) (needed int64) {
	if b.Eviction == cluster.AutoDelete { // a cache makes room, and the restore reports that
		return 0
	}
	copies := b.copiesOn(status)
	for _, n := range status.Nodes {
		resident, share := b.contents.KeyBytes+b.contents.Restored.Restored*perDocument, int64(engineShare)
		if b.Kind == cluster.Ephemeral || strings.HasSuffix(n.Version, "-shearpin") { // these eject nothing
			resident, share = resident+b.contents.ValueBytes, inMemoryShare
		} else if b.Eviction == cluster.FullEviction {
			continue
		}
		if resident = b.partOf(resident, copies[n.Node]); resident > b.quota()/100*share {
			const mib = 1 << 20
			needed = max(needed, (2*resident+int64(copies[n.Node])*perCopy+mib-1)/mib*mib)
		}
	}
	return needed
}

// partOf estimates how many of a bucket's bytes are stored in a given number of its vbuckets,
// assuming that the data is spread evenly.
func (b *plannedBucket) partOf(bytes int64, vbuckets int) int64 {
	return int64(float64(bytes) * float64(vbuckets) / float64(b.vbuckets()))
}

// diskWarnings returns a warning for each node whose disk seems too small for the documents that
// the restore will write to it. The documents may still fit, because engines compress them, so the
// restore goes ahead.
func diskWarnings(buckets []plannedBucket, status cluster.Status) (warnings []string) {
	needs := map[string]int64{}
	for _, b := range buckets {
		for node, copies := range b.copiesOn(status) {
			needs[node] += b.partOf(size(b.contents), copies)
		}
	}
	for _, n := range status.Nodes {
		if need := uint64(needs[n.Node]); n.Disk.Free != nil && need > *n.Disk.Free+n.Disk.Used {
			warnings = append(warnings, fmt.Sprintf("%s gets %s of documents before compression, but its disk only has %s free",
				n.Node, printable.Size(need), printable.Size(*n.Disk.Free)))
		}
	}
	return warnings
}

func size(c backup.Contents) int64 {
	return c.KeyBytes + c.ValueBytes + c.Restored.Restored*perDocument
}
