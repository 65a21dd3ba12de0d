package mirror

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/store"
)

func isMirrored(key string) bool {
	_, row := record.Find(key)
	return row.Mirrored
}

// concerns reports whether a bucket depends on a record.
func concerns(key, bucket string) bool {
	_, name, isOfBucket := strings.Cut(key, "/")
	return key == record.Erasures.String() || (isOfBucket && name == bucket)
}

// ledger reads and writes the mirrored records and their versions in the store. It isn't safe for
// concurrent use.
type ledger struct {
	store  store.Store
	origin string
	// versions is nil until it has been loaded.
	versions map[string]Version
}

func (l *ledger) load(ctx context.Context) error {
	if l.versions != nil {
		return nil
	}
	origin, _, err := record.At[[]byte](l.store, record.Origin).Read(ctx)
	if err != nil {
		return err
	}
	entries, err := l.store.List(ctx, record.Versions.Prefix())
	if err != nil {
		return err
	}
	versions := map[string]Version{}
	for _, entry := range entries {
		key, _ := record.Versions.Name(entry.Key)
		if versions[key], err = record.Decode[Version](entry.Key, entry.Value); err != nil {
			return err
		}
	}
	l.origin, l.versions = string(origin), versions
	return nil
}

// write replaces the value of a mirrored record, or deletes the record if the value is nil.
func (l *ledger) write(ctx context.Context, key string, value []byte) error {
	found, _ := record.Find(key)
	stored := record.At[[]byte](l.store, found)
	if value == nil {
		return stored.Delete(ctx)
	}
	return stored.Save(ctx, value)
}

// adoptOrigin stores an origin, unless the store has one.
func (l *ledger) adoptOrigin(ctx context.Context, origin string) error {
	if l.origin != "" {
		return nil
	}
	err := record.At[[]byte](l.store, record.Origin).Save(ctx, []byte(origin))
	if err == nil {
		l.origin = origin
	}
	return err
}

func (l *ledger) setVersion(ctx context.Context, key string, v Version) error {
	err := record.At[Version](l.store, record.Versions.Of(key)).Save(ctx, v)
	if err == nil {
		l.versions[key] = v
	}
	return err
}

// stamp gives a new version to each record that has changed, and returns all records. The store
// gets the given origin with its first record.
func (l *ledger) stamp(ctx context.Context, origin string) (Copy, error) {
	values := map[string][]byte{}
	for key := range l.versions {
		values[key] = nil // deleted, unless it is found below
	}
	for _, row := range record.Table() {
		if !row.Mirrored {
			continue
		}
		entries, err := l.store.List(ctx, row.Prefix)
		if err != nil {
			return Copy{}, err
		}
		for _, entry := range entries {
			if isMirrored(entry.Key) {
				values[entry.Key] = entry.Value
			}
		}
	}
	records := map[string]Record{}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if err := l.adoptOrigin(ctx, origin); err != nil {
			return Copy{}, err
		}
		if digest, last := digestOf(values[key]), l.versions[key]; digest != last.Digest {
			if err := l.setVersion(ctx, key, successor(last, digest)); err != nil {
				return Copy{}, err
			}
		}
		records[key] = Record{Version: l.versions[key], Value: values[key]}
	}
	return Copy{Origin: l.origin, Records: records}, nil
}
