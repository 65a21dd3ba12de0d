//go:build long

package clusters

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// newSkipped returns a cluster of old engines in which the active of vb can't read the document
// "lost". Its last replica lacks the document, because a release that didn't check has built it.
func newSkipped(t *testing.T, replicas int) (d *damaged, active, lacking string) {
	d = newUnreadable(t, kvnode.Version72, replicas-1)
	var hasSkipped atomic.Bool
	_, err := d.faults.Add(fault.Rule{Do: fault.Drop{}, Match: fault.Match{
		Direction: fault.Sent, Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation},
		Where: func(f mcbp.Frame) bool { return bytes.HasSuffix(f.Key(), []byte("lost")) && !hasSkipped.Swap(true) },
	}})
	require.NoError(t, err)
	_, err = d.Cluster.EditBucket(d.Ctx, "orders", rebalance.BucketEdit{Replicas: &replicas})
	require.NoError(t, err)
	before := d.Map()[d.vb]
	require.NoError(t, d.rebalance())
	require.Equal(t, before, d.Map()[d.vb][:replicas])
	clustertest.MakeUnreadable(t, d.faults, before.Active(), "lost", true)
	actortest.Elapse(2 * time.Second)
	return d, d.Map()[d.vb][0], d.Map()[d.vb][replicas]
}

func TestAReplicaThatLacksWhatItsActiveHasSkippedIsNotGood(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d, active, lacking := newSkipped(t, 1)
		require.False(t, d.verify().Equal)
		found := d.comparison()
		require.Len(t, found.Unreadable, 1)
		assert.Empty(t, found.Unreadable[0].Keep)
		require.Len(t, found.Differences, 1)
		assert.Equal(t, []string{active, lacking}, found.Differences[0].Nodes)

		require.ErrorContains(t, d.choose(lacking, false), "--allow-loss")
		require.NoError(t, d.choose(lacking, true))
		assert.Len(t, d.status().Buckets[0].Losses, 1)
		assert.True(t, d.verify().Equal)
	})
}

func TestOfTwoReadableReplicasOnlyTheCompleteOneIsKeptWithoutConsent(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d, active, lacking := newSkipped(t, 2)
		intact := d.Map()[d.vb][1]
		d.verify()
		require.ErrorIs(t, d.choose(lacking, false), rebalance.ErrCopiesInDoubt)
		require.ErrorContains(t, d.choose(active, true), "keep the copy on "+intact)
		require.NoError(t, d.choose(intact, false))
		d.RequireDocuments(map[string]string{"lost": "{}"})
		assert.Empty(t, d.status().Buckets[0].Losses)
	})
}
