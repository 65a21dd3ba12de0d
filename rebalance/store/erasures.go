package store

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/record"
)

// When a bucket is flushed or deleted, some of its copies may be on nodes that are down. So the
// manager first records which nodes have to delete their copies. Without that record, the documents
// could come back if the manager dies half-way, or when such a node returns.

// Erasure is a flush or deletion of a bucket that some nodes still have to carry out.
//
// An erasure from an older copy of the store may list nodes that have carried it out long ago, and
// repeating it would delete newer documents. So the manager checks a node's copies against Branches
// before it erases them.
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
	// Serving lists those of Nodes that may have gone on serving clients after a flush began, so
	// that their copies must be saved before they are erased. Flushed is when it began.
	Serving []string  `json:"serving,omitempty"`
	Flushed time.Time `json:"flushed,omitzero"`
	// Branches has UUIDs from the failover logs that the copies had before the erasure, by vbucket.
	Branches map[uint16][]uint64 `json:"branches,omitempty"`
	// Outside lists the nodes that weren't in the bucket's map at the time, such as failed-over
	// ones. Unrelated lists those that had yet to carry out an earlier flush. The copies of both
	// may predate the erasure without having any of Branches.
	Outside   []string `json:"outside,omitempty"`
	Unrelated []string `json:"unrelated,omitempty"`
	// Exited lists the nodes in the map whose engines seemed to have exited. One that turns out to
	// be admitting clients is added to Serving.
	Exited []string `json:"exited,omitempty"`
	// Generation is the store's generation when the erasure was stored. If the store has another
	// one now, it may have been restored, and Nodes may be outdated. The field is 0 if the record
	// was written by a release that lacks it.
	Generation uint64 `json:"generation,omitempty"`
}

type erasuresDocument struct {
	Schema   int       `json:"schema"`
	Erasures []Erasure `json:"erasures"`
}

// Erasures returns all incomplete erasures, oldest first.
func (b *Buckets) Erasures(ctx context.Context) ([]Erasure, error) {
	doc, revision, err := record.At[erasuresDocument](b.store, record.Erasures).Read(ctx)
	if err != nil {
		return nil, err
	}
	return doc.Erasures, doc.checkSchema(revision)
}

func (d erasuresDocument) checkSchema(revision uint64) error {
	if revision != 0 && d.Schema != SchemaVersion {
		return &SchemaError{Key: record.Erasures.String(), Found: d.Schema}
	}
	return nil
}

// ChangeErasures calls edit with the list of incomplete erasures. It takes the list that edit
// returns, removes the erasures whose Nodes field is empty, and stores and returns the result. If
// the stored list is changed concurrently, edit is called again with the new list.
func (b *Buckets) ChangeErasures(ctx context.Context, edit func([]Erasure) []Erasure) ([]Erasure, error) {
	stored := record.At[erasuresDocument](b.store, record.Erasures)
	doc, _, err := stored.Update(ctx, func(doc *erasuresDocument, revision uint64) (record.Outcome, error) {
		if err := doc.checkSchema(revision); err != nil {
			return record.Leave, err
		}
		doc.Schema = SchemaVersion
		doc.Erasures = slices.DeleteFunc(edit(doc.Erasures), func(e Erasure) bool { return len(e.Nodes) == 0 })
		return record.Put, nil
	})
	return doc.Erasures, err
}
