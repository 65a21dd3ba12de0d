package engine

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// An engine 8.0 with fewer reader threads than shards (vbucket modulo 4) loads several shards in
// one task, and skips the rest of them after one without vbuckets: their documents are "not found".
// With one task per shard they are there.
func TestAllDocumentsAreLoadedAfterRestart(t *testing.T) {
	on := theNode(t)
	for vb := range uint16(4) {
		t.Run(fmt.Sprintf("only vb %d", vb), func(t *testing.T) {
			name := newName()
			b := createConfigured(t, on, name,
				bucketConfig(name, 16, "persistent")+";max_num_shards=4;warmup_backfill_task_shard_ratio=1.0")
			b.become(vb, mcbp.VBucketActive)
			b.admit()
			b.fill(vb, 3)
			b.restart()
			b.create()
			b.admit()
			for i := range 3 {
				found, err := b.Get(t.Context(), vb, fmt.Sprintf("k%d", i+1))
				require.NoError(t, err)
				assert.Equal(t, "1", string(found.Value))
			}
		})
	}
}

// Earlier releases asked for four shards. Now the engine chooses, and the number changes with the
// machine's processors.
func TestAllDocumentsAreLoadedAfterShardCountChanges(t *testing.T) {
	name, vbuckets := newName(), []uint16{0, 5, 10, 15}
	config := bucketConfig(name, 16, "persistent") + ";warmup_backfill_task_shard_ratio=1.0"
	b := createConfigured(t, theNode(t), name, config+";max_num_shards=4")
	for _, vb := range vbuckets {
		b.become(vb, mcbp.VBucketActive)
	}
	b.admit()
	for _, vb := range vbuckets {
		b.fill(vb, 3)
	}
	for _, shards := range []string{"", ";max_num_shards=3", ";max_num_shards=24"} {
		b.restart()
		b.config = config + shards
		b.create()
		b.admit()
		for _, vb := range vbuckets {
			_, err := b.Get(t.Context(), vb, "k3")
			require.NoError(t, err, "vb %d%s", vb, shards)
		}
	}
}
