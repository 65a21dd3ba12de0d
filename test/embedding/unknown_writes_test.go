package embedding

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/store"
)

// interruptingDisk ends a context during a commit, which succeeds a second of virtual time later.
type interruptingDisk struct {
	key    string
	cancel atomic.Pointer[context.CancelFunc]
}

func (*interruptingDisk) Load() ([]store.Entry, uint64, error) { return nil, 0, nil }
func (*interruptingDisk) Close() error                         { return nil }

func (d *interruptingDisk) Commit(changes []store.Change) error {
	for _, change := range changes {
		if cancel := d.cancel.Load(); cancel != nil && change.Key == d.key {
			d.cancel.Store(nil)
			(*cancel)()
			<-time.After(time.Second)
		}
	}
	return nil
}

// interruptCommits replaces the store. The result makes contexts that end during the
// next write of key.
func (e *testEnv) interruptCommits(key string) func() context.Context {
	disk := &interruptingDisk{key: key}
	kept, err := store.New(disk)
	require.NoError(e.t, err)
	e.t.Cleanup(func() { assert.NoError(e.t, kept.Close()) })
	e.store = kept
	return func() context.Context {
		ctx, cancel := context.WithCancel(e.ctx)
		disk.cancel.Store(&cancel)
		return ctx
	}
}

func TestAddNodeCancelledDuringCommitHasNoEffect(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		interrupted := e.interruptCommits("cluster")
		c, node := e.cluster("n0", "n1"), e.startNew("n2")[0]
		require.ErrorIs(t, c.AddNode(interrupted(), node), context.Canceled)
		synctest.Wait()
		brief, cancel := context.WithTimeout(e.ctx, time.Millisecond)
		defer cancel()
		_, err := c.Members(brief)
		require.NoError(t, err, "a read doesn't wait until the write is settled")

		actortest.Elapse(2 * time.Second)
		status, err := c.Status(e.ctx)
		require.NoError(t, err)
		assert.Len(t, status.Members, 2)
		assert.Len(t, status.Nodes, 2)
		stored, _, err := e.store.Get(e.ctx, "cluster")
		require.NoError(t, err)
		assert.NotContains(t, string(stored), node.Addr)

		require.NoError(t, c.AddNode(e.ctx, node))
		assert.Len(t, c.Nodes(), 3)
	})
}

func TestTheNextManagerFindsNoMaintenanceWindowThatFailedToStart(t *testing.T) {
	for name, killed := range map[string]bool{"closed": false, "killed after EndMaintenance": true} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, false, func(t *testing.T, e *testEnv) {
				interrupted := e.interruptCommits("maintenance")
				c, ctx := e.cluster("n0", "n1"), interrupted()
				_, err := c.StartMaintenance(ctx, time.Hour, "")
				require.ErrorIs(t, err, context.Canceled)
				if killed {
					require.NoError(t, c.EndMaintenance(e.ctx))
					_ = c.Close(ctx) // it may or may not have had to wait
				}
				require.NoError(t, c.Close(e.ctx))
				actortest.Elapse(2 * time.Second)
				assert.Nil(t, e.open(e.config()).Maintenance())
			})
		})
	}
}
