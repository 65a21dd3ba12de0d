package interop

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	control "github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/store"
)

var setsAgent = flag.String("sets.agent", "", "the shearpin of another release, for the agents in TestMoveSetKeepsDurableWrites")

// Half of the vbuckets are rebuilt while a client writes. Then another node dies, so that
// some of the new replicas become active.
func TestMoveSetKeepsDurableWrites(t *testing.T) {
	const vbuckets, documents = 64, 512
	c := &measurement{hosts: initHosts(newEmptyCluster(t), 4, 1, "vbuckets: 1024", fmt.Sprint("vbuckets: ", vbuckets), "auto_failover:", "#")}
	c.api = control.NewSocketClient(c.path("c.sock"))
	defer c.api.Close()
	if *setsAgent != "" {
		for _, agent := range c.agents {
			agent.command[0] = *setsAgent
		}
	}
	c.start()
	c.writeDurably("orders", documents)
	c.loseNode(3)

	data := c.documentsOf("orders")
	defer data.Close()
	ctx, stop := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	defer writer.Wait()
	defer stop()
	var acknowledged []string
	writer.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			_, err := data.Set(t.Context(), fmt.Sprint("plain-", i%documents), kv.Item{})
			assert.NoError(t, err)
			key := fmt.Sprint("meanwhile-", i)
			if _, err := data.SetDurably(ctx, key, kv.Item{Value: []byte(key)}); err == nil { // it fails without a replica
				acknowledged = append(acknowledged, key)
			}
		}
	})
	c.rebuildWithout("n3", "orders")
	require.Len(t, c.lastReport().Buckets[0].VBuckets, vbuckets/2)
	stop()
	writer.Wait()
	require.NotEmpty(t, acknowledged)

	c.must("auto-failover", "off")
	c.engines[2].kill()
	c.must("failover", "n2")
	for i := range documents {
		acknowledged = append(acknowledged, fmt.Sprint("document-", i))
	}
	for _, key := range acknowledged {
		item, err := data.Get(t.Context(), key)
		require.NoError(t, err, key)
		require.Equal(t, key, string(item.Value))
	}
}

// rebuild measures the rebuild alone, of buckets with four durable documents for each vbucket.
func (t *measurement) rebuild(buckets int) map[string]float64 {
	names := t.startBuckets(buckets)
	for _, name := range names {
		t.writeDurably(name, 4**costsVBuckets)
	}
	t.awaitQuiet(t.engines)
	last := len(t.engines) - 1
	t.loseNode(last)
	t.awaitQuiet(t.engines[:last])

	requests, writes := t.agentRequests(), t.storeWrites()
	used := t.cpuOf("rebuild", t.engines[:last], func() { t.rebuildWithout(t.engines[last].name, names...) })
	requestsAfter, writesAfter, report := t.agentRequests(), t.storeWrites(), t.lastReport()
	require.Len(t.t, report.Buckets, buckets, "one rebuild has done all the work")
	text, err := json.Marshal(report)
	require.NoError(t.t, err)
	t.keep("report.json", string(text))
	costs := perUnit(report, used, "s", 1)
	if requests > 0 {
		costs["agent-requests"] = float64(requestsAfter - requests)
	}
	if writes > 0 {
		costs["store-writes"] = float64(writesAfter - writes)
	}
	return costs
}

func (t *measurement) documentsOf(bucket string) *kvclient.Client {
	at := t.admin(0)
	return kvclient.New(kvclient.Options{Bucket: bucket, Seeds: []string{at.Addr}, Credentials: at.Credentials, TLS: at.TLS})
}

// writeDurably writes documents whose values are their keys.
func (t *measurement) writeDurably(bucket string, documents int) {
	const writers = 16
	data := t.documentsOf(bucket)
	defer data.Close()
	var all sync.WaitGroup
	for first := range writers {
		all.Go(func() {
			for i := first; i < documents && !t.t.Failed(); i += writers {
				key := fmt.Sprint("document-", i)
				_, err := data.SetDurably(t.t.Context(), key, kv.Item{Value: []byte(key)})
				assert.NoError(t.t, err)
			}
		})
	}
	all.Wait()
}

// loseNode kills an engine and waits for its automatic failover. The rebuild is held back.
func (t *measurement) loseNode(node int) {
	t.must("wait", "--healthy")
	t.must("auto-failover", "on", "--after", "3s", "--rebuild-after", "1h")
	t.engines[node].kill()
	t.eventually("the node is failed over", func() error {
		m, err := t.api.Map(t.t.Context(), "orders")
		for vb, chain := range m {
			if chain.Contains(t.engines[node].name) {
				return fmt.Errorf("it still has vb %d", vb)
			}
		}
		return err
	})
	t.must("wait", "--idle")
}

// rebuildWithout lets the rebuild after [measurement.loseNode] begin, and waits for its end.
func (t *measurement) rebuildWithout(lost string, buckets ...string) {
	t.must("auto-failover", "on", "--rebuild-after", "1s")
	for _, name := range buckets {
		t.awaitRebuild(name, lost, time.Now().Add(time.Duration(len(buckets))*killTimeout))
	}
	t.must("wait", "--idle")
}

// storeWrites returns the newest revision in the manager's file, or 0 with etcd.
func (t *measurement) storeWrites() (revision uint64) {
	if t.etcd != nil {
		return 0
	}
	content, err := store.ReadFile(t.path("cluster/n0/shearpin.db"))
	require.NoError(t.t, err)
	defer func() { assert.NoError(t.t, content.Close()) }()
	entries, err := content.List(t.t.Context(), "")
	require.NoError(t.t, err)
	for _, entry := range entries {
		revision = max(revision, entry.Revision)
	}
	return revision
}
