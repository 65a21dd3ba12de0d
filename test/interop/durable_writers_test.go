package interop

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// durableWork records the writes of the durable writers. A document whose last write has an unknown
// outcome is not written again.
type durableWork struct {
	collection *gocb.Collection
	levels     []gocb.DurabilityLevel
	prefix     string
	stop       chan struct{}
	all        sync.WaitGroup
	acks       atomic.Int64

	mu           sync.Mutex
	acked, tried map[string]int
}

// levels are used in turn. Each promises that a write survives the loss of any one node, whether
// the node is failed over or comes back without its last writes: then a replica that has them takes
// over.
var levels = []gocb.DurabilityLevel{
	gocb.DurabilityLevelMajority, gocb.DurabilityLevelMajorityAndPersistOnMaster, gocb.DurabilityLevelPersistToMajority,
}

// startDurableWriters starts four clients that write through the SDK, with all levels unless some
// are given.
func (pc *processCluster) startDurableWriters(with ...gocb.DurabilityLevel) *durableWork {
	pc.t.Helper()
	const late = 5 * time.Second
	return pc.writeDurably(pc.connect(gocb.TimeoutsConfig{KVTimeout: late, KVDurableTimeout: late, ConnectTimeout: testTimeout}), with...)
}

// writeDurably is startDurableWriters on an open bucket.
func (pc *processCluster) writeDurably(bucket *gocb.Bucket, with ...gocb.DurabilityLevel) *durableWork {
	if len(with) == 0 {
		with = levels
	}
	pc.works++
	w := &durableWork{
		prefix:     fmt.Sprintf("durable%d", pc.works),
		collection: bucket.DefaultCollection(), levels: with, stop: make(chan struct{}), acked: map[string]int{}, tried: map[string]int{},
	}
	over := pc.t.Context().Done() // a test that has failed does not call end
	pc.t.Cleanup(w.all.Wait)
	for writer := range 4 {
		w.all.Go(func() { w.write(writer, over) })
	}
	return w
}

// connect returns the bucket as applications use it.
func (pc *processCluster) connect(timeouts gocb.TimeoutsConfig) *gocb.Bucket {
	pc.t.Helper()
	var seeds []string
	for _, n := range pc.nodes[:3] {
		seeds = append(seeds, n.addr)
	}
	cluster, err := gocb.Connect("couchbase://"+strings.Join(seeds, ","), gocb.ClusterOptions{
		Username: user, Password: password, TimeoutsConfig: timeouts,
		CircuitBreakerConfig: gocb.CircuitBreakerConfig{Disabled: true}, // a node that was down is asked again at once
		AppTelemetryConfig:   gocb.AppTelemetryConfig{Disabled: true},
	})
	require.NoError(pc.t, err)
	pc.t.Cleanup(func() { _ = cluster.Close(nil) })
	bucket := cluster.Bucket(bucketName)
	require.NoError(pc.t, bucket.WaitUntilReady(testTimeout, &gocb.WaitUntilReadyOptions{
		Context: pc.t.Context(), ServiceTypes: []gocb.ServiceType{gocb.ServiceTypeKeyValue},
	}))
	return bucket
}

func (w *durableWork) write(writer int, over <-chan struct{}) {
	const documents = 50
	generation := make([]int, documents)
	for i := 0; ; i++ {
		select {
		case <-w.stop:
			return
		case <-over:
			return
		default:
		}
		at := i % documents
		key := fmt.Sprintf("%s-%d-%d-%d", w.prefix, writer, at, generation[at])
		if !w.writeOne(key, w.levels[i/documents%len(w.levels)]) {
			generation[at]++
		}
	}
}

// writeOne writes the next value of a document, and reports whether the outcome is known.
func (w *durableWork) writeOne(key string, level gocb.DurabilityLevel) bool {
	w.mu.Lock()
	next := w.tried[key] + 1
	w.tried[key] = next
	w.mu.Unlock()
	_, err := w.collection.Upsert(key, next, &gocb.UpsertOptions{DurabilityLevel: level})
	if err != nil {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.acked[key] = next
	w.acks.Add(1)
	return true
}

// end stops the writers and returns how many writes were acknowledged.
func (w *durableWork) end() int64 {
	close(w.stop)
	w.all.Wait()
	return w.acks.Load()
}

// requireDurable reads everything back: each value must be the last acknowledged one, or one that
// was tried later.
func (pc *processCluster) requireDurable(w *durableWork) {
	pc.t.Helper()
	for key, tried := range w.tried {
		value := 0
		pc.eventually("reading "+key, func() error {
			r, err := w.collection.Get(key, nil)
			if errors.Is(err, gocb.ErrDocumentNotFound) {
				return nil
			}
			if err != nil {
				return err
			}
			var content json.Number
			if err := r.Content(&content); err != nil {
				return err
			}
			n, err := content.Int64()
			value = int(n)
			return err
		})
		assert.GreaterOrEqual(pc.t, value, w.acked[key], "%s: a durable write is lost", key)
		assert.LessOrEqual(pc.t, value, tried, key)
	}
}
