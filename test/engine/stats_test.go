package engine

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// A STAT without a group returns the statistics that the usual tools show: cbstats all, cbc stats,
// monitoring.
func TestStatisticsWithoutAGroup(t *testing.T) {
	b := createBucket(t)
	b.become(3, mcbp.VBucketActive)
	b.become(4, mcbp.VBucketReplica)
	b.become(6, mcbp.VBucketDead)
	b.admit()
	b.fill(3, 3)
	for _, request := range []*mcbp.Packet{
		{Opcode: mcbp.OpDelete, VBucket: 3, Key: []byte("k2")},
		{Opcode: mcbp.OpGet, VBucket: 3, Key: []byte("k1")},
		{Opcode: mcbp.OpGet, VBucket: 3, Key: []byte("k2")},
	} {
		_, err := b.Do(t.Context(), request)
		require.NoError(t, err)
	}
	found := map[string]string{}
	require.NoError(t, b.Stats(t.Context(), "", func(key, value string) { found[key] = value }))
	for key, want := range map[string]string{
		"curr_items": "2", "curr_items_tot": "2", "vb_active_curr_items": "2", "vb_replica_curr_items": "0", "vb_pending_curr_items": "0",
		"vb_active_num": "1", "vb_replica_num": "1", "vb_pending_num": "0", "vb_dead_num": "1",
		"cmd_set": "3", "cmd_get": "2", "get_hits": "1", "get_misses": "1", "delete_hits": "1",
		"ep_degraded_mode": "false", "ep_max_size": "268435456", "ep_max_vbuckets": "16",
		"ep_bucket_type": "persistent", "ep_backend": "couchdb",
	} {
		assert.Equal(t, want, found[key], key)
	}
	for _, key := range []string{"mem_used", "ep_kv_size", "ep_mem_high_wat", "ep_queue_size", "uptime", "time", "curr_connections"} {
		assert.Regexp(t, `^\d+$`, found[key], key)
	}
	assert.Equal(t, found["version"], b.version())
}

// Clients parse the version: three numbers and a build.
func TestTheVersionCanBeParsed(t *testing.T) {
	assert.Regexp(t, `^\d+\.\d+\.\d+-\d+`, createBucket(t).version())
}

func (b *bucket) version() string {
	answer, err := b.Do(b.t.Context(), &mcbp.Packet{Opcode: mcbp.OpVersion})
	require.NoError(b.t, err)
	return string(answer.Value())
}

// A statistic that is missing reads as 0, and a full cache would then get no help.
func TestACacheReportsWhatUsesItsMemory(t *testing.T) {
	name := newName()
	b := createConfigured(t, theNode(t), name, bucketConfig(name, 16, "ephemeral"))
	for _, state := range []string{"active", "replica", "pending"} {
		for _, key := range []string{"num", "ht_item_memory", "meta_data_memory", "seqlist_deleted_count"} {
			assert.NotEmpty(t, b.stat("", "vb_"+state+"_"+key), "%s of %s copies", key, state)
		}
	}
}
