package restarts

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
)

func (c *cluster) write(prefix string, count int) {
	c.t.Helper()
	c.each(prefix, count, func(active *kv.Client, key string) error {
		_, err := active.SetDurably(c.t.Context(), 0, key, []byte("value"), 0, 0, 0)
		return err
	})
}

func (c *cluster) delete(prefix string, count int) {
	c.t.Helper()
	c.each(prefix, count, func(active *kv.Client, key string) error {
		_, err := active.Delete(c.t.Context(), 0, key, 0)
		return err
	})
}

func (c *cluster) requireDocuments(prefix string, count int) {
	c.t.Helper()
	c.each(prefix, count, func(active *kv.Client, key string) error {
		_, err := active.Get(c.t.Context(), 0, key)
		return err
	})
}

// crashBehind kills the active after five durable writes that aren't on its disk, and
// returns its name.
func (c *cluster) crashBehind() string {
	active := c.chain().Active()
	c.write("old", 20)
	c.settle()
	c.engines[active].SetDiskRate(kvnode.DiskStalled)
	c.write("new", 5)
	c.kill(active)
	return active
}

// stopWithOutdatedFiles stops the active, and gives it files from before five durable writes. It
// returns the node's name.
func (c *cluster) stopWithOutdatedFiles() string {
	active := c.chain().Active()
	c.write("old", 20)
	c.stop(active)
	older := c.copyFiles(active)
	c.start(active)
	c.settle()
	c.write("new", 5)
	c.settle()
	c.stop(active)
	c.dirs[active] = older
	return active
}

func (c *cluster) requireSaved(node string, changes int) {
	c.t.Helper()
	saved := c.status().Saved
	require.Len(c.t, saved, 1)
	require.Equal(c.t, []any{node, changes}, []any{saved[0].Node, saved[0].Changes})
}

func TestDeletesOnACrashedActiveLoseNoDurableWrite(t *testing.T) {
	for replicas := 1; replicas <= long.Choose(1, 3); replicas++ {
		t.Run(fmt.Sprint(replicas, " replicas"), func(t *testing.T) {
			inCluster(t, replicas, func(_ *testing.T, c *cluster) {
				crashed := c.crashBehind()
				c.startUnadmitted(crashed, func() { c.delete("old", 3) })
				c.requireHealthy()
				c.requireDocuments("new", 5)
				c.requireSaved(crashed, 3)
			})
		})
	}
}

func TestAVBucketIsHeldUntilTheChangesOfItsCrashedActiveCanBeSaved(t *testing.T) {
	long.Only(t)
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		require.NoError(t, os.Remove(c.config.DivergedFolder))
		require.NoError(t, os.WriteFile(c.config.DivergedFolder, nil, 0o600))
		crashed := c.crashBehind()
		c.startUnadmitted(crashed, func() { c.delete("old", 3) })
		require.Len(t, c.status().Buckets[0].Held, 1)
		require.Contains(t, fmt.Sprint(c.status().Buckets[0].Problems), filepath.Base(c.config.DivergedFolder))

		require.NoError(t, os.Remove(c.config.DivergedFolder))
		c.settle()
		c.requireHealthy()
		c.requireDocuments("new", 5)
		c.requireSaved(crashed, 3)
	})
}

// The files are from a clean stop, so the deletes take the active past its replica on
// the same branch.
func TestDeletesOnActiveWithOutdatedFilesLoseNoWrites(t *testing.T) {
	long.Only(t)
	inCluster(t, 1, func(_ *testing.T, c *cluster) {
		active := c.stopWithOutdatedFiles()
		c.startUnadmitted(active, func() { c.delete("old", 15) })
		c.requireHealthy()
		c.requireDocuments("new", 5)
		c.requireSaved(active, 15)
	})
}

func TestDeletesOnAnActiveThatHasLostNothingAreKept(t *testing.T) {
	long.Only(t)
	for name, stop := range map[string]func(*cluster, string){"stopped": (*cluster).stop, "killed": (*cluster).kill} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, 1, func(t *testing.T, c *cluster) {
				active := c.chain().Active()
				c.write("old", 20)
				c.settle()
				stop(c, active)
				c.startUnadmitted(active, func() { c.delete("old", 3) })
				c.requireHealthy()
				require.Equal(t, active, c.chain().Active())
				require.Empty(t, c.status().Saved)
				c.each("old", 3, func(active *kv.Client, key string) error {
					_, err := active.Get(t.Context(), 0, key)
					require.ErrorIs(t, err, mcbp.StatusKeyNotFound)
					return nil
				})
			})
		})
	}
}

