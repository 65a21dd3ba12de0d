package store

import (
	"context"
	"encoding/json"
	"errors"
)

const (
	termKey     = "term"
	replacedKey = "replaced"
	// agentsFormat is the schema version of a store whose nodes have had agents. Older programs would replicate into these nodes too.
	agentsFormat = 4
	// autoFailoverFormat is the schema version of a store in which automatic failover has been on. Older programs would only watch, and
	// would drop the count.
	autoFailoverFormat = 5
	// fullEvictionFormat is the schema version of a store that has had a bucket with full eviction. Older programs would create the bucket
	// with value eviction on engines that restart.
	fullEvictionFormat = autoFailoverFormat
	// bucketKindsFormat is the schema version of a store that has had an ephemeral or Magma bucket. Older programs would create a Couchstore bucket
	// on engines that restart.
	bucketKindsFormat = 6
)

// NextTerm allocates a new term number for a manager, larger than every term that this store has allocated before. Agents obey only the manager with
// the latest term.
func (b *Buckets) NextTerm(ctx context.Context) (uint64, error) {
	if err := setCounter(ctx, b.store, schemaKey, agentsFormat); err != nil {
		return 0, err
	}
	return b.add(ctx, termKey, 1)
}

// RequireAutoFailover prevents programs that don't support automatic failover from opening the store.
func (b *Buckets) RequireAutoFailover(ctx context.Context) error {
	return setCounter(ctx, b.store, schemaKey, autoFailoverFormat)
}

// Replaced records that a manager's term has ended, because the agents now follow another manager.
type Replaced struct {
	Term Version `json:"term"`
	// Node is the node whose agent reported it. Copied means that the other manager had the same term.
	Node   string `json:"node"`
	Copied bool   `json:"copied,omitempty"`
}

// NoteReplaced records that a term has ended.
func (b *Buckets) NoteReplaced(ctx context.Context, r Replaced) error {
	value, err := json.Marshal(r)
	if err != nil {
		return err
	}
	for {
		_, revision, err := b.store.Get(ctx, replacedKey)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return err
		}
		if _, err = b.store.CompareAndSet(ctx, replacedKey, value, revision); !errors.Is(err, ErrConflict) {
			return err
		}
	}
}

// Replaced returns the record saved by [Buckets.NoteReplaced], if it is about the latest term that this store has allocated. Such a record means that
// a manager with a different, newer store has ended that term. Otherwise Replaced returns nil.
func (b *Buckets) Replaced(ctx context.Context) (*Replaced, error) {
	value, _, err := b.store.Get(ctx, replacedKey)
	if errors.Is(err, ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var r Replaced
	if err := json.Unmarshal(value, &r); err != nil {
		return nil, &CorruptError{Key: replacedKey, Err: err}
	}
	generation, err := b.Generation(ctx)
	if err != nil {
		return nil, err
	}
	term, err := counter(ctx, b.store, termKey)
	if err != nil || r.Term != (Version{generation, term.value}) {
		return nil, err
	}
	return &r, nil
}

// supported reports whether a store's format is known. The later ones only add to the first.
func supported(format uint64) bool { return format >= SchemaVersion && format <= bucketKindsFormat }

// RequireFullEviction prevents programs that don't support buckets with full eviction from opening the store.
func (b *Buckets) RequireFullEviction(ctx context.Context) error {
	return setCounter(ctx, b.store, schemaKey, fullEvictionFormat)
}

// RequireBucketKinds prevents programs that only support persistent Couchstore buckets from opening the store.
func (b *Buckets) RequireBucketKinds(ctx context.Context) error {
	return setCounter(ctx, b.store, schemaKey, bucketKindsFormat)
}
