package rebalance_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
)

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

// served waits until every key can be read at its active. The janitor comes by itself once an hour.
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

var restartedBucket = rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}

func TestEnginesThatAreRestartedServeAgainByThemselves(t *testing.T) {
	t.Parallel()
	for name, nodes := range map[string][]string{"one": {"n1"}, "all": {"n0", "n1", "n2"}} {
		t.Run(name, func(t *testing.T) {
			w := newWorldOf(t, 3, 3, restartedBucket, noFault, likeEngines(t))
			written := w.write(200, "value of ")
			w.restart(nodes...)
			w.served(written)
			w.requireAll(written)
		})
	}
}

func TestTheRebalanceAfterARestartedEngineWorks(t *testing.T) {
	w := newWorldOf(t, 4, 3, restartedBucket, noFault, likeEngines(t))
	written := w.write(200, "value of ")
	require.NoError(t, w.cluster.AddNode(w.ctx, w.node("n3")))
	run, err := w.cluster.Rebalance(w.ctx, rebalance.Request{})
	require.NoError(t, err)
	w.restart("n1")
	_, err = run.Wait(w.ctx) // it may have been quicker than the restart
	require.NoError(t, err)
	require.NoError(t, w.rebalance(rebalance.Request{}).Err)
	w.served(written)
	w.requireAll(written)
}

// Engines 7.2 refuse a setting that they don't know, and engines 8.0 need it.
func TestOldAndNewEnginesGetTheirBucket(t *testing.T) {
	w := newWorldOf(t, 2, 2, restartedBucket, noFault, func(o *kvnode.Options) {
		if o.Name == "n1" {
			o.Version = kvnode.Version72
		}
	})
	w.requireAll(w.write(20, "value of "))
}

func TestARebalanceBringsANodeWhatItHasMissed(t *testing.T) {
	w := newDiskWorld(t, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1})
	w.write(40, "first ")
	w.janitor()
	w.killed("n1")
	require.NoError(t, w.failOver("n1").Err)
	written := w.write(400, strings.Repeat("long ", 20000))
	w.restarted("n1")
	require.NoError(t, w.cluster.AwaitNode(w.ctx, "n1"))
	require.NoError(t, w.cluster.AddBack(w.ctx, "n1"))
	require.NoError(t, w.rebalance(rebalance.Request{Keep: []string{"n1"}}).Err)
	w.janitor()
	status, err := w.cluster.Status(w.ctx)
	require.NoError(t, err)
	assert.Empty(t, status.Buckets[0].Losses)
	w.requireAll(written)
}
