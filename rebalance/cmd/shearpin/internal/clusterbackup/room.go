package clusterbackup

import (
	"fmt"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// A restore that runs out of memory leaves a node that can't warm up after its next restart. So the
// quotas are checked before anything is written.

const (
	// perDocument is the approximate memory overhead of a document beyond its key and value, and
	// perCopy that of an empty vbucket.
	perDocument = 64
	perCopy     = 30 << 10
	// These are the percentages of a quota that may be filled with data that can't be ejected from
	// memory. Engines need the rest of the quota for checkpoints, and for the values in use.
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

// neededQuota checks whether the quota that the bucket is going to have is enough for the restored
// documents on every node. If so, it returns 0. Otherwise it returns a quota that would be enough,
// with some headroom.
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

// partOf estimates how much of a bucket's data the given number of vbuckets hold. The argument
// bytes is the size of the whole bucket's data.
func (b *plannedBucket) partOf(bytes int64, vbuckets int) int64 {
	return int64(float64(bytes) * float64(vbuckets) / float64(b.vbuckets()))
}

// diskWarnings warns of nodes whose free disk space is less than the size of the documents that
// they will receive. This is not an error, because engines compress documents.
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
