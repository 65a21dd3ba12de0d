package interop

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// clusterLogin is the login of managers and agents, which is never kept out of a bucket.
func (h *hosts) clusterLogin() kv.Credentials {
	return kv.Credentials{User: "@ns_server", Password: strings.TrimSpace(h.read("cluster/n0/password"))}
}

// spreadKeys are enough keys for every node to have some.
func spreadKeys() (keys []string) {
	for i := range 30 {
		keys = append(keys, fmt.Sprint("key", i))
	}
	return keys
}

// While no manager admits a restarted engine's bucket, applications can't select it. An SDK treats
// that like a node that is down: its requests wait.
func TestApplicationsWaitUntilARestartedEngineIsAdmitted(t *testing.T) {
	h := startHosts(t)
	logins := []kv.Credentials{
		h.user("add", "one", "--role", "bucket_full_access:orders"), h.user("add", "all", "--role", "bucket_full_access:*"),
	}
	connected := h.sdk(logins[0]).DefaultCollection()
	for _, key := range spreadKeys() {
		_, err := connected.Upsert(key, 1, &gocb.UpsertOptions{DurabilityLevel: gocb.DurabilityLevelMajority})
		require.NoError(t, err)
	}
	require.NoError(t, h.awaitPersisted(2))

	h.manager.kill()
	h.engines[2].kill()
	h.engines[2].start()
	h.loadOrders(2)
	require.NoError(t, h.login(h.endpoint(2, h.clusterLogin()), "orders"))
	for _, login := range logins {
		require.ErrorIs(t, h.login(h.endpoint(2, login), "orders"), mcbp.StatusNoAccess, login.User)
	}
	fresh := h.sdk(logins[1])
	require.ErrorIs(t, fresh.WaitUntilReady(time.Second, nil), gocb.ErrTimeout, "it is refused, and keeps trying")

	var requests sync.WaitGroup
	for _, documents := range []*gocb.Collection{connected, fresh.DefaultCollection()} {
		for _, key := range spreadKeys() {
			requests.Go(func() {
				_, err := documents.GetAndTouch(key, time.Hour, nil)
				assert.NoError(t, err, key)
			})
		}
	}
	h.manager.start()
	h.must("wait", "--healthy")
	for _, login := range logins {
		assert.NoError(t, h.login(h.endpoint(2, login), "orders"), "healthy means open to %s", login.User)
	}
	requests.Wait()
}

// loadOrders makes a restarted engine load the bucket, without admitting it.
func (h *hosts) loadOrders(node int) {
	h.eventually("the engine has loaded the bucket", func() error {
		server, err := kv.Connect(h.t.Context(), h.endpoint(node, h.clusterLogin()), "")
		if err != nil {
			return err
		}
		defer func() { _ = server.Close() }()
		return server.CreateBucket(h.t.Context(), "orders", "max_size=268435456;max_vbuckets=16;data_traffic_enabled=false;"+
			"couch_bucket=orders;dbname=data/orders;warmup_backfill_task_shard_ratio=1.0")
	})
}

// configOn returns a bucket's map on a node, or without a bucket the list of nodes.
func (h *hosts) configOn(node int, bucket string) ([]byte, error) {
	client, err := kv.Connect(h.t.Context(), h.endpoint(node, h.clusterLogin()), bucket)
	if err != nil {
		return nil, err
	}
	defer func() { _ = client.Close() }()
	return client.ClusterConfig(h.t.Context())
}

// bucketStatus returns the HTTP status with which the management port answers a request
// for the map.
func (h *hosts) bucketStatus(login kv.Credentials) int {
	url := "https://" + hostAddress(0) + ":" + h.management + "/pools/default/b/orders"
	request, err := http.NewRequestWithContext(h.t.Context(), http.MethodGet, url, http.NoBody)
	require.NoError(h.t, err)
	request.SetBasicAuth(login.User, login.Password)
	answer, err := (&http.Transport{TLSClientConfig: h.endpoint(0, login).TLS, DisableKeepAlives: true}).RoundTrip(request)
	require.NoError(h.t, err)
	require.NoError(h.t, answer.Body.Close())
	return answer.StatusCode
}

