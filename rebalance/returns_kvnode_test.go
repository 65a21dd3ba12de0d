//go:build long

package rebalance_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
)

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
