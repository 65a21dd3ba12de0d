package restarts

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// startOver restarts all engines, and opens a manager that has an empty store. whileUnmanaged runs
// before the restart.
func (f *fleet) startOver(whileUnmanaged func()) {
	require.NoError(f.t, f.manager.Close(f.t.Context()))
	whileUnmanaged()
	for name := range f.hosts {
		f.stop(name)
		f.start(name)
	}
	f.config.Store = store.NewMemory()
	f.manager = clustertest.Open(f.t, f.config)
}

func TestABucketCreatedOnExistingFilesKeepsTheirCollections(t *testing.T) {
	inFleet(t, 2, kvnode.Version72, func(t *testing.T, f *fleet) {
		f.withDocuments(rebalance.Persistent)
		f.setCollection(1, 0)
		f.send(mcbp.OpSet, paid, "x")
		f.startOver(func() {})
		require.NoError(t, f.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 1, Replicas: 1}))
		f.awaitInSync()
		f.send(mcbp.OpGet, paid, "x")
	})
}

func TestExistingFilesKeepANumberOfVBucketsThatANewBucketCannotHave(t *testing.T) {
	inFleet(t, 2, kvnode.Version80, func(t *testing.T, f *fleet) {
		require.NoError(t, f.manager.CreateBucket(t.Context(), rebalance.BucketConfig{
			Name: "b", VBuckets: 3, AnyVBuckets: true, NoReplicas: true,
		}))
		f.send(mcbp.OpSet, 0, "x")
		f.startOver(func() {})
		require.NoError(t, f.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 3, NoReplicas: true}))
		f.send(mcbp.OpGet, 0, "x")
	})
}

func TestExistingFilesKeepTheirNumberOfReplicas(t *testing.T) {
	for replicas := range 2 { // the default for three nodes is 2
		inFleet(t, 3, kvnode.Version80, func(t *testing.T, f *fleet) {
			first := rebalance.BucketConfig{Name: "b", VBuckets: 4, Replicas: replicas, NoReplicas: replicas == 0}
			require.NoError(t, f.manager.CreateBucket(t.Context(), first))
			f.send(mcbp.OpSet, 0, "x")
			f.startOver(func() {})
			require.NoError(t, f.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 4}))
			assert.Len(t, f.chains()[0], replicas+1)
			f.send(mcbp.OpGet, 0, "x")
		})
	}
}

func TestFilesOfFewerVBucketsAreRefused(t *testing.T) {
	inFleet(t, 2, kvnode.Version80, func(t *testing.T, f *fleet) {
		bucket := rebalance.BucketConfig{Name: "b", VBuckets: 4, Replicas: 1}
		require.NoError(t, f.manager.CreateBucket(t.Context(), bucket))
		f.send(mcbp.OpSet, 0, "x")
		f.startOver(func() {})
		var size *rebalance.BucketSizeError
		require.ErrorAs(t, f.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 16, Replicas: 1}), &size)
		assert.Equal(t, 4, size.Has)
		require.NoError(t, f.manager.CreateBucket(t.Context(), bucket))
		f.send(mcbp.OpGet, 0, "x")
	})
}

func TestFilesThatLackActivesAreRefusedUntilTheirNodeIsAdded(t *testing.T) {
	for replicas := range 2 {
		t.Run(fmt.Sprint(replicas, " replicas"), func(t *testing.T) {
			inFleet(t, 2, kvnode.Version80, func(t *testing.T, f *fleet) {
				bucket := rebalance.BucketConfig{Name: "b", VBuckets: 16, Replicas: replicas, NoReplicas: replicas == 0}
				require.NoError(t, f.manager.CreateBucket(t.Context(), bucket))
				chains, absent := f.chains(), f.config.Nodes[1]
				vb := uint16(slices.IndexFunc(chains, func(c vbmap.Chain) bool { return c.Active() == absent.Name }))
				_, err := f.connect(absent.Name).Set(t.Context(), vb, "order", []byte("paid"), 0, 0, 0)
				require.NoError(t, err)
				f.config.Nodes = f.config.Nodes[:1]
				f.startOver(func() {})
				for range 2 { // the first attempt leaves the files loaded
					require.ErrorIs(t, f.manager.CreateBucket(t.Context(), bucket), rebalance.ErrLossNotAllowed)
				}
				require.NoError(t, f.manager.AddNode(t.Context(), absent))
				require.NoError(t, f.manager.CreateBucket(t.Context(), bucket))
				_, err = f.connect(f.chains()[vb].Active()).Get(t.Context(), vb, "order")
				require.NoError(t, err)
			})
		})
	}
}

