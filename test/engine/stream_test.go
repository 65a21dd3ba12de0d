package engine

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Backups rely on this: cut off at its end seqno, the stream would lack a document that was written
// before that seqno, and again after it.
func TestStreamCompletesSnapshotContainingItsEndSeqno(t *testing.T) {
	b := createBucket(t)
	b.become(3, mcbp.VBucketActive)
	b.admit()
	for _, key := range []string{"a", "b", "a"} {
		_, err := b.Set(t.Context(), 3, key, nil, 0, 0, 0)
		require.NoError(t, err)
	}
	reader := b.dcp("reader", kv.Producer)
	reader.send(mcbp.Control{Key: "enable_noop", Value: "true"}.Append(nil), mcbp.StreamRequest{VBucket: 3, End: 2}.Append(nil))
	var keys []string
	for f := reader.next(); f.Opcode() != mcbp.OpDCPStreamEnd; f = reader.next() {
		if f.Opcode() == mcbp.OpDCPMutation {
			keys = append(keys, string(f.Key()[1:]))
		}
	}
	assert.Subset(t, keys, []string{"a", "b"})
}
