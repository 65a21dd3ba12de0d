package janitor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// SaveCopies writes all readable documents of a node's replicas of the given vbuckets to files,
// before an operation that may destroy them. If no vbuckets are given, it only checks that saving
// is set up.
//
// The replicas keep their streams meanwhile. Changes that arrive during the save may be left out,
// because the actives have them too.
func (j *Janitor) SaveCopies(ctx context.Context, doc store.BucketDoc, node string, vbs []uint16) error {
	tails, err := j.wholeCopies(ctx, doc, node, vbs)
	if err != nil {
		return err
	}
	request := workercmd.Save{Bucket: doc.Name, UUID: doc.UUID, VBuckets: doc.VBuckets, Tails: tails}
	if err := j.Saver.Save(ctx, node, request); err != nil {
		return &cluster.NodeError{Node: node, Err: fmt.Errorf("saving its copies: %w", err)}
	}
	return nil
}

// SaveOutside writes all readable documents of a node's copies to files, like [Janitor.SaveCopies],
// but for copies that are no longer in their chains. It also works if the node is failed over. The
// caller must ensure that nothing else changes the bucket meanwhile.
func (j *Janitor) SaveOutside(ctx context.Context, doc store.BucketDoc, node string, vbs []uint16) error {
	if slices.Contains(doc.Servers, node) {
		return j.Save(ctx, doc, node, vbs...)
	}
	if err := j.Load(ctx, node, []store.BucketDoc{doc}); err != nil {
		return err
	}
	return j.SaveDiverged(ctx, doc, node, vbs...)
}

// Prune deletes the documents that a node can't read from its active copies of the given vbuckets.
//
// The caller must first have saved the other nodes' copies of these vbuckets to files, for example
// with [Janitor.SaveCopies]. Prune records that the deleted documents may be found in those files.
func (j *Janitor) Prune(ctx context.Context, doc store.BucketDoc, node string, vbs []uint16) error {
	tails, err := j.wholeCopies(ctx, doc, node, vbs)
	if err != nil || tails == nil {
		return err
	}
	p := j.Parts
	// Check that the manager may change this bucket. Commands for a bucket's workers get that check
	// automatically, but this request doesn't go through a worker.
	if err := p.Guard.Pass(ctx, nodes.Change, doc.Name, ""); err != nil {
		return err
	}
	saved, err := saver{p}.send(ctx, node, workercmd.Save{Bucket: doc.Name, Prune: tails})
	if saved.Pruned != nil {
		p.Log.With("part", "janitor", "bucket", doc.Name).Warn("unreadable_documents_deleted", "node", node,
			"documents", *saved.Pruned, "keys", saved.Folder)
	} else if err == nil {
		err = errors.New("the answer doesn't say how many were deleted")
	}
	if err != nil {
		return &cluster.NodeError{Node: node, Err: fmt.Errorf("deleting its unreadable documents: %w", err)}
	}
	if saved.Folder == "" {
		return nil
	}
	var holders []string
	for _, vb := range vbs {
		chain := doc.Map[vb]
		holders = lists.Union(holders, chain.Replicas(), p.Findings.Known(doc.Name, vb, chain).Outside(chain))
	}
	return p.Members.RecordDeleted(ctx, holders, cluster.DeletedDocuments{
		Bucket: doc.Name, Node: node, Documents: *saved.Pruned, Machine: saved.Machine, Folder: saved.Folder, Keys: saved.Keys,
		At: time.Now().UTC().Round(0),
	})
}

func (j *Janitor) wholeCopies(ctx context.Context, doc store.BucketDoc, node string, vbs []uint16) (tails []workercmd.Tail, err error) {
	answers, err := j.Workers.Query(ctx, doc.Name, []string{node})
	for _, vb := range vbs {
		if c := answers[node].Copies[vb]; c.HighSeqno > 0 {
			tails = append(tails, workercmd.Tail{VB: vb, UUID: c.UUID, To: c.HighSeqno, Whole: true})
		}
	}
	return tails, err
}
