package restarts

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// An older store may be wrong about which members are failed over. If the engines have restarted
// too, they have neither maps nor buckets, and only their files show where the vbuckets are.

func (f *fleet) backUpStore() *bytes.Buffer {
	var backup bytes.Buffer
	require.NoError(f.t, f.manager.Backup(f.t.Context(), &backup))
	return &backup
}

// restartAll stops the manager and all engines, and starts the engines that aren't gone.
func (f *fleet) restartAll(gone ...string) {
	require.NoError(f.t, f.manager.Close(f.t.Context()))
	for name := range f.hosts {
		f.stop(name)
		if !slices.Contains(gone, name) {
			f.start(name)
		}
	}
}

// restoreStore replaces the manager with one whose store is restored from backup.
func (f *fleet) restoreStore(backup *bytes.Buffer) {
	require.NoError(f.t, f.manager.Close(f.t.Context()))
	f.config.Store = store.NewMemory()
	require.NoError(f.t, store.Restore(f.t.Context(), backup, f.config.Store))
	f.manager = clustertest.Open(f.t, f.config)
}

// returnAfterBackup returns a backup of the store in which a node is failed over. That node has the
// active now.
func (f *fleet) returnAfterBackup() *bytes.Buffer {
	_, replica, spare := f.withDocuments(rebalance.Persistent)
	f.failOver(spare)
	backup := f.backUpStore()
	f.addBack(spare)
	f.rebalance(spare)
	f.rebalance(spare, replica)
	require.Equal(f.t, spare, f.active())
	return backup
}

func TestAnAdoptionAddsBackANodeThatHasReturnedSinceTheBackup(t *testing.T) {
	for name, restarts := range map[string]bool{"from the maps": false, "from the copies": true} {
		t.Run(name, func(t *testing.T) {
			inFleet(t, 3, kvnode.Version80, func(t *testing.T, f *fleet) {
				backup := f.returnAfterBackup()
				chain := f.chains()[0]
				if restarts {
					f.restartAll()
				}
				f.restoreStore(backup)
				require.NoError(t, f.manager.Adopt(t.Context(), "b"))
				assert.Equal(t, chain, f.chains()[0])
				status, err := f.manager.Status(t.Context())
				require.NoError(t, err)
				for _, m := range status.Members {
					assert.Equal(t, rebalance.Active, m.Membership, m.Name)
				}
				f.awaitInSync()
				f.send(mcbp.OpGet, 0, "a", "b", "c", "d")
			})
		})
	}
}

func TestARestoredStoreIsHeldIfANodeThatItHasAsFailedOverHasAnActive(t *testing.T) {
	long.Only(t)
	inFleet(t, 3, kvnode.Version80, func(t *testing.T, f *fleet) {
		backup := f.returnAfterBackup()
		f.restartAll()
		f.restoreStore(backup)
		f.await("the bucket is held", func() bool { return strings.Contains(f.status().Hold, "the store is older") })
		assert.Empty(t, f.status().Losses)
	})
}

// The copy on the failed-over node is the only one that is active, but the replica has followed its
// successor.
func TestAnAdoptionIgnoresTheActiveThatAFailoverHasReplaced(t *testing.T) {
	long.Only(t)
	inFleet(t, 3, kvnode.Version80, func(t *testing.T, f *fleet) {
		replaced, successor, spare := f.withDocuments(rebalance.Persistent)
		f.stop(replaced)
		f.failOver(replaced)
		f.rebalance()
		f.send(mcbp.OpSet, 0, "later")
		f.awaitPersisted(successor, spare)
		chain := f.chains()[0]
		backup := f.backUpStore()

		f.restartAll(chain.Active())
		f.restoreStore(backup)
		require.NoError(t, f.manager.Adopt(t.Context(), "b", rebalance.AdoptWithout(chain.Active())))
		assert.Equal(t, chain, f.chains()[0])
	})
}
