//go:build long

package bench

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// To create ten times as many buckets costs about ten times as much. It measures allocations,
// because timings are unreliable on a busy machine, and work that is repeated for each existing
// bucket shows in both.
func TestCreationCostIsLinearInBuckets(t *testing.T) {
	few, many := createBuckets(t, 3), createBuckets(t, 30)
	assert.Less(t, many, 15*few)
}

// createBuckets returns the bytes that were allocated for that.
func createBuckets(t *testing.T, n int) uint64 {
	t.Helper()
	credentials := kv.Credentials{User: "manager", Password: "secret"}
	nodes := make([]rebalance.Node, 3)
	for i := range nodes {
		name := fmt.Sprint("n", i)
		node, err := kvnode.Start(kvnode.Options{Name: name, User: credentials.User, Password: credentials.Password})
		require.NoError(t, err)
		defer node.Close()
		nodes[i] = rebalance.Node{Name: name, Addr: node.Addr()}
	}
	cluster, err := rebalance.Open(t.Context(), rebalance.Config{Nodes: nodes, Credentials: credentials})
	require.NoError(t, err)
	defer func() { _ = cluster.Close(context.WithoutCancel(t.Context())) }()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for i := range n {
		require.NoError(t, cluster.CreateBucket(t.Context(), rebalance.BucketConfig{Name: fmt.Sprint("b", i), VBuckets: 8, Replicas: 1}))
	}
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// Ten times as many vbuckets cost about ten times as much to write. Each move commits a chain, and
// each commit writes the whole map: without a limit that would be a hundred times as much. It
// measures the bytes written to the store, in virtual time.
func TestTenTimesAsManyVBuckets(t *testing.T) {
	few, many := commitAll(t, 400), commitAll(t, 4000)
	assert.Less(t, many, 15*few)
}

// commitAll moves all vbuckets, 64 at a time for 20 ms each, and returns the bytes that were
// written for that.
func commitAll(t *testing.T, vbuckets int) (written int64) {
	synctest.Test(t, func(t *testing.T) {
		counted := &countedStore{Store: store.NewMemory()}
		defer counted.Close()
		buckets, err := store.NewBuckets(t.Context(), counted)
		require.NoError(t, err)
		old, updated := vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n1", "n2"}
		_, err = buckets.Create(t.Context(), store.BucketDoc{
			Name: "b", VBuckets: vbuckets, Replicas: 1, Servers: []string{"n0", "n1", "n2"}, Map: slices.Repeat(vbmap.Map{old}, vbuckets),
		})
		require.NoError(t, err)
		var movers errgroup.Group
		const atOnce = 64
		for first := range atOnce {
			movers.Go(func() error {
				<-time.After(time.Duration(first) * 20 * time.Millisecond / atOnce)
				for vb := first; vb < vbuckets; vb += atOnce {
					<-time.After(20 * time.Millisecond)
					if err := buckets.UpdateChain(t.Context(), "b", vb, old, updated); err != nil {
						return err
					}
				}
				return nil
			})
		}
		require.NoError(t, movers.Wait())
		doc, err := buckets.Get(t.Context(), "b")
		require.NoError(t, err)
		require.Equal(t, slices.Repeat(vbmap.Map{updated}, vbuckets), doc.Map)
		written = counted.written.Load()
	})
	return written
}

// countedStore counts the bytes of all values.
type countedStore struct {
	store.Store
	written atomic.Int64
}

func (s *countedStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	s.written.Add(int64(len(value)))
	return s.Store.CompareAndSet(ctx, key, value, expected)
}
