//go:build long

package rebalance_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A node without a disk forgets that it is part of a cluster. Started alone again, with clients that write to it at once, it
// must not replace the replicas of what it had.
func TestANodeThatServesAloneAgainTakesNothingAway(t *testing.T) {
	t.Parallel()
	for _, watched := range []time.Duration{0, 10 * time.Second} { // the first manager may not have polled the copies since the writes
		t.Run(watched.String(), func(t *testing.T) { inVirtualTime(t, func(t *testing.T) { servesAloneAgain(t, watched) }) })
	}
}

func servesAloneAgain(t *testing.T, watched time.Duration) {
	kept := store.NewMemory()
	w := newWorld(t, 2, 2, stock, noFault, func(c *rebalance.Config) { c.Store = kept })
	written := w.write(200, "old ")
	chains := w.activeMap()
	require.Eventually(t, func() bool { return len(w.unequalReplicas(chains)) == 0 }, 30*time.Second, 10*time.Millisecond)
	actortest.Elapse(watched)
	require.NoError(t, w.cluster.Close(w.ctx))
	actortest.Elapse(10 * time.Second) // longer than the lag that a failover accepts
	addr := w.nodes["n1"].Addr()
	require.NoError(t, w.nodes["n1"].Close())
	again, err := kvnode.Start(kvnode.Options{Name: "n1", Listener: networkOf(t).Listen(addr), User: admin.User, Password: admin.Password})
	require.NoError(t, err)
	t.Cleanup(func() { _ = again.Close() })
	w.nodes["n1"] = again
	delete(w.clients, "n1")
	w.serveAlone("n1", stock, "new")
	cluster, err := rebalance.Open(w.ctx, rebalance.Config{
		Store: kept, Credentials: admin, JanitorInterval: time.Hour, Dial: dialer(t, "manager"), Management: rebalance.Management{Disabled: true},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close(context.Background())) })
	w.cluster = cluster
	for range 2 {
		var separate *rebalance.SeparateBucketsError
		require.ErrorAs(t, w.janitor().Problem(), &separate)
		assert.Equal(t, &rebalance.SeparateBucketsError{Bucket: stock.Name, Nodes: []string{"n1"}, Exists: true}, separate)
	}
	request := rebalance.FailoverRequest{Nodes: []string{"n1"}}
	_, err = cluster.Failover(w.ctx, request)
	require.ErrorAs(t, err, new(*rebalance.UnsafeFailover), "n1 may have taken writes while no manager replicated them")
	request.AllowUnsafe = true
	report, err := cluster.Failover(w.ctx, request)
	require.NoError(t, err)
	require.NoError(t, report.Err)
	w.requireAll(written)
}
