package clustertest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

type connection struct{ node, bucket string }

// Client returns a connection to the world's bucket on a node, or nil if the node does
// not have the bucket.
func (w *World) Client(node string) *kv.Client {
	client, err := w.BucketClient(node, w.Bucket.Name)
	if errors.Is(err, mcbp.StatusKeyNotFound) {
		return nil
	}
	require.NoError(w.T, err)
	return client
}

// BucketClient returns a connection to any bucket on a node. Callers share the connection, and must
// not close it.
func (w *World) BucketClient(node, bucket string) (*kv.Client, error) {
	w.connecting <- struct{}{}
	defer func() { <-w.connecting }()
	if client := w.clients[connection{node, bucket}]; client != nil {
		return client, nil
	}
	client, err := kv.Connect(w.Ctx, kv.Endpoint{
		Node: node, Addr: w.Nodes[node].Addr(), Credentials: Admin, Dial: Dialer(w.T, "client"),
	}, bucket)
	if err != nil {
		return nil, err
	}
	w.T.Cleanup(func() { _ = client.Close() })
	w.clients[connection{node, bucket}] = client
	return client, nil
}

// ForgetClient makes the next call of [World.Client] connect again.
func (w *World) ForgetClient(node string) {
	w.connecting <- struct{}{}
	defer func() { <-w.connecting }()
	delete(w.clients, connection{node, w.Bucket.Name})
}

// Map returns the bucket's current map.
func (w *World) Map() vbmap.Map {
	m, err := w.Cluster.Map(w.Ctx, w.Bucket.Name)
	require.NoError(w.T, err)
	return m
}

// VB returns the vbucket of a key.
func (w *World) VB(key string) uint16 {
	return uint16((crc32.ChecksumIEEE([]byte(key)) >> 16 & 0x7fff) % uint32(w.Bucket.VBuckets))
}

// Write sets the keys key-0, key-1, …, each to the prefix followed by the key, and returns them
// with their values.
func (w *World) Write(documents int, prefix string) map[string]string {
	w.T.Helper()
	written := map[string]string{}
	for i := range documents {
		key := fmt.Sprintf("key-%d", i)
		require.NoError(w.T, w.Set(key, prefix+key))
		written[key] = prefix + key
	}
	return written
}

// Set writes a document to its active. Like an SDK, it retries with the newest map while the
// vbucket moves.
func (w *World) Set(key, value string) error {
	vb := w.VB(key)
	for {
		_, err := w.Client(w.Map()[vb].Active()).Set(w.Ctx, vb, key, []byte(value), 0, 0, 0)
		if !errors.Is(err, mcbp.StatusNotMyVBucket) && !errors.Is(err, mcbp.StatusTemporaryFailure) {
			return err
		}
		select {
		case <-time.After(time.Millisecond):
		case <-w.Ctx.Done():
			return w.Ctx.Err()
		}
	}
}

// Writers write in the background until they are stopped, each to keys of its own.
type Writers struct {
	mu      sync.Mutex
	written map[string]string
	stop    context.CancelFunc
	wg      sync.WaitGroup
}

// StartWriters starts n writers.
func (w *World) StartWriters(n int) *Writers {
	ctx, cancel := context.WithCancel(w.Ctx)
	ws := &Writers{written: map[string]string{}, stop: cancel}
	for i := range n {
		ws.wg.Go(func() {
			for round := 0; ctx.Err() == nil; round++ {
				key := fmt.Sprintf("writer-%d-%d", i, round%50)
				value := fmt.Sprintf("round %d", round)
				if w.Set(key, value) == nil {
					ws.mu.Lock()
					ws.written[key] = value
					ws.mu.Unlock()
				}
			}
		})
	}
	return ws
}

// Stop stops the writers, and returns the last acknowledged value of each key.
func (ws *Writers) Stop() map[string]string {
	ws.stop()
	ws.wg.Wait()
	return ws.written
}

