package janitor

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// SaveCopies saves all documents of a node's replicas. They keep their streams: whatever arrives
// meanwhile is on the actives too. Without vbs, SaveCopies only checks that saving is set up.
func (j *Janitor) SaveCopies(ctx context.Context, doc store.BucketDoc, node string, vbs []uint16) error {
	answers, err := j.Workers.Query(ctx, doc.Name, []string{node})
	if err != nil {
		return err
	}
	request := workercmd.Save{Bucket: doc.Name, UUID: doc.UUID, VBuckets: doc.VBuckets}
	for _, vb := range vbs {
		if vbCopy := answers[node].Copies[vb]; vbCopy.HighSeqno > 0 {
			request.Tails = append(request.Tails, workercmd.Tail{VB: vb, To: vbCopy.HighSeqno})
		}
	}
	if err := (saver{j.Parts}).save(ctx, node, request, true); err != nil {
		return &cluster.NodeError{Node: node, Err: fmt.Errorf("saving its copies: %w", err)}
	}
	return nil
}
