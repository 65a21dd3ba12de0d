//go:build long

package clusters

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// No comparison has found the damage beforehand, and the engine doesn't report it.
func TestAMoveFailsIfAnOldEngineHasSkippedADocument(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version72, 0, 0)
		actortest.Elapse(2 * time.Second)
		holder := d.Map()[d.vb].Active()
		require.ErrorIs(t, d.rebalance(holder), rebalance.ErrCopiesInDoubt)
		assert.Equal(t, holder, d.Map()[d.vb].Active())
		assert.Len(t, d.comparison().Unreadable, 1)
	})
}

func TestIntactOldEnginesCanBeRebalanced(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version72, 1)
		actortest.Elapse(2 * time.Second)
		require.NoError(t, d.rebalance(d.Map()[d.vb].Active()))
		assert.True(t, d.verify().Equal)
	})
}
