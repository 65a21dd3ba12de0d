package collections

import (
	"maps"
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
	require.NoError(t, w.drop("s.stored@9"))
	assert.Empty(t, w.violation)
	for _, e := range w.engines {
		assert.Equal(t, map[uint32]string{0: "_default._default", 10: "s.b", 11: "s.latest"}, e.copy.Names(), e.name)
	}
}

// withTwoNames returns a world in which each server has documents under its own name for one ID.
func withTwoNames(t *testing.T) *world {
	t.Helper()
	w := worldOf(created(t, "s"), created(t, "s"))
	for i, name := range []string{"s.a", "s.b"} {
		w.writeDirectly(w.engines[i:i+1], func(m *Manifest) error { return m.Create(name, 0) })
	}
	require.ErrorIs(t, Settle(t.Context(), w), ErrIncomplete)
	return w
}

func TestAnIDThatServersHadUnderTwoNamesIsNotUsedAgain(t *testing.T) {
	for name, drop := range map[string]func(*world){
		"dropped on request": func(w *world) { require.NoError(t, w.drop("s.a@9")) },
		"dropped directly":   func(w *world) { w.writeDirectly(w.engines[:1], func(m *Manifest) error { return m.Drop("s.a") }) },
	} {
		t.Run(name, func(t *testing.T) {
			w := withTwoNames(t)
			assert.False(t, w.record().Conflict.CanKeep(0) || w.record().Conflict.CanKeep(1))
			drop(w)
			for range 2 {
				require.ErrorContains(t, Settle(t.Context(), w), "the ID 9 belongs to s.b on n1, but belonged to the deleted s.a on n0")
			}
			assert.Equal(t, "s.b", w.engines[1].copy.Names()[9])
			require.NoError(t, w.drop("s.b@9"))
			w.finish(0)
			assert.Empty(t, w.violation)
			assert.NotContains(t, w.record().Names(), uint32(9))
		})
	}
}

func TestAnIDIsNotReusedOnAServerThatDroppedItBeforeTheConflictWasKnown(t *testing.T) {
	w := worldOf(created(t, "s"), created(t, "s"))
	require.NoError(t, Settle(t.Context(), w))
	w.writeDirectly(w.engines[1:], func(m *Manifest) error { return m.Create("s.b", 0) })
	w.engines[1].isDown = true
	w.create("s.a")
	require.NoError(t, w.drop("s.a"))
	w.engines[1].isDown = false
	require.ErrorContains(t, Settle(t.Context(), w), "belonged to the deleted s.a on n0")
	assert.Empty(t, w.violation)
}

// A failover has promoted a copy of the dropped version, and that is now the one that we read.
func TestTheLastNameOfAnIDStaysUntilItIsDropped(t *testing.T) {
	w := withTwoNames(t)
	require.NoError(t, w.drop("s.a@9"))
	w.engines[1].copy = w.engines[0].copy
	w.restart(&w.engines[1])
	for range 3 {
		require.ErrorContains(t, Settle(t.Context(), w), "belongs to s.b")
	}
}

func TestAVersionThatOnlyTheStoreHasIsDroppedAlone(t *testing.T) {
	w := leftInConflict(t)
	require.ErrorIs(t, Settle(t.Context(), w), ErrIncomplete)
	c := w.record().Conflict
	for i, v := range c {
		assert.Equal(t, v.Name == "s.restored", c.CanKeep(i), v.Name)
	}
	require.NoError(t, w.drop("s.stored@9"))
	require.NoError(t, Settle(t.Context(), w))
	assert.Equal(t, "s.restored", w.record().Names()[9])
}

func TestRenamingKeepsEveryCollectionID(t *testing.T) {
	m := created(t, "s", "s.a", "t", "t.x", "_default.same", "s.own")
	maps.Copy(m.Entries, created(t, "s", "s.b", "u", "u.x", "v", "w", "_default.same").Entries)
	valid, names := m.Renamed()
	assert.Equal(t, map[uint32]string{
		0: "_default._default", 9: "_default.conflict-9-s-a-s-b", 11: "_default.conflict-b-t-x-u-x",
		12: "_default.conflict-c-same", 13: "s.own", 14: "_default.conflict-e-same",
	}, valid.Names())
	assert.Len(t, names, 4)
	parsed, err := Parse(valid.Text())
	require.NoError(t, err)
	assert.Equal(t, valid, parsed)
}

func TestAServerThatHasNeverAnsweredIsNotSaidToHaveAVersion(t *testing.T) {
	w := leftInConflict(t)
	w.engines[1].isDown = true
	assert.ErrorContains(t, Settle(t.Context(), w), "s.stored in the manager's store")
}

func TestAScopeIsNotGivenBackForACollectionThatItsDropMissed(t *testing.T) {
	w := play(t, worldOf(created(t, "s"), created(t, "s")), "directly drop s on n0", "n0 goes down or returns", "create s.b")
	const conflict = "s.b exists on n1, but its scope was deleted on n0"
	for range 3 { // the conflict outlasts the silence of n0
		require.ErrorContains(t, Settle(t.Context(), play(t, w, "n0 goes down or returns")), conflict)
	}
	assert.False(t, w.record().Conflict.CanKeep(0) || w.record().Conflict.CanKeep(1))
	assert.Equal(t, "s.b", w.engines[1].copy.Names()[9])
	require.NoError(t, w.drop("s.b@9"))
	require.NoError(t, Settle(t.Context(), w))
	assert.Empty(t, w.violation)
	assert.True(t, w.record().HasContentsOf(Default(0)))
}

func TestANameWithTwoIDsInNeighbouringManifestsIsAConflict(t *testing.T) {
	w := worldOf(created(t, "s"), created(t, "s"))
	w.writeDirectly(w.engines[:1], func(m *Manifest) error { return m.Create("s.b", 0) })
	w.writeDirectly(w.engines[1:], func(*Manifest) error { return nil })
	w.writeDirectly(w.engines[1:], func(m *Manifest) error { return m.Create("s.b", 0) })
	require.ErrorContains(t, Settle(t.Context(), w), "s.b has the ID 9 on n0, but a on n1")
}
