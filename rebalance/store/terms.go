package store

import (
	"context"
	"errors"
)

const (
	// termKey holds the last leadership term that [Buckets.NextTerm] has allocated.
	//
	// If the store is replaced with an older copy, the agents may have seen later terms. That
	// doesn't matter if the copy was installed with [Restore]. Restore raises the store's
	// generation, and terms are compared by generation first. If the copy was installed in another
	// way, the manager stops as soon as an agent reports a later term than its own.
	termKey = "term"
	// replacedKey holds a [Replaced] record, which says that another manager has taken over the
	// agents. The record keeps this store's manager from taking them back after a restart. It has
	// no effect after [Restore], which starts a new generation of the store.
	//
	// If the store is replaced with an older copy in some other way, the record may be lost. A
	// manager can then start on that store, and allocates a new leadership term. The agents still
	// refuse that manager, unless its term is the latest that they have seen.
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

// Replaced records that the manager of this store has lost the leadership, because the agents now
// obey another manager.
type Replaced struct {
	Term Version `json:"term"`
	// Node names the node whose agent reported that it obeys another manager. Copied is true if
	// that manager had the same leadership term as ours, which means that it must be using a copy
	// of this store.
	Node   string `json:"node"`
	Copied bool   `json:"copied,omitempty"`
}

// NoteReplaced records that another manager has taken over the agents. [Buckets.Replaced] reads the
// record back after a restart.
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

// Replaced reports whether a manager with a different, newer store has taken over the agents. If
// so, it returns the record that [Buckets.NoteReplaced] has saved, and otherwise nil. The record no
// longer counts once this store has allocated a new leadership term, or started a new generation.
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
