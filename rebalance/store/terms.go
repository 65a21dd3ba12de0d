package store

import (
	"context"
	"errors"
)

const (
	// termKey has the last term. In an older copy it may be too low. A restored store has a new
	// generation, which outranks all earlier terms. A manager with a plain copy stops as soon as an
	// agent reports a later term.
	termKey = "term"
	// replacedKey has a [Replaced]. It only applies to one generation, so a restore ends it. If a
	// plain copy lacks it, the agents refuse the manager again, unless its new term is the latest.
	replacedKey = "replaced"
)

// NextTerm allocates a new term number for a manager, larger than every term that this store has
// allocated before. Agents obey only the manager with the latest term.
func (b *Buckets) NextTerm(ctx context.Context) (uint64, error) {
	if err := b.raiseFormat(ctx, agentsFormat); err != nil {
		return 0, err
	}
	return b.add(ctx, termKey, 1)
}

// Replaced records that a manager's term has ended, because the agents now follow another manager.
type Replaced struct {
	Term Version `json:"term"`
	// Node is the node whose agent reported the replacement. Copied means that the other manager
	// had the same term.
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
