package collections

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// leftInConflict returns a world in which an older release has stored one name for an ID, while all
// documents are under another.
func leftInConflict(t *testing.T) *world {
	t.Helper()
	return worldOf(created(t, "s", "s.stored"), created(t, "s", "s.restored"))
}

func TestAVersionThatNoCopyHasDoesNotPreventAFailover(t *testing.T) {
	w := leftInConflict(t)
	w.restart(&w.engines[1])
	require.Equal(t, w.record().Manifest, w.engines[1].manifest)
	require.ErrorContains(t, Settle(t.Context(), w), "s.stored in the manager's store")
	_, isLost := w.record().LostWithout([]string{"n1"}, []string{"n0"})
	assert.False(t, isLost)
}

func TestAnEngineDoesNotRestartWithTheStoresSideOfAConflict(t *testing.T) {
	w := leftInConflict(t)
	require.ErrorIs(t, Settle(t.Context(), w), ErrIncomplete)
	w.restart(&w.engines[1])
	require.ErrorIs(t, Settle(t.Context(), w), ErrIncomplete)
	assert.Equal(t, w.engines[0].manifest, w.engines[1].manifest)
}

// Copies that refuse a manifest fall behind the store, but they have missed no drop.
func TestCopiesThatAConflictHasLeftBehindKeepTheirCollections(t *testing.T) {
	stored, restored := created(t, "s", "s.stored"), created(t, "s", "s.restored", "s.other")
	stored.UID = 0x44
	w := worldOf(stored, restored)
	w.restart(&w.engines[1])
	require.ErrorContains(t, Settle(t.Context(), w), "s.restored on n0, n1")
	require.NoError(t, w.drop("s.stored@9"))
	assert.Contains(t, w.record().Refusals["n1"], "restart")
	w.restart(&w.engines[1])
	require.NoError(t, Settle(t.Context(), w))
	for _, e := range w.engines {
		assert.True(t, e.copy.HasContentsOf(restored), e.name)
	}
}

// The engine got an earlier manifest of the store when it restarted, and its copies refused that.
func TestAnEngineWithRefusingCopiesHasDroppedNothingByBeingBehind(t *testing.T) {
	earlier, stored := created(t, "s", "s.stored", "s.b"), created(t, "s", "s.stored", "s.b", "s.latest")
	w := worldOf(stored, stored)
	w.engines[1].manifest, w.engines[1].copy = earlier, created(t, "s", "s.restored")
	require.ErrorContains(t, Settle(t.Context(), w), "s.stored on n0")
	assert.Equal(t, []string{"n0"}, w.record().Conflict[1].Nodes)
	require.NoError(t, w.drop("s.restored@9"))
	assert.Empty(t, w.violation)
	for _, e := range w.engines {
		assert.True(t, e.copy.HasContentsOf(stored), e.name)
	}
}

func TestAServerThatHasNeverAnsweredIsNotSaidToHaveAVersion(t *testing.T) {
	w := leftInConflict(t)
	w.engines[1].isDown = true
	assert.ErrorContains(t, Settle(t.Context(), w), "s.stored in the manager's store")
}
