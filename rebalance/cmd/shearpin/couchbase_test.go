package main

import (
	"encoding/binary"
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// These tests cover what applications and operators expect if they come from Couchbase Server.

func TestFlagsAcceptCouchbasesSpellingsAndDays(t *testing.T) {
	rc := inDrill(t, 1, "--replicas 0 --kind Couchbase --backend couchstore --eviction fullEviction --max-ttl 86400 "+
		"--min-durability persistToMajority")
	orders := rc.buckets()["orders"]
	assert.Equal(t, rebalance.FullEviction, orders.Eviction)
	assert.Empty(t, orders.Backend)
	assert.Empty(t, orders.Problems)
	rc.requireParameters("orders", map[string]string{"max_ttl": "86400", "durability_min_level": "persist_to_majority"})
	assert.Contains(t, rc.run("buckets edit orders --max-ttl 0"), "max_ttl none")

	rc.run("buckets create cache --vbuckets 4 --replicas 0 --kind EPHEMERAL --eviction nruEviction")
	assert.Equal(t, rebalance.AutoDelete, rc.buckets()["cache"].Eviction)
	rc.run("wait --healthy --timeout 1d")
	printed, status := rc.enter(new(transcript), "wait --healthy --timeout 60")
	assert.Equal(t, exitUsage, status)
	assert.Contains(t, printed, "is not a time")
}

func TestTheMapHasTheBucketTypeAndServerGroups(t *testing.T) {
	rc := inDrill(t, 1, "--replicas 0")
	rc.run("buckets create cache --replicas 0 %s", cacheFlags)
	type clientMap struct {
		Rev        int
		BucketType string
		NodesExt   []struct{ ServerGroup string }
	}
	read := func(bucket string) (m clientMap) {
		rc.onNodes(bucket, func(node *kv.Client) {
			text, err := node.ClusterConfig(t.Context())
			require.NoError(t, err)
			require.NoError(t, json.Unmarshal(text, &m))
		})
		return m
	}
	before := read("orders")
	assert.Equal(t, "membase", before.BucketType)
	assert.Equal(t, "ephemeral", read("cache").BucketType)
	rc.run("nodes edit n0 --group zone-a")
	for _, bucket := range []string{"orders", ""} {
		require.Eventually(t, func() bool { return read(bucket).NodesExt[0].ServerGroup == "zone-a" }, within, slow)
	}
	assert.Greater(t, read("orders").Rev, before.Rev, "clients ignore a revision that they have")
}

func TestACASFromTheFutureIsRefusedButStillMovedAndRestored(t *testing.T) {
	const (
		setWithMeta mcbp.Opcode = 0xa2
		invalidCAS  mcbp.Status = 0x0f
	)
	rc := inDrill(t, 1, "--replicas 0")
	writeAhead := func(bucket string) (status mcbp.Status) {
		set := &mcbp.Packet{Opcode: setWithMeta, Key: []byte("ahead"), Value: []byte("v")}
		set.VBucket = vbmap.VBucketOf("ahead", 4)
		set.Extras = binary.BigEndian.AppendUint64(make([]byte, 8), 1)
		set.Extras = binary.BigEndian.AppendUint64(set.Extras, uint64(time.Now().AddDate(1, 0, 0).UnixNano()))
		rc.onNodes(bucket, func(node *kv.Client) {
			answer, err := node.Do(t.Context(), set)
			require.NoError(t, err)
			status = answer.Status()
		})
		return status
	}
	if len(rc.stat("orders", "config", "ep_hlc_invalid_strategy")) > 0 { // engine 7.6 lacks the setting
		require.Equal(t, invalidCAS, writeAhead("orders"))
	}

	rc.onNodes("", func(node *kv.Client) { // without the setting, as release 0.8 did
		config := "max_size=268435456;max_vbuckets=4;couch_bucket=old;dbname=data/old;data_traffic_enabled=false"
		require.NoError(t, node.CreateBucket(t.Context(), "old", config))
	})
	rc.run("buckets create old --vbuckets 4 --replicas 0")
	require.Equal(t, mcbp.StatusSuccess, writeAhead("old"))
	rc.run("buckets edit old --replicas 1")
	rc.addNode()
	want := rc.fill("old", defaultCollection, "later", 20, 8) // some inherit the vbucket's clock
	want[place{defaultCollection, "ahead"}] = version{"v", 0}
	rc.run("verify old")
	rc.run("backup create-cluster %s", rc.backups)
	rc.run("backup restore %s orders", rc.folder("old"))
	rc.run("backup restore %s orders --overwrite", rc.folder("old"))
	rc.requireDocuments("orders", want)
}
