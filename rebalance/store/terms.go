package store

import (
	"context"
	"errors"
)

const (
	// termKey has the last term that was allocated: see [Buckets.NextTerm]. If the store is
	// replaced with an older copy of itself, this number may be too low.
	//
	// That doesn't matter after [Restore], which starts a new generation: any term of that
	// generation outranks all terms of earlier ones. If the copy was put in place without Restore,
	// the manager stops as soon as an agent reports a later term than its own.
	termKey = "term"
	// replacedKey has a [Replaced] record, which says that the agents now follow another manager.
	// The record only applies within one generation, so it has no effect after [Restore].
	//
	// If the store is replaced with an older copy of itself without Restore, the record may be
	// missing. A manager then starts on that store and allocates a new term. But the agents refuse
	// that manager again, unless its new term is the latest that they have seen.
	replacedKey = "replaced"
)

// NextTerm allocates a term, which is the number that identifies one manager's time as the leader.
// The new term is larger than every term that this store has allocated before. Agents obey only the
// manager with the latest term.
func (b *Buckets) NextTerm(ctx context.Context) (uint64, error) {
	if err := b.raiseFormat(ctx, agentsFormat); err != nil {
		return 0, err
	}
	return b.add(ctx, termKey, 1)
}

// Replaced records that a manager's term has ended, because the agents now follow another manager.
type Replaced struct {
	Term Version `json:"term"`
	// Node is the node whose agent reported the other manager. Copied means that the other manager
	// had the same term, so it must have been working on a copy of this store.
	Node   string `json:"node"`
	Copied bool   `json:"copied,omitempty"`
}

// NoteReplaced records that a term has ended.
func (b *Buckets) NoteReplaced(ctx context.Context, r Replaced) error {
	for {
		_, revision, err := b.store.Get(ctx, replacedKey)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return err
		}
		if err := writeJSON(ctx, b.store, replacedKey, r, revision); !errors.Is(err, ErrConflict) {
			return err
		}
	}
}

// Replaced returns the record saved by [Buckets.NoteReplaced], if it is about the latest term that
// this store has allocated. Such a record means that a manager with a different, newer store has
// ended that term. Otherwise Replaced returns nil.
func (b *Buckets) Replaced(ctx context.Context) (*Replaced, error) {
	var r Replaced
	if revision, err := readJSON(ctx, b.store, replacedKey, &r); err != nil || revision == 0 {
		return nil, err
	}
	generation, err := b.Generation(ctx)
	if err != nil {
		return nil, err
	}
	term, err := readCounter(ctx, b.store, termKey)
	if err != nil || r.Term != (Version{generation, term.value}) {
		return nil, err
	}
	return &r, nil
}
