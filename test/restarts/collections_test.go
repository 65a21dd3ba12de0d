package restarts

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

// A restarted engine creates the collections that its actives lack, before the manager has compared
// those copies with their replicas. Engine 8.0 gets the manifest with the bucket, or a little
// later. Older engines have it on disk.

// withEachEngine runs test in a cluster of each version of the embedded node.
func withEachEngine(t *testing.T, replicas int, test func(t *testing.T, c *cluster)) {
	for _, version := range []kvnode.Version{kvnode.Version80, kvnode.Version72} {
		t.Run(version.String(), func(t *testing.T) {
			inCluster(t, replicas, func(t *testing.T, c *cluster) {
				c.version = version
				for name := range c.engines {
					c.stop(name)
					c.start(name)
				}
				c.settle()
				test(t, c)
			})
		})
	}
}

func (c *cluster) createCollections(count int) {
	c.t.Helper()
	for i := range count {
		_, err := c.manager.CreateCollection(c.t.Context(), "b", rebalance.Collection{Name: fmt.Sprint("_default.c", i)})
		require.NoError(c.t, err)
	}
}

// cutPower kills all engines, and the manager too if withManager is set. It calls meanwhile before
// they start again.
func (c *cluster) cutPower(withManager bool, meanwhile func()) {
	if withManager {
		require.NoError(c.t, c.manager.Close(c.t.Context()))
	}
	for name := range c.engines {
		c.kill(name)
	}
	meanwhile()
	for name := range c.engines {
		c.start(name)
	}
	if withManager {
		c.openManager()
	}
	c.settle()
}

// requireServed is like requireHealthy, but allows the warning that follows a crash of all copies.
func (c *cluster) requireServed() {
	c.t.Helper()
	status := c.status().Buckets[0]
	require.Empty(c.t, status.Held)
	require.Zero(c.t, status.Map.Short+status.Map.OutOfSync, "%+v", status.Map)
	c.write("probe", 1)
}

func TestAPowerFailureAfterCollectionsWereCreatedCausesNoConflict(t *testing.T) {
	for _, withManager := range long.Choose([]bool{false}, []bool{false, true}) {
		t.Run(fmt.Sprint("with the manager ", withManager), func(t *testing.T) {
			withEachEngine(t, long.Choose(1, 2), func(t *testing.T, c *cluster) {
				active := c.chain().Active()
				c.write("old", 20)
				c.settle()
				for _, engine := range c.engines {
					engine.SetDiskRate(kvnode.DiskStalled)
				}
				c.createCollections(3)
				c.cutPower(withManager, func() {})
				c.requireServed()
				c.requireDocuments("old", 20)
				assert.Equal(t, active, c.chain().Active())
				assert.Empty(t, c.status().Saved, "the replicas had nothing that the active lacks")
			})
		})
	}
}

func TestCollectionsThatAreCreatedAgainDoNotHideTheWritesOfAReplica(t *testing.T) {
	long.Only(t)
	for _, withManager := range []bool{false, true} {
		t.Run(fmt.Sprint("with the manager ", withManager), func(t *testing.T) {
			withEachEngine(t, 1, func(_ *testing.T, c *cluster) {
				c.write("old", 20)
				c.settle()
				c.engines[c.chain().Active()].SetDiskRate(kvnode.DiskStalled)
				c.write("new", 1)
				c.createCollections(8)
				c.settle()
				c.cutPower(withManager, func() {})
				c.requireServed()
				c.requireDocuments("old", 20)
				c.requireDocuments("new", 1)
			})
		})
	}
}

// The active gets files from a history that the cluster has since abandoned, so each copy has
// durable writes that the other lacks.
func TestCollectionsThatAreCreatedAgainDoNotHideAConflict(t *testing.T) {
	long.Only(t)
	withEachEngine(t, 1, func(t *testing.T, c *cluster) {
		active, replica := c.chain()[0], c.chain()[1]
		var older, abandoned map[string]string
		copyAll := func() map[string]string {
			return map[string]string{active: c.copyFiles(active), replica: c.copyFiles(replica)}
		}
		c.write("old", 20)
		c.settle()
		c.cutPower(true, func() { older = copyAll() })
		c.write("abandoned", 5)
		c.settle()
		c.cutPower(true, func() { abandoned, c.dirs = copyAll(), older })
		c.write("new", 5)
		c.createCollections(3)
		c.settle()
		c.cutPower(false, func() { c.dirs[active] = abandoned[active] })
		held := c.status().Buckets[0].Held
		require.Len(t, held, 1)
		assert.Contains(t, fmt.Sprint(held), "conflict")
		assert.Empty(t, c.status().Saved)
	})
}

// The stop adds no branch, and the manifest only arrives after the warm-up.
func TestANodeThatHasMissedCreationsKeepsItsActivesAfterACleanStop(t *testing.T) {
	long.Only(t)
	withEachEngine(t, 1, func(t *testing.T, c *cluster) {
		active := c.chain().Active()
		c.write("old", 20)
		c.settle()
		c.stop(active)
		c.createCollections(3)
		c.start(active)
		c.settle()
		c.requireHealthy()
		c.requireDocuments("old", 20)
		assert.Equal(t, active, c.chain().Active())
		assert.Empty(t, c.status().Saved)
	})
}

// The events take the active past its replica, on the same branch.
func TestMissedCreationsDoNotHideOutdatedFiles(t *testing.T) {
	long.Only(t)
	withEachEngine(t, 1, func(_ *testing.T, c *cluster) {
		active := c.chain().Active()
		c.write("old", 20)
		c.stop(active)
		older := c.copyFiles(active)
		c.start(active)
		c.settle()
		c.write("new", 1)
		c.settle()
		c.stop(active)
		c.createCollections(8)
		c.dirs[active] = older
		c.start(active)
		c.settle()
		c.requireHealthy()
		c.requireDocuments("new", 1)
	})
}
