package backup_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/test/long"
)

// Real engines may purge at any age: see TestADurableDeleteDuringABackfillIsPurgedEarly.

func (w *world) createEphemeral() backup.Access {
	require.NoError(w, w.cluster.CreateBucket(w.Context(), rebalance.BucketConfig{
		Name: "e", VBuckets: 1, Kind: rebalance.Ephemeral, NoReplicas: true,
	}))
	actortest.Elapse(time.Minute)
	return w.access("e")
}

func (w *world) moveAwayAndBack() {
	w.rebalance("n1")
	w.rebalance("n0")
	actortest.Elapse(time.Minute)
}

func TestAnIncrementDoesNotTrustANewCopyOfAnEphemeralBucket(t *testing.T) {
	long.Only(t)
	inWorld(t, func(w *world) {
		from := w.createEphemeral()
		w.set("e", 0, "k", 0)
		changes := func() int {
			made, err := backup.Create(w.Context(), from, w.folder, backup.Schedule{Keep: 1}, nil)
			require.NoError(w, err)
			assert.Empty(w, made.Deleted, "no backup is deleted early")
			actortest.Elapse(time.Minute)
			return made.Changes
		}
		assert.Equal(w, []int{1, 0}, []int{changes(), changes()})
		w.moveAwayAndBack()
		assert.Equal(w, []int{1, 0}, []int{changes(), changes()})
	})
}

func TestCatchUpComparesAllOfAnEphemeralTargetThatHasMoved(t *testing.T) {
	long.Only(t)
	inWorld(t, func(w *world) {
		w.createEphemeral()
		w.put(0, 10, 16)
		w.create(backup.Schedule{})
		w.restore(backup.Source{}, "e", backup.Policy{})
		w.restore(backup.Source{}, "e", catchUp)
		w.moveAwayAndBack()
		w.restore(backup.Source{}, "e", catchUp)
		w.discard("e", 0, "k1")
		w.moveAwayAndBack()
		_, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, w.access("e"), catchUp, nil)
		assert.ErrorContains(w, err, "equals none of the backups", "the tombstone must not be needed")
	})
}