// RequireDocuments checks that every key has its value on its active, and waits until every replica
// equals its active.
func (w *World) RequireDocuments(written map[string]string) {
	w.T.Helper()
	m := w.Map()
	for key, value := range written {
		vb := w.VB(key)
		item, err := w.Client(m[vb].Active()).Get(w.Ctx, vb, key)
		require.NoError(w.T, err, "%s in vb %d on %s", key, vb, m[vb].Active())
		require.Equal(w.T, value, string(item.Value))
	}
	require.Eventually(w.T, func() bool { return len(w.UnequalReplicas(m)) == 0 }, 10*time.Second, 10*time.Millisecond,
		"replicas equal their actives")
}

// UnequalReplicas describes each replica in m whose seqno or digest differs from its active's.
func (w *World) UnequalReplicas(m vbmap.Map) (unequal []string) {
	for vb, chain := range m {
		wanted := w.digest(chain.Active(), vb)
		for _, node := range chain.Replicas() {
			if got := w.digest(node, vb); got != wanted {
				unequal = append(unequal, fmt.Sprintf("vb %d: %s has %s, %s has %s", vb, chain.Active(), wanted, node, got))
			}
		}
	}
	return unequal
}

func (w *World) digest(node string, vb int) string {
	var seqno, digest string
	err := w.Client(node).Stats(w.Ctx, fmt.Sprintf("vbucket-digest %d", vb), func(key, value string) {
		switch key {
		case fmt.Sprintf("vb_%d:high_seqno", vb):
			seqno = value
		case fmt.Sprintf("vb_%d:digest", vb):
			digest = value
		}
	})
	require.NoError(w.T, err)
	return seqno + "/" + digest
}

// AwaitServed waits until every key can be read from its active, and the active accepts writes.
// Reads alone would prove little, because an engine serves them before it is admitted.
func (w *World) AwaitServed(written map[string]string) {
	w.T.Helper()
	read := func() error {
		m := w.Map()
		for key, value := range written {
			client := w.Client(m[w.VB(key)].Active())
			if client == nil {
				return errors.New("no bucket")
			}
			item, err := client.Get(w.Ctx, w.VB(key), key)
			if err != nil {
				return err
			}
			require.Equal(w.T, value, string(item.Value))
			if _, err := client.Replace(w.Ctx, w.VB(key), "no such key", nil, 0, 0, 0); !errors.Is(err, mcbp.StatusKeyNotFound) {
				return cmp.Or(err, errors.New("a missing key was replaced"))
			}
		}
		return nil
	}
	var last atomic.Pointer[string]
	ok := assert.Eventually(w.T, func() bool {
		err := read()
		if err != nil {
			why := err.Error()
			last.Store(&why)
		}
		return err == nil
	}, 30*time.Second, 10*time.Millisecond)
	if !ok {
		require.Fail(w.T, "not served", "%s", *last.Load())
	}
}

// ManageCollections changes or reads the collections through the management port, as SDKs do. The
// path is relative to the bucket's scopes.
func (w *World) ManageCollections(method, path, form string) (status int, text string) {
	w.T.Helper()
	url := fmt.Sprintf("http://%s/pools/default/buckets/%s/scopes%s", w.Cluster.ManagementAddr(), w.Bucket.Name, path)
	request, err := http.NewRequestWithContext(w.Ctx, method, url, strings.NewReader(form))
	require.NoError(w.T, err)
	request.SetBasicAuth(Admin.User, Admin.Password)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	transport := &http.Transport{}
	defer transport.CloseIdleConnections()
	answer, err := (&http.Client{Transport: transport}).Do(request)
	require.NoError(w.T, err)
	defer func() { _ = answer.Body.Close() }()
	body, err := io.ReadAll(answer.Body)
	require.NoError(w.T, err)
	return answer.StatusCode, strings.TrimSpace(string(body))
}
