package store

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/internal/record"
)

// NextTerm allocates a term, which is the number that identifies one manager's time as the leader.
// The new term is larger than every term that this store has allocated before. Agents obey only the
// manager with the latest term.
func (b *Buckets) NextTerm(ctx context.Context) (uint64, error) {
	return b.add(ctx, record.Term, 1)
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
	return record.At[Replaced](b.store, record.Replaced).Save(ctx, r)
}

// Replaced returns the record that another manager has taken over the agents, or nil if
// [Buckets.NoteReplaced] has saved none. The record applies to one leadership term, so the result
// is also nil after [Buckets.NextTerm], [Buckets.Renew] or [Restore].
func (b *Buckets) Replaced(ctx context.Context) (*Replaced, error) {
	r, revision, err := record.At[Replaced](b.store, record.Replaced).Read(ctx)
	if err != nil || revision == 0 {
		return nil, err
	}
	generation, err := b.Generation(ctx)
	if err != nil {
		return nil, err
	}
	term, _, err := counter(b.store, record.Term).Read(ctx)
	if err != nil || r.Term != (Version{generation, term}) {
		return nil, err
	}
	return &r, nil
}
