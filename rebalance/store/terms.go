package store

import (
	"context"
	"errors"
)

const (
	// termKey holds the last leadership term that [Buckets.NextTerm] has allocated.
	//
	// An older copy of the store may allocate a lower term than the agents have seen, and its
	// manager then stops. [Restore] prevents that by raising the store's generation, which is
	// compared before the term.
	termKey = "term"
	// replacedKey holds a [Replaced] record, which says that another manager has taken over the
	// agents. The record keeps this store's manager from taking them back after a restart.
	// [Restore] makes the record void.
	//
	// An older copy of the store may lack the record. Agents then still refuse its manager if they
	// have seen a later leadership term.
	replacedKey = "replaced"
)

// NextTerm allocates a term, which is the number that identifies one manager's time as the leader.
// The new term is larger than every term that this store has allocated before. Agents obey only the
// manager with the latest term.
func (b *Buckets) NextTerm(ctx context.Context) (uint64, error) {
	return b.add(ctx, termKey, 1)
}

// Replaced records that the manager of this store has lost the leadership, because the agents now
// obey another manager.
type Replaced struct {
	Term Version `json:"term"`
	// Node names the node whose agent reported that it obeys another manager. Copied is true if
	// that manager had the same leadership term as ours. A store never allocates a term twice, so
	// that manager must be using a copy of this store.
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

// Replaced returns the record that another manager has taken over the agents, or nil if
// [Buckets.NoteReplaced] has saved none. The record applies to one leadership term, so the result
// is also nil after [Buckets.NextTerm], [Buckets.Renew] or [Restore].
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