func TestManagementPortDescribesBucketThatRestartedEnginesRefuse(t *testing.T) {
	h := startHosts(t)
	shop, late := h.user("add", "shop", "--role", "data_reader:orders"), h.user("add", "late", "--role", "data_reader:orders")
	stranger := h.user("add", "stranger", "--role", "data_reader:other")
	h.must("maintenance", "on", "--for", "1h", "--reason", "delays the admission")
	restart := func(node int) {
		h.engines[node].kill()
		h.engines[node].start()
		h.eventually("the engine listens", func() error { return h.login(h.endpoint(node, shop), "") })
		require.ErrorIs(t, h.login(h.endpoint(node, shop), "orders"), mcbp.StatusNoAccess)
	}
	restart(0)
	assert.Equal(t, http.StatusOK, h.bucketStatus(shop))
	assert.Equal(t, http.StatusOK, h.bucketStatus(h.clusterLogin()), "the engine tells this user that it has no such bucket")
	assert.Equal(t, http.StatusNotFound, h.bucketStatus(stranger))
	restart(1)
	restart(2)
	h.eventually("no node can check a login", func() error {
		if status := h.bucketStatus(late); status != http.StatusServiceUnavailable {
			return fmt.Errorf("status %d", status)
		}
		return nil
	})
}

// A node that is added back gets a config-only bucket, and later loads its outdated
// actives into it.
func TestANodeThatIsAddedBackServesNoOutdatedDocuments(t *testing.T) {
	h := startHosts(t)
	h.must("auto-failover", "off")
	shop := h.user("add", "shop", "--role", "bucket_full_access:orders")
	h.engines[2].kill()
	h.must("failover", "n2")
	h.engines[2].start()
	h.eventually("the node is added back", func() error { // its engine may not listen yet
		_, err := h.command("add-back", "n2")
		return err
	})
	h.manager.kill() // a manager sends the maps when it starts, and then only every 30 s
	h.manager.start()
	h.eventually("the node has the map", func() error {
		_, err := h.configOn(2, "orders")
		return err
	})
	h.must("buckets", "create", "stock", "--vbuckets", "4") // its admission makes the agent check all buckets
	h.loadOrders(2)                                         // the first step of the rebalance
	require.ErrorIs(t, h.login(h.endpoint(2, shop), "orders"), mcbp.StatusNoAccess)
	h.must("rebalance")
	require.NoError(t, h.login(h.endpoint(2, shop), "orders"))
}

// awaitPersisted waits until a node has its copies on disk.
func (h *hosts) awaitPersisted(node int) error {
	client, err := kv.Connect(h.t.Context(), h.endpoint(node, h.clusterLogin()), "orders")
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	seqnos, err := client.AllVBSeqnos(h.t.Context())
	for vb, seqno := range seqnos {
		if err == nil {
			err = client.SeqnoPersistence(h.t.Context(), vb, seqno)
		}
	}
	return err
}

// BenchmarkAnEnginesRestart measures how long an SDK can't write after an engine was killed and
// started again: with an application's login, which is kept out until the bucket is admitted, and
// at the same time with the cluster's own, which isn't. Use -benchtime 1x with -count: after more
// kills the node counts as flapping, or has been failed over.
func BenchmarkAnEnginesRestart(b *testing.B) {
	pc := &processCluster{t: b, dir: b.TempDir()}
	pc.build()
	h := initHosts(pc, 3, 1, "vbuckets: 1024", "vbuckets: 16")
	h.start()
	clients := map[string]*gocb.Collection{
		"application": h.sdk(h.user("add", "shop", "--role", "bucket_full_access:orders")).DefaultCollection(),
		"cluster":     h.sdk(h.clusterLogin()).DefaultCollection(),
	}
	var mu sync.Mutex
	took := map[string][]time.Duration{}
	write := func(ctx context.Context, documents *gocb.Collection) {
		for _, key := range spreadKeys() {
			for ctx.Err() == nil { // a request fails if it was in flight when the engine died
				if _, err := documents.Upsert(key, 1, nil); err == nil {
					break
				}
			}
		}
	}
	for b.Loop() {
		for _, documents := range clients {
			write(b.Context(), documents)
		}
		h.engines[2].kill()
		killed := time.Now()
		var writers sync.WaitGroup
		for name, documents := range clients {
			writers.Go(func() {
				write(b.Context(), documents)
				mu.Lock()
				defer mu.Unlock()
				took[name] = append(took[name], time.Since(killed))
			})
		}
		h.engines[2].start()
		writers.Wait()
		h.must("wait", "--healthy")
	}
	b.ReportMetric(0, "ns/op")
	for name, rounds := range took {
		b.Log(name, rounds)
		slices.Sort(rounds)
		b.ReportMetric(rounds[len(rounds)/2].Seconds(), "s-"+name)
	}
}
