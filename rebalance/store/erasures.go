package store

import (
	"context"
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"time"
)

// When a bucket is flushed or deleted, some of its copies may be on nodes that are down. So the
// manager first records which nodes have to delete their copies. Without that record, the documents
// could come back if the manager dies half-way, or when such a node returns.

const (
	erasuresKey = "erasures"
	// droppedErasuresKey lists the flushes and bucket deletions that were cancelled because the
	// store may be outdated: see [Erasure]. They are never carried out, and are only kept to inform
	// the operator. Releases before 1.3 ignore the key.
	droppedErasuresKey = "dropped-erasures"
)

// Erasure is a flush or deletion of a bucket that some nodes still have to carry out.
//
// An erasure from an older copy of the store is dangerous. The nodes may have carried it out long
// ago, and repeating it would delete newer documents. So [Restore] drops all erasures in a backup.
// The manager drops a bucket's erasures if it replaces the bucket's record with the state that the
// nodes report. At startup, it also drops those of the buckets in [Buckets.Copied], unless the
// nodes' maps prove the store to be current.
//
// A node that has really missed a dropped erasure keeps its documents. So the manager logs every
// dropped erasure, and shows it in the cluster's status.
//
// One risk remains if an older store is installed without Restore, for example by copying its file.
// Only the nodes' newer maps reveal that such a store is outdated, and engines lose their maps when
// they restart. If all of them have restarted, the erasure is repeated.
type Erasure struct {
	Bucket string `json:"bucket"`
	// UUID is the bucket's UUID.
	UUID string `json:"uuid"`
	// Deleted means that the bucket itself is deleted, and not just its documents.
	Deleted bool `json:"deleted,omitempty"`
	// Config has the parameters of CREATE_BUCKET, which nodes need to find the bucket's files.
	Config string `json:"config"`
	// Nodes are the nodes that have not carried out the erasure yet.
	Nodes []string `json:"nodes"`
	// Serving lists those of Nodes that missed a bucket flush, and may have gone on serving
	// clients. Flushed is when that flush ended. Releases before 0.7 lose both fields when they
	// rewrite the record.
	Serving []string  `json:"serving,omitempty"`
	Flushed time.Time `json:"flushed,omitzero"`
	// Dropped is the time at which a manager logged that the erasure had been cancelled, for
	// example by [Restore]. It is zero until then.
	Dropped time.Time `json:"dropped,omitzero"`
}

type erasuresDocument struct {
	Schema   int       `json:"schema"`
	Erasures []Erasure `json:"erasures"`
}

// Erasures returns all incomplete erasures, oldest first.
func (b *Buckets) Erasures(ctx context.Context) ([]Erasure, error) {
	doc, _, err := b.erasures(ctx)
	return doc.Erasures, err
}

func (b *Buckets) erasures(ctx context.Context) (doc erasuresDocument, revision uint64, err error) {
	revision, err = readJSON(ctx, b.store, erasuresKey, &doc)
	switch {
	case err != nil:
	case revision == 0:
		doc.Schema = SchemaVersion
	case doc.Schema != SchemaVersion:
		err = &SchemaError{Key: erasuresKey, Found: doc.Schema}
	}
	return doc, revision, err
}

// ChangeErasures calls edit with the list of incomplete erasures. It takes the list that edit
// returns, removes the erasures whose Nodes field is empty, and stores and returns the result. If
// the stored list is changed concurrently, edit is called again with the new list.
func (b *Buckets) ChangeErasures(ctx context.Context, edit func([]Erasure) []Erasure) ([]Erasure, error) {
	for {
		doc, revision, err := b.erasures(ctx)
		if err != nil {
			return nil, err
		}
		doc.Erasures = slices.DeleteFunc(edit(doc.Erasures), func(e Erasure) bool { return len(e.Nodes) == 0 })
		if len(doc.Erasures) > 0 {
			if err := b.raiseFormat(ctx, erasuresFormat); err != nil {
				return nil, err
			}
		}
		if err := writeJSON(ctx, b.store, erasuresKey, doc, revision); !errors.Is(err, ErrConflict) {
			return doc.Erasures, err
		}
	}
}

// ChangeDroppedErasures replaces the list of dropped erasures (see [Erasure]) with the result of
// edit, and returns the new list. It only writes to the store if the list has changed. If the
// stored list is changed concurrently, edit is called again.
func (b *Buckets) ChangeDroppedErasures(ctx context.Context, edit func([]Erasure) []Erasure) ([]Erasure, error) {
	for {
		var before []Erasure
		revision, err := readJSON(ctx, b.store, droppedErasuresKey, &before)
		if err != nil {
			return nil, err
		}
		after := edit(slices.Clone(before))
		if reflect.DeepEqual(before, after) {
			return after, nil
		}
		if err := writeJSON(ctx, b.store, droppedErasuresKey, after, revision); !errors.Is(err, ErrConflict) {
			return after, err
		}
	}
}

// droppedErasures returns the value of droppedErasuresKey for a store that is restored from the
// backup, or nil if there is nothing to list. A restore cancels every pending [Erasure], since
// repeating one could delete newer documents. The result lists those, after any that were cancelled
// earlier.
func droppedErasures(ctx context.Context, backup Store) ([]byte, error) {
	var dropped []Erasure
	if _, err := readJSON(ctx, backup, droppedErasuresKey, &dropped); err != nil {
		return nil, err
	}
	var pending erasuresDocument
	if _, err := readJSON(ctx, backup, erasuresKey, &pending); err != nil || len(dropped)+len(pending.Erasures) == 0 {
		return nil, err
	}
	return json.Marshal(append(dropped, pending.Erasures...))
}
