package interop

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	control "github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/needs"
)

// One node is lost and comes back in several ways, with a large and an empty bucket. The large one
// takes about 12 s to rebuild at any -disk.rate, such as 500000. test/clusters has the same
// stories on embedded nodes.
func TestReplicasAreRebuiltWithLeastWork(t *testing.T) {
	needs.That(t, *engine != "" && *diskRate > 0, "-engine and -disk.rate")
	const vbuckets, size = 32, 16_000
	s := &measurement{hosts: &hosts{processCluster: newEmptyCluster(t)}}
	s.api = control.NewSocketClient(s.path("c.sock"))
	defer s.api.Close()
	slow := s.slowness()
	s.setSlowness(slowness{diskRate: unlimited})
	s.startCluster(vbuckets, "auto_failover:", "#")
	s.must("buckets", "create", "tiny", "--vbuckets", "8", "--replicas", "1")
	s.must("wait", "--healthy")
	at, victim, lostBytes := s.admin(0), s.engines[3], 3*12*slow.diskRate
	data := kvclient.New(kvclient.Options{Bucket: "orders", Seeds: []string{at.Addr}, Credentials: at.Credentials, TLS: at.TLS})
	defer data.Close()
	s.writeDocuments(data, int(2*lostBytes/size), size)
	s.awaitQuiet(s.engines)
	s.setSlowness(slow)

	mapOf := func(bucket string) vbmap.Map {
		m, err := s.api.Map(t.Context(), bucket)
		require.NoError(t, err)
		return m
	}
	isShort := func(bucket string) bool {
		return slices.ContainsFunc(mapOf(bucket), func(c vbmap.Chain) bool { return len(c.Replicas()) == 0 })
	}
	placement, began := mapOf("orders"), time.Now()
	await := func(what string, condition func() bool) {
		require.Eventually(t, condition, 90*time.Second, 50*time.Millisecond, what)
		t.Logf("%5.1f s: %s", time.Since(began).Seconds(), what)
	}
	kill := func(story string) {
		s.must("wait", "--healthy")
		t.Log(story)
		victim.kill()
		began = time.Now()
	}
	awaitTiny := func() {
		await("failed over", func() bool { return !slices.Contains(mapOf("tiny").Nodes(), victim.name) })
		await("tiny is rebuilt", func() bool { return !isShort("tiny") })
		require.True(t, isShort("orders"))
	}
	isPlaced := func() bool { return len(vbmap.Diff(placement, mapOf("orders"))) == 0 }
	awaitReturn := func() {
		await("orders has its replicas", func() bool { return !isShort("orders") })
		await("the placement is restored", isPlaced)
		s.must("wait", "--idle")
		report := s.lastReport()
		require.Equal(t, rebalance.Complete, report.Outcome)
		t.Logf("moves have carried %d bytes; the node holds %d", report.Bytes.Done, lostBytes)
		assert.Less(t, report.Bytes.Done, uint64(lostBytes/vbuckets))
	}
	requireStoppedRebuild := func() {
		reports, err := s.api.Reports(t.Context())
		require.NoError(t, err)
		require.Equal(t, rebalance.Stopped, reports[1].Outcome)
	}

	s.must("auto-failover", "on", "--after", "2m", "--add-back-after", "2s")
	s.writeDocuments(data, int(10*slow.diskRate/size), size) // more than the disks can write before the crash
	t.Log("An engine crashes, and is back before its failover.")
	s.engines[1].kill()
	s.engines[1].start()
	await("replicas are promoted", func() bool { return !isPlaced() })
	await("it has its actives again", isPlaced)
	s.must("wait", "--idle", "--healthy")
	s.setSlowness(slowness{diskRate: unlimited})
	s.awaitQuiet(s.engines)
	s.setSlowness(slow)

	s.must("auto-failover", "on", "--after", "2s", "--rebuild-after", "1s", "--add-back-after", "1s")
	kill("The node returns during the rebuild.")
	awaitTiny()
	victim.start()
	awaitReturn()
	requireStoppedRebuild()

	s.must("auto-failover", "on", "--add-back-after", "never")
	kill("An operator adds it back during the rebuild.")
	awaitTiny()
	victim.start()
	s.must("add-back", victim.name)
	s.must("rebalance", "--detach")
	awaitReturn()
	requireStoppedRebuild()

	s.must("auto-failover", "off")
	kill("It is added back to both buckets, and the rebalance is paused.")
	s.must("failover", victim.name)
	victim.start()
	s.must("add-back", victim.name)
	s.must("rebalance", "--detach")
	s.must("pause")
	await("both have their replicas", func() bool { return !isShort("orders") && !isShort("tiny") })
	s.must("resume")
	awaitReturn()

	kill("An operator rebuilds on the survivors, and the node returns afterwards.")
	s.must("failover", victim.name)
	require.Contains(t, s.must("plan"), "shearpin rebalance --rebuild-only")
	s.must("rebalance", "--rebuild-only")
	await("rebuilt", func() bool { return !isShort("orders") })
	victim.start()
	s.must("add-back", victim.name)
	s.must("rebalance", "--detach")
	awaitReturn()
	s.must("verify", "orders")
}

// A stream can't deliver deletions whose tombstones are purged, so the old copies must start over.
func TestReusedCopyDoesNotResurrectDeletedDocuments(t *testing.T) {
	needs.That(t, *engine != "", "-engine, because embedded nodes purge no tombstones")
	const documents = 256
	c := &measurement{hosts: initHosts(newEmptyCluster(t), 4, 1, "vbuckets: 1024", "vbuckets: 8", "auto_failover:", "#")}
	c.api = control.NewSocketClient(c.path("c.sock"))
	defer c.api.Close()
	c.start()
	c.writeDurably("orders", documents)
	c.awaitQuiet(c.engines)
	c.must("wait", "--healthy")
	c.engines[3].kill()
	c.must("failover", "n3")
	c.must("rebalance", "--rebuild-only")

	data := c.documentsOf("orders")
	defer data.Close()
	for i := range documents {
		require.NoError(t, data.Delete(t.Context(), fmt.Sprint("document-", i), 0))
	}
	for node := range 3 {
		c.purgeTombstones(node)
	}
	c.engines[3].start()
	c.must("add-back", "n3")
	c.must("rebalance")
	c.must("verify", "orders")
	for i := range documents {
		_, err := data.Get(t.Context(), fmt.Sprint("document-", i))
		require.ErrorIs(t, err, mcbp.StatusKeyNotFound)
	}
}

func (t *measurement) purgeTombstones(node int) {
	ctx := t.t.Context()
	client, err := kv.Connect(ctx, t.admin(node), "orders")
	require.NoError(t.t, err)
	defer func() { assert.NoError(t.t, client.Close()) }()
	seqnos, err := client.AllVBSeqnos(ctx)
	require.NoError(t.t, err)
	for vb, seqno := range seqnos {
		require.NoError(t.t, client.SeqnoPersistence(ctx, vb, seqno))
		require.NoError(t.t, client.Compact(ctx, vb, time.Now().Add(time.Hour)))
		stats := map[string]string{}
		require.NoError(t.t, client.Stats(ctx, fmt.Sprint("vbucket-seqno ", vb), func(key, value string) { stats[key] = value }))
		require.Regexp(t.t, "^[1-9]", stats[fmt.Sprintf("vb_%d:purge_seqno", vb)])
	}
}
