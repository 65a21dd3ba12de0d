package mirror

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/store"
)

// The keys of the mirrored records. Each prefix is followed by a bucket's name.
const (
	UsersKey       = "users"
	erasuresKey    = "erasures"
	FindingsPrefix = "findings/"
)

var bucketPrefixes = []string{"bucket-config/", "diverged/", FindingsPrefix}

const (
	// versionPrefix, followed by a record's key, is the key of that record's [Version].
	versionPrefix = "versions/"
	// originKey holds [Copy].Origin.
	originKey = "origin"
)

func isMirrored(key string) bool {
	return key == UsersKey || key == erasuresKey ||
		slices.ContainsFunc(bucketPrefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
}

// concerns reports whether a bucket depends on a record.
func concerns(key, bucket string) bool {
	_, name, isOfBucket := strings.Cut(key, "/")
	return key == erasuresKey || (isOfBucket && name == bucket)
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
	origin, _, err := l.store.Get(ctx, originKey)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return err
	}
	entries, err := l.store.List(ctx, versionPrefix)
	if err != nil {
		return err
	}
	versions := map[string]Version{}
	for _, entry := range entries {
		var v Version
		if err := json.Unmarshal(entry.Value, &v); err != nil {
			return &store.CorruptError{Key: entry.Key, Err: err}
		}
		versions[strings.TrimPrefix(entry.Key, versionPrefix)] = v
	}
	l.origin, l.versions = string(origin), versions
	return nil
}

// write replaces the value of a key, or deletes the key if the value is nil.
func (l *ledger) write(ctx context.Context, key string, value []byte) error {
	for {
		_, revision, err := l.store.Get(ctx, key)
		switch {
		case err != nil && !errors.Is(err, store.ErrNotFound):
		case value != nil:
			_, err = l.store.CompareAndSet(ctx, key, value, revision)
		case revision != 0:
			err = l.store.Delete(ctx, key, revision)
		default:
			return nil
		}
		if !errors.Is(err, store.ErrConflict) {
			return err
		}
	}
}

// adoptOrigin stores an origin, unless the store has one.
func (l *ledger) adoptOrigin(ctx context.Context, origin string) error {
	if l.origin != "" {
		return nil
	}
	err := l.write(ctx, originKey, []byte(origin))
	if err == nil {
		l.origin = origin
	}
	return err
}

func (l *ledger) setVersion(ctx context.Context, key string, v Version) error {
	text, err := json.Marshal(v)
	if err == nil {
		err = l.write(ctx, versionPrefix+key, text)
	}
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
	for _, prefix := range append([]string{UsersKey, erasuresKey}, bucketPrefixes...) {
		entries, err := l.store.List(ctx, prefix)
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
