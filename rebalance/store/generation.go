package store

import (
	"context"
	"errors"
	"maps"
	"time"
)

// Clients and nodes identify a map by its version: a generation, and the revision of the bucket's
// document. Revisions only increase during the life of a store. A restored store may resume from a
// lower revision, so it gets a new, higher generation.

const (
	// generationKey holds the store's generation. This number is the first part of every map's
	// [Version], and is raised after a restore so that new maps outrank all earlier ones.
	//
	// An older copy of the store doesn't know which generations were used after it was made. So
	// [nextGeneration] derives a new one from the current time, and [Buckets.Renew] also makes it
	// exceed the generation of the nodes' map.
	generationKey = "generation"
	// copiedKey lists the buckets whose records may be outdated, for example because they come from
	// a backup. The manager must check such a bucket against its nodes before changing it: see
	// [Buckets.Copied].
	//
	// If the store is replaced with an older copy, the list may include a bucket that has already
	// been checked. That is harmless, because the manager just checks it again.
	copiedKey = "copied"
	// firstGeneration is the generation of a store that was never restored.
	firstGeneration = 1
)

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
	found, err := readCounter(ctx, s, generationKey)
	return max(found.value, firstGeneration), err
}

// Copied returns the buckets whose records may be outdated, for example because they come from a
// backup. Before changing such a bucket, check that its nodes have no newer map, and then call
// [Buckets.Confirm] to take it off the list.
//
// [Restore] and [Buckets.Renew] put all buckets on the list. The result maps each bucket's name to
// the version that its map had when the bucket joined the list.
func (b *Buckets) Copied(ctx context.Context) (map[string]Version, error) {
	copied, _, err := copiedVersions(ctx, b.store)
	return copied, err
}

func copiedVersions(ctx context.Context, s Store) (copied map[string]Version, revision uint64, err error) {
	copied = map[string]Version{}
	revision, err = readJSON(ctx, s, copiedKey, &copied)
	return copied, revision, err
}

// Confirm records that no node has a newer map than a bucket's document. That removes the bucket
// from [Buckets.Copied].
func (b *Buckets) Confirm(ctx context.Context, bucket string) error {
	return changeCopied(ctx, b.store, func(copied map[string]Version) { delete(copied, bucket) })
}

func changeCopied(ctx context.Context, s Store, change func(copied map[string]Version)) error {
	for {
		copied, revision, err := copiedVersions(ctx, s)
		if err != nil {
			return err
		}
		before := maps.Clone(copied)
		change(copied)
		if maps.Equal(before, copied) {
			return nil
		}
		if err := writeJSON(ctx, s, copiedKey, copied, revision); !errors.Is(err, ErrConflict) {
			return err
		}
	}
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
	if err := raiseCounter(ctx, b.store, epochKey, firstEpoch(next)); err != nil {
		return 0, err
	}
	return next, raiseCounter(ctx, b.store, generationKey, next)
}

// firstEpoch returns the value to which the epoch counter jumps when the store starts a new
// generation, as after a restore. The value is higher than any epoch of an earlier generation.
// Without the jump, an outdated store could hand out lower epochs than the agents have already
// seen.
func firstEpoch(generation uint64) uint64 { return generation * 1000 }

// nextGeneration returns the current Unix time, but at least last+1. Using the time gives different
// generations to two stores that are restored from the same backup.
func nextGeneration(last uint64) uint64 { return max(last+1, uint64(max(0, time.Now().Unix()))) }
