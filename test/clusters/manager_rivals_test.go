//go:build long

package clusters

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// rivals returns two managers. The second runs on a copy of the first one's store: a copy of the
// file, or a restored backup.
func rivals(t *testing.T, file bool, replicas int) (first, second *rebalance.Cluster) {
	t.Helper()
	open := func(path string) store.Store {
		kept, err := store.OpenFile(path)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, kept.Close()) })
		return kept
	}
	path := filepath.Join(t.TempDir(), "s.db")
	var config rebalance.Config
	first = clustertest.New(t, 2, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: replicas}, func(c *rebalance.Config) {
		c.Store, c.JanitorInterval = open(path), time.Second
		config = *c
	}).Cluster
	_, err := first.Janitor(t.Context()) // afterwards it leaves the store as it is
	require.NoError(t, err)
	if file {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path+".copy", text, 0o600))
		config.Store = open(path + ".copy")
	} else {
		var text bytes.Buffer
		require.NoError(t, first.Backup(t.Context(), &text))
		config.Store = (&outdatedStore{t: t, copy: text.Bytes()}).store(false)
	}
	config.Dial = clustertest.Dialer(t, "rival")
	return first, clustertest.Open(t, config)
}

// hasGivenWay reports whether a manager has stopped its workers, and says that another one has
// taken over.
func hasGivenWay(t *testing.T, manager *rebalance.Cluster) bool {
	t.Helper()
	status, err := manager.Status(t.Context())
	require.NoError(t, err)
	tree, err := manager.Tree(t.Context())
	return err == nil && !slices.Contains(ids(tree), "orders on n0") &&
		strings.Contains(status.Buckets[0].Hold, "another manager has taken over")
}

// Either manager may win the connections, and either may be the first with a newer map.
func TestOneOfTwoManagersOnCopiesOfAStoreGivesWay(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		first, second := rivals(t, true, 1)
		require.Eventually(t, func() bool { return hasGivenWay(t, first) != hasGivenWay(t, second) }, 20*time.Second, time.Second)
	})
}

// A restore starts a new generation of maps. Without replicas, the first manager has no connection
// to lose, so only the map reveals its rival.
func TestAManagerGivesWayToOneOnARestoredBackup(t *testing.T) {
	t.Parallel()
	for name, replicas := range map[string]int{"with a replica": 1, "without replicas": 0} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				first, second := rivals(t, false, replicas)
				require.Eventually(t, func() bool {
					_, err := second.Janitor(t.Context()) // publishes the map again, in case the first manager has overwritten it
					require.NoError(t, err)
					return hasGivenWay(t, first)
				}, 20*time.Second, time.Second)
				assert.False(t, hasGivenWay(t, second))
			})
		})
	}
}

func ids(node supervisor.Node) []string {
	all := []string{node.ID}
	for _, child := range node.Children {
		all = append(all, ids(child)...)
	}
	return all
}

// The first manager's own write would raise its revision above the rival's, so it must look first.
func TestAManagerThatWasReplacedRepairsNothing(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		var config rebalance.Config
		w := clustertest.New(t, 3, 3, clustertest.Orders, func(c *rebalance.Config) { c.Store = store.NewMemory(); config = *c })
		w.Write(100, "doc")
		first := w.Cluster
		var backup bytes.Buffer
		require.NoError(t, first.Backup(w.Ctx, &backup))
		config.Store, config.Dial = (&outdatedStore{t: t, copy: backup.Bytes()}).store(false), clustertest.Dialer(t, "rival")
		for _, node := range config.Nodes {
			clustertest.Network(t).Forbid(rebalancetest.Manager, node.Addr, true)
			clustertest.Network(t).Reset(rebalancetest.Manager, node.Addr)
		}
		w.Cluster = clustertest.Open(t, config)
		w.Janitor()
		_, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: []string{"n0"}, AllowUnsafe: true})
		require.NoError(t, err)
		require.NoError(t, w.Cluster.Close(w.Ctx))

		for _, node := range config.Nodes {
			clustertest.Network(t).Forbid(rebalancetest.Manager, node.Addr, false)
		}
		actortest.Elapse(30 * time.Second)
		report, err := first.Janitor(w.Ctx)
		require.NoError(t, err)
		require.ErrorContains(t, report.Problem(), "another manager has taken over")
		assert.Zero(t, w.ActivesOn("n0"), "the rival's failover was undone")
	})
}
