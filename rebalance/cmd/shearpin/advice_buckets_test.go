package main

import (
	"fmt"
	"regexp"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// These stories of TestAdviceHelps are about the settings of buckets.

func replicasNeedALargerQuota(t *testing.T) {
	c := newFaultyCluster(t, 3, 3, 1)
	for vb, chain := range c.chains() { // 16 MiB, of which each node has up to 12
		node := c.connect(int(chain.Active()[1] - '0'))
		for i := range 16 {
			_, err := node.Set(t.Context(), uint16(vb), fmt.Sprint("large-", i), make([]byte, 128<<10), 0, 0, 0)
			require.NoError(t, err)
		}
	}
	require.Eventually(t, func() bool { _, err := c.run("shearpin verify orders"); return err == nil }, within, slow)
	c.require("shearpin buckets edit orders --quota 15MiB && shearpin failover --graceful n1")
	c.nodes[1].Kill()
	c.awaitOutput("shearpin status", "the other nodes have no room")
	printed, err := c.run(advice.TooFewReplicas().Command)
	require.Error(t, err, printed)

	text := c.awaitOutput("shearpin status", "To make room for the missing replicas")
	quota, err := strconv.ParseInt(regexp.MustCompile(`have the memory.*--quota (\d+)MiB`).FindStringSubmatch(text)[1], 10, 64)
	require.NoError(t, err)
	c.follow(text, advice.QuotaForReplicas("orders", quota<<20))
	c.follow(text, advice.TooFewReplicas())
	for _, chain := range c.chains() {
		assert.Len(t, chain.Members(), 2)
	}
	c.requireDocuments()
}

func defaultCollectionOutlivesTheBucketsLimit(t *testing.T) {
	c := newFaultyCluster(t, 3, 3, 1)
	c.require("shearpin buckets edit orders --max-ttl 1000s --yes")
	for i := range c.nodes { // as an older release allowed
		require.NoError(t, c.connect(i).SetManifest(t.Context(), kv.Manifest{
			Text: []byte(`{"uid":"1","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0","maxTTL":0}]}]}`),
		}))
	}
	c.stop()
	c.start()
	c.healthy()
	c.awaitOutput("shearpin status", "outlives the bucket's max_ttl")
	text, err := c.run("shearpin rebalance --remove n2")
	require.Error(t, err)
	c.follow(text, advice.LimitOtherCollections("orders"))
	c.require("shearpin rebalance --remove n2")
	c.requireDocuments()
}
