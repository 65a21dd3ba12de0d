package rebalance_test

import (
	"cmp"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

var restartedBucket = rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}

// likeEngines are nodes that have no bucket after a restart before it is created again, and that let nobody in by themselves.
func likeEngines(t *testing.T) func(*kvnode.Options) {
	return func(o *kvnode.Options) { o.Dir, o.DiskNoSync, o.BucketsOnDemand = t.TempDir(), true, true }
}

// restart takes nodes down and up again, all at once.
func (w *world) restart(nodes ...string) {
	w.t.Helper()
	for _, name := range nodes {
		require.NoError(w.t, w.nodes[name].Stop())
	}
	w.connecting <- struct{}{}
	for _, name := range nodes {
		delete(w.clients, name)
	}
	<-w.connecting
	for _, name := range nodes {
		require.NoError(w.t, w.nodes[name].Restart())
	}
}

// served waits until every key can be read at its active, and the active takes writes, because a bucket serves reads even before its admission.
// The janitor comes by itself once an hour.
func (w *world) served(written map[string]string) {
	w.t.Helper()
	read := func() error {
		m := w.activeMap()
		for key, value := range written {
			client := w.client(m[w.vb(key)].Active())
			if client == nil {
				return errors.New("no bucket")
			}
			item, err := client.Get(w.ctx, w.vb(key), key)
			if err != nil {
				return err
			}
			require.Equal(w.t, value, string(item.Value))
			if _, err := client.Replace(w.ctx, w.vb(key), "no such key", nil, 0, 0, 0); !errors.Is(err, mcbp.StatusKeyNotFound) {
				return cmp.Or(err, errors.New("a missing key was replaced"))
			}
		}
		return nil
	}
	var last atomic.Pointer[string]
	ok := assert.Eventually(w.t, func() bool {
		err := read()
		if err != nil {
			why := err.Error()
			last.Store(&why)
		}
		return err == nil
	}, 30*time.Second, 10*time.Millisecond)
	if !ok {
		require.Fail(w.t, "not served", "%s", *last.Load())
	}
}