func TestTheAcceptedLossOfExistingVBucketsIsReported(t *testing.T) {
	inFleet(t, 2, kvnode.Version80, func(t *testing.T, f *fleet) {
		bucket := rebalance.BucketConfig{Name: "b", VBuckets: 16, NoReplicas: true}
		require.NoError(t, f.manager.CreateBucket(t.Context(), bucket))
		f.config.Nodes = f.config.Nodes[:1]
		f.startOver(func() {})
		bucket.AllowLoss = true
		require.ErrorContains(t, f.manager.CreateBucket(t.Context(), bucket), "has been created")
		run, err := f.manager.Rebalance(t.Context(), rebalance.Request{AllowLoss: true})
		require.NoError(t, err)
		report, err := run.Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		status, err := f.manager.Status(t.Context())
		require.NoError(t, err)
		byEmptied := map[bool]int{}
		for _, loss := range status.Buckets[0].Losses {
			byEmptied[loss.Emptied] += len(loss.VBuckets)
		}
		assert.Equal(t, map[bool]int{true: 8, false: 8}, byEmptied, "nothing proves to a new store that the other files are complete")
	})
}

func TestAdoptionKeepsReplicasWhoseChainsHaveForeignNames(t *testing.T) {
	for name, nodes := range map[string]int{"active outside the new chain": 3, "active in the new chain": 2} {
		t.Run(name, func(t *testing.T) {
			inFleet(t, nodes, kvnode.Version80, func(t *testing.T, f *fleet) {
				active, replica, spare := f.withDocuments(rebalance.Persistent)
				// A new bucket gets the same map again, so give the active's files to another node.
				other := cmp.Or(spare, replica)
				wanted := vbmap.Chain{other, replica}
				if other == replica {
					wanted[1] = active
				}
				f.startOver(func() {
					foreign := [][]string{{"ns_1@db1", "ns_1@db2"}}
					require.NoError(t, f.connect(active).SetVBucket(t.Context(), 0, mcbp.VBucketActive, foreign))
					f.stop(active)
					f.stop(other)
					from, to := f.hosts[active].dataDir(), f.hosts[other].dataDir()
					require.NoError(t, errors.Join(os.Rename(to, to+".old"), os.Rename(from, to), os.Rename(to+".old", from)))
				})
				err := f.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 1, Replicas: 1})
				require.ErrorContains(t, err, "adopt")
				require.NoError(t, f.manager.Adopt(t.Context(), "b"))
				f.awaitInSync()
				assert.Equal(t, wanted, f.chains()[0])
				assert.Zero(t, f.itemsSent())
				f.requireEqualCopies()
			})
		})
	}
}

func TestNodesOfCouchbaseServerAreRefusedBeforeAnyChange(t *testing.T) {
	for name, identity := range map[string]string{"8.0": `,"clusterUUID":"c0ffee","clusterName":"shop"`, "without a UUID": ""} {
		t.Run(name, func(t *testing.T) {
			inFleet(t, 2, kvnode.Version80, func(t *testing.T, f *fleet) {
				f.withDocuments(rebalance.Persistent)
				require.NoError(t, f.manager.Close(t.Context()))
				list := `{"rev":900,"revEpoch":1,"nodesExt":[{"services":{"kv":11210}}],"clusterCapabilitiesVer":[1,0]` + identity + "}"
				for node := range f.hosts {
					require.NoError(t, f.connectTo(node, "").SetClusterConfig(t.Context(), "", 1, 900, []byte(list)))
				}
				f.config.Store = store.NewMemory()
				f.manager = clustertest.Open(t, f.config)
				for _, err := range []error{
					f.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 1, NoReplicas: true}),
					f.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "new", VBuckets: 1, NoReplicas: true}),
					f.manager.Adopt(t.Context(), "b"),
				} {
					require.ErrorContains(t, err, "is managed by Couchbase Server")
					assert.NotContains(t, err.Error(), "adopt")
				}
				_, err := f.manager.Janitor(t.Context())
				require.NoError(t, err)
				for node := range f.hosts {
					published, err := f.connectTo(node, "").ClusterConfig(t.Context())
					require.NoError(t, err)
					assert.JSONEq(t, list, string(published))
				}
			})
		})
	}
}
