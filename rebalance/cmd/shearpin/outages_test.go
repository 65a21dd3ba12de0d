package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/long"
)

func TestThePowerFailureRunbookWorksBesideACache(t *testing.T) {
	long.Only(t)
	t.Parallel()
	rc := newRecoveryCluster(t, 3)
	rc.run("buckets create cache --vbuckets 8 --replicas 1 --kind ephemeral --eviction auto_delete")
	rc.run("buckets create orders --vbuckets 8 --replicas 1")
	rc.fill("cache", "_default", "key", 100, 10)
	documents := rc.fill("orders", "_default", "key", 100, 10)
	rc.run("verify orders")
	rc.onNodes("orders", func(node *kv.Client) {
		copies, err := node.VBucketStates(t.Context())
		require.NoError(t, err)
		for vb, info := range copies {
			require.NoError(t, node.SeqnoPersistence(t.Context(), vb, info.HighSeqno))
		}
	})
	rc.stopManager()
	for _, n := range rc.nodes {
		n.kill()
	}
	rc.nodes = slices.Delete(rc.nodes, 1, 2)
	for _, n := range rc.nodes {
		rc.startNode(n)
	}
	rc.startManager()
	require.Eventually(t, func() bool {
		_, status := rc.enter(new(transcript), "failover n1 --allow-unsafe --check")
		return status == exitComplete
	}, within, slow, "the survivors don't warm up")

	books := readRunbooks(t)
	book := books[slices.IndexFunc(books, func(b runbook) bool { return b.title == powerFailure })]
	for _, line := range book.lines[1:] {
		command, comment, _ := strings.Cut(strings.NewReplacer("shearpin ", "", "$node", "n1").Replace(line), " # ")
		printed := rc.run("%s", command)
		assert.Contains(t, printed, comment)
		assert.NotContains(t, printed, "warning: cache", "its vbuckets lack more than a majority")
	}
	rc.healthy()
	rc.requireDocuments("orders", documents)
	assert.Zero(t, rc.refusedVBuckets("orders")+rc.refusedVBuckets("cache"))
	rc.run("nodes retire n1 --allow-down --check") // as machines replace does
	rc.run("nodes retire n1 --allow-down")
}

// refusedVBuckets counts the vbuckets that refuse a durable write.
func (rc *recoveryCluster) refusedVBuckets(bucket string) int {
	client := kvclient.New(kvclient.Options{Bucket: bucket, Seeds: []string{rc.nodes[0].addr}, Credentials: rc.login()})
	defer client.Close()
	m, err := client.Map(rc.t.Context())
	require.NoError(rc.t, err)
	refused := map[uint16]bool{}
	for i := range 64 {
		key := fmt.Sprint("probe-", i)
		if _, err := client.SetDurably(rc.t.Context(), key, kv.Item{}); err != nil {
			require.ErrorIs(rc.t, err, mcbp.StatusDurabilityImpossible)
			refused[m.VBucketOf(key)] = true
		}
	}
	return len(refused)
}

func TestPlannedWorkWarnsOfTheWritesThatWillFail(t *testing.T) {
	long.Only(t)
	t.Parallel()
	rc := newRecoveryCluster(t, 3)
	rc.run("buckets create orders --vbuckets 8 --replicas 1")
	rc.run("buckets create safe --vbuckets 2 --replicas 2")
	rc.healthy()
	assert.NotContains(t, rc.run("plan --remove n2 --bucket orders"), "warning")
	assert.Contains(t, rc.run("plan --remove n2"), "warning: safe: all vbuckets will lack a replica; the bucket needs 3 nodes")
	for _, flags := range []string{"--check", "--graceful --check", "--graceful"} {
		printed := rc.run("failover n2 %s", flags)
		assert.Contains(t, printed, "warning: orders: durable writes to 6 of 8 vbuckets will fail", flags)
		assert.NotContains(t, printed, "warning: safe", flags)
	}
	assert.Equal(t, 6, rc.refusedVBuckets("orders"))
	assert.Zero(t, rc.refusedVBuckets("safe"))

	const allWrites = "with its minimum durability, all writes to "
	assert.Contains(t, rc.run("buckets edit orders --min-durability majority --check"), allWrites+"6 of 8")
	assert.Contains(t, rc.run("buckets edit orders --min-durability majority"), allWrites+"6 of 8")
	assert.NotContains(t, rc.run("rebalance --bucket orders"), "warning")
	assert.Contains(t, rc.run("buckets edit orders --replicas 3 --check"), "orders: after the next rebalance, "+allWrites+"8 of 8")
	assert.Contains(t, rc.run("buckets edit orders --replicas 3"), "orders: after the next rebalance, "+allWrites+"8 of 8")
	assert.Zero(t, rc.refusedVBuckets("orders"))
	assert.NotContains(t, rc.run("buckets edit orders --replicas 1"), allWrites)

	plan := rc.path("plan.json")
	assert.Contains(t, rc.run("plan --remove n1 --bucket orders --out %s", plan), allWrites+"8 of 8")
	assert.Contains(t, rc.run("rebalance --plan %s", plan), allWrites+"8 of 8")
	assert.Equal(t, 8, rc.refusedVBuckets("orders"))
	assert.Contains(t, rc.run("rebalance --remove n1 --detach"), "warning: safe: durable writes to 2 of 2")
}
