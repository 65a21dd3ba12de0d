package store

import (
	"context"
	"maps"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/record"
)

// Clients and nodes identify a map by its version: a generation, and the revision of the bucket's
// document. Revisions only increase during the life of a store. A restored store may resume from a
// lower revision, so it gets a new, higher generation.

// firstGeneration is the generation of a store that was never restored.
const firstGeneration = 1

// Version is the version of a map that has been published to nodes and clients. Revision is the
// revision of the bucket's document in the store. Generation increases when the store is restored
// or renewed, because a restored store may reuse revisions. Versions are ordered by Generation, and
// then by Revision.
type Version struct {
	Generation uint64 `json:"generation"`
	Revision   uint64 `json:"revision"`
}

// Newer reports whether v is newer than other.
func (v Version) Newer(other Version) bool {
	return v.Generation > other.Generation || (v.Generation == other.Generation && v.Revision > other.Revision)
}

// Generation returns the store's generation: the first part of a map's [Version], which increases
// when the store is restored or renewed.
func (b *Buckets) Generation(ctx context.Context) (uint64, error) { return generation(ctx, b.store) }

func generation(ctx context.Context, s Store) (uint64, error) {
	found, _, err := counter(s, record.Generation).Read(ctx)
	return max(found, firstGeneration), err
}

// Copied returns the buckets whose records may be outdated, for example because they come from a
// backup. Before changing such a bucket, check that its nodes have no newer map, and then call
// [Buckets.Confirm] to take it off the list.
//
// [Restore] and [Buckets.Renew] put all buckets on the list. The result maps each bucket's name to
// the version that its map had when the bucket joined the list.
func (b *Buckets) Copied(ctx context.Context) (map[string]Version, error) {
	return copiedVersions(ctx, b.store)
}

func copiedVersions(ctx context.Context, s Store) (map[string]Version, error) {
	copied, _, err := record.At[map[string]Version](s, record.Copied).Read(ctx)
	if copied == nil {
		copied = map[string]Version{}
	}
	return copied, err
}

// Confirm records that no node has a newer map than a bucket's document. That removes the bucket
// from [Buckets.Copied].
func (b *Buckets) Confirm(ctx context.Context, bucket string) error {
	return changeCopied(ctx, b.store, func(copied map[string]Version) { delete(copied, bucket) })
}

func changeCopied(ctx context.Context, s Store, change func(copied map[string]Version)) error {
	stored := record.At[map[string]Version](s, record.Copied)
	_, _, err := stored.Update(ctx, func(copied *map[string]Version, _ uint64) (record.Outcome, error) {
		next := map[string]Version{}
		maps.Copy(next, *copied)
		change(next)
		if maps.Equal(next, *copied) {
			return record.Leave, nil
		}
		*copied = next
		return record.Put, nil
	})
	return err
}

// Renew prepares a store that may be outdated for further use. It raises the store's generation,
// the first part of every map's [Version], so that nodes and clients accept the maps published from
// now on as the newest.
//
// Pass the generation of the map that the nodes have, or 0 if they have none. Renew returns the new
// generation, which is higher than that one, and higher than all of the store's earlier
// generations.
//
// Renew also marks all buckets as possibly outdated: see [Buckets.Copied].
func (b *Buckets) Renew(ctx context.Context, published uint64) (uint64, error) {
	old, err := b.Generation(ctx)
	if err != nil {
		return 0, err
	}
	docs, err := b.List(ctx)
	if err != nil {
		return 0, err
	}
	err = changeCopied(ctx, b.store, func(copied map[string]Version) {
		for _, doc := range docs {
			if _, noted := copied[doc.Name]; !noted {
				copied[doc.Name] = Version{old, doc.Revision}
			}
		}
	})
	if err != nil {
		return 0, err
	}
	next := nextGeneration(max(old, published))
	if err := raiseCounter(ctx, b.store, record.Epoch, firstEpoch(next)); err != nil {
		return 0, err
	}
	return next, raiseCounter(ctx, b.store, record.Generation, next)
}

// firstEpoch returns the value to which the epoch counter jumps when the store starts a new
// generation, as after a restore. The value is higher than any epoch of an earlier generation.
// Without the jump, an outdated store could hand out lower epochs than the agents have already
// seen.
func firstEpoch(generation uint64) uint64 { return generation * 1000 }

// nextGeneration returns the current Unix time, but at least last+1. Using the time gives different
// generations to two stores that are restored from the same backup.
func nextGeneration(last uint64) uint64 { return max(last+1, uint64(max(0, time.Now().Unix()))) }