// Each crash adds an entry to the failover log, which keeps 25.
func TestCrashesWithoutWritesCauseNoConflict(t *testing.T) {
	long.Only(t)
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		active := c.chain().Active()
		c.write("old", 5)
		c.settle()
		for range 27 {
			c.kill(active)
			c.start(active)
			actortest.Elapse(4 * time.Second)
		}
		c.settle()
		c.requireHealthy()
		require.Equal(t, active, c.chain().Active())
		c.requireDocuments("old", 5)
	})
}

func TestCrashesAreReportedAlthoughTheStoreIsLost(t *testing.T) {
	long.Only(t)
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		c.write("old", 5)
		c.settle()
		for _, engine := range c.engines {
			engine.SetDiskRate(kvnode.DiskStalled)
		}
		c.write("new", 5)
		require.NoError(t, c.manager.Close(t.Context()))
		for name := range c.engines {
			c.kill(name)
			c.start(name)
		}
		c.store = &failingStore{Store: store.NewMemory()}
		c.openManager()
		require.NoError(t, c.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "b", VBuckets: 1, Replicas: 1}))
		require.NoError(t, c.manager.Adopt(t.Context(), "b"))
		c.settle()
		require.NotEmpty(t, c.status().Buckets[0].Losses)
	})
}

func TestTheFirstWritesToABucketAreNotLostWithoutAWarning(t *testing.T) {
	long.Only(t)
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		_, err := c.manager.FlushBucket(t.Context(), "b", rebalance.DiscardDocuments())
		require.NoError(t, err)
		for _, engine := range c.engines {
			engine.SetDiskRate(kvnode.DiskStalled)
		}
		c.write("new", 5)
		for name := range c.engines {
			c.kill(name)
			c.start(name)
		}
		c.settle()
		require.NotEmpty(t, c.status().Buckets[0].Losses)
	})
}

func TestANodeThatWasDownDuringAFlushRaisesNoAlarm(t *testing.T) {
	long.Only(t)
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		active := c.crashBehind()
		c.settle()
		_, err := c.manager.FlushBucket(t.Context(), "b", rebalance.DiscardDocuments())
		require.NoError(t, err)
		c.settle()
		c.start(active)
		c.settle()
		c.requireHealthy()
	})
}

// The restarted engine has no bucket, so the manager loads the bucket to empty it, and unloads it
// again. Clients have written to other vbuckets by then, so a copy that went missing would be a
// loss.
func TestALateFlushLeavesEmptyCopiesRatherThanNone(t *testing.T) {
	withoutBucket(t, 3, time.Millisecond, func(t *testing.T, c *cluster) {
		require.NoError(t, c.manager.CreateBucket(t.Context(),
			rebalance.BucketConfig{Name: "b", VBuckets: 3, AnyVBuckets: true, Replicas: 1}))
		down := slices.DeleteFunc([]string{"n0", "n1", "n2"}, c.chain().Contains)[0] // vb 0 stays writable
		c.stop(down)
		c.settle()
		_, err := c.manager.FlushBucket(t.Context(), "b", rebalance.DiscardDocuments())
		require.NoError(t, err)
		c.settle()
		c.write("new", 1)
		c.settle()
		c.start(down)
		c.settle()
		c.requireHealthy()
	})
}

func TestTheStatusShowsARestartBeforeTheNextPoll(t *testing.T) {
	long.Only(t)
	inCluster(t, 0, func(t *testing.T, c *cluster) {
		c.settle()
		c.store.fails.Store(true)
		c.stop("n0")
		c.start("n0")
		for range 40 {
			actortest.Elapse(100 * time.Millisecond)
			status := c.status()
			require.True(t, status.Nodes[0].State != rebalance.NodeUp || status.Buckets[0].Map.Dead > 0, "%+v", status.Buckets[0].Map)
		}
		c.store.fails.Store(false)
	})
}
