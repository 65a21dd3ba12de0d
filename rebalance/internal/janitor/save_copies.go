package janitor

import (
	"context"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// SaveCopies saves all readable documents of a node's replicas. They keep their streams: whatever
// arrives meanwhile is on the actives too. Without vbs, it only checks that saving is set up.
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

// SaveOutside is like [Janitor.SaveCopies] for copies that have left their chains. Their node may
// be failed over. Nothing else may change the bucket meanwhile.
func (j *Janitor) SaveOutside(ctx context.Context, doc store.BucketDoc, node string, vbs []uint16) error {
	if slices.Contains(doc.Servers, node) {
		return j.Save(ctx, doc, node, vbs...)
	}
	if err := j.Load(ctx, node, []store.BucketDoc{doc}); err != nil {
		return err
	}
	return j.SaveDiverged(ctx, doc, node, vbs...)
}

// Prune deletes the unreadable documents of a node's actives.
func (j *Janitor) Prune(ctx context.Context, doc store.BucketDoc, node string, vbs []uint16) error {
	tails, err := j.wholeCopies(ctx, doc, node, vbs)
	if err != nil {
		return err
	}
	if err := j.Saver.Save(ctx, node, workercmd.Save{Bucket: doc.Name, Prune: tails}); err != nil {
		return &cluster.NodeError{Node: node, Err: fmt.Errorf("deleting its unreadable documents: %w", err)}
	}
	return nil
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
