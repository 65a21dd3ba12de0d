//go:build long

package rebalance_test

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

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
)

// rivals are a manager and another one on a copy of its store, which was made while it ran: of the file, or as a backup.
func rivals(t *testing.T, file bool) (first, second *rebalance.Cluster) {
	t.Helper()
	config := rebalance.Config{Nodes: []rebalance.Node{engine(t)("n0"), engine(t)("n1")}, JanitorInterval: time.Second}
	open := func(path string) *rebalance.Cluster {
		kept, err := store.OpenFile(path)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, kept.Close()) })
		config.Store = kept
		return managed(t, config)
	}
	path := filepath.Join(t.TempDir(), "s.db")
	first = open(path)
	require.NoError(t, first.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: 1}))
	_, err := first.Janitor(t.Context()) // afterwards it leaves the store as it is
	require.NoError(t, err)
	if file {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path+".copy", text, 0o600))
		return first, open(path + ".copy")
	}
	var text bytes.Buffer
	require.NoError(t, first.Backup(t.Context(), &text))
	config.Store = (&aged{t: t, copy: text.Bytes()}).store(false)
	return first, managed(t, config)
}

// says waits until one of the managers says something of the bucket, and returns it.
func says(t *testing.T, what string, managers ...*rebalance.Cluster) (by *rebalance.Cluster) {
	t.Helper()
	require.Eventually(t, func() bool {
		i := slices.IndexFunc(managers, func(m *rebalance.Cluster) bool { return saysNow(t, what, m) })
		if i >= 0 {
			by = managers[i]
		}
		return i >= 0
	}, 20*time.Second, time.Millisecond)
	return by
}

func saysNow(t *testing.T, what string, manager *rebalance.Cluster) bool {
	t.Helper()
	status, err := manager.Status(t.Context())
	require.NoError(t, err)
	return slices.ContainsFunc(status.Buckets, func(bucket rebalance.BucketStatus) bool {
		return strings.Contains(strings.Join(append(bucket.Problems, bucket.Hold), "\n"), what)
	})
}

// Nobody can tell which of them is the right one until the map of one is newer. Each janitor run on demand makes it so.
func TestOfTwoManagersOnCopiesOfOneStoreOneGivesWay(t *testing.T) {
	for name, file := range map[string]bool{"a copy of the file": true, "a restored backup": false} {
		t.Run(name, func(t *testing.T) {
			first, second := rivals(t, file)
			older, newer := says(t, "another manager ", first, second), first
			if older == first {
				newer = second
			}
			require.Eventually(t, func() bool {
				_, err := newer.Janitor(t.Context())
				require.NoError(t, err)
				return saysNow(t, "another manager has taken over", older)
			}, 20*time.Second, time.Millisecond)
			require.Eventually(t, func() bool {
				tree, err := older.Tree(t.Context())
				return err == nil && !slices.Contains(ids(tree), "orders on n0")
			}, 10*time.Second, time.Millisecond)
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
