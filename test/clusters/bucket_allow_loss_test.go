//go:build long

package clusters

import (
	"bytes"
	"os"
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

// These tests keep a copy that is damaged, which deletes its unreadable documents.

func (d *damaged) inject(way fault.Direction, op mcbp.Opcode, do fault.Action, where func(mcbp.Frame) bool) {
	_, err := d.faults.Add(fault.Rule{Match: fault.Match{Direction: way, Opcodes: []mcbp.Opcode{op}, Where: where}, Do: do})
	require.NoError(d.T, err)
}

func (d *damaged) requireRepairOfSoleCopy() {
	actortest.Elapse(2 * time.Second)
	require.Len(d.T, d.verify().Differences, 1)
	require.NoError(d.T, d.choose(d.Map()[d.vb].Active(), true))
	assert.Empty(d.T, d.verify().Differences)
	d.RequireDocuments(d.written)
}

func TestAnAcceptedLossIsNotFoundAgain(t *testing.T) {
	onBothEngines(t, 1, func(t *testing.T, version kvnode.Version, _ int) {
		newUnreadable(t, version, 0, 0).requireRepairOfSoleCopy()
	})
}

// A deletion may have to read the value, or need a majority for the bucket's minimum durability.
func TestADocumentIsRemovedEvenIfItsDeletionIsRefused(t *testing.T) {
	refusals := []mcbp.Status{mcbp.StatusTemporaryFailure, mcbp.StatusDurabilityImpossible}
	onBothEngines(t, len(refusals), func(t *testing.T, version kvnode.Version, n int) {
		d := newUnreadable(t, version, 0)
		node := d.Map()[d.vb].Active()
		d.inject(fault.Received, mcbp.OpDelete, fault.Answer{Status: refusals[n]}, nil)
		clustertest.MakeUnreadable(t, d.faults, node, "lost", version == kvnode.Version72)
		d.requireRepairOfSoleCopy()
		answer, err := d.Client(node).Do(d.Ctx, &mcbp.Packet{Opcode: mcbp.OpGet, VBucket: d.vb, Key: []byte("lost")})
		require.NoError(t, err)
		assert.Equal(t, mcbp.StatusKeyNotFound, answer.Status())
	})
}

// An expired document stays in the file until something reads it.
func TestADamagedDocumentMayHaveExpired(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version80, 0)
		var wasRead atomic.Bool
		isDamaged := func(f mcbp.Frame) bool { return !wasRead.Load() && bytes.HasSuffix(f.Key(), []byte("lost")) }
		d.inject(fault.Sent, mcbp.OpDCPMutation, fault.EndStream{Reason: mcbp.EndBackfillFailed, Before: true},
			func(f mcbp.Frame) bool { return isDamaged(f) && f.Datatype() != 0 })
		d.inject(fault.Received, mcbp.OpGet, fault.Answer{Status: mcbp.StatusKeyNotFound},
			func(f mcbp.Frame) bool { return isDamaged(f) && !wasRead.Swap(true) })
		d.requireRepairOfSoleCopy()
	})
}

// Streams don't send a completed prepare, but they read it until a compaction has dropped it.
func TestDamageToTheLeftoverOfADurableWriteIsCompactedAway(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version80, 0)
		var isCompacted atomic.Bool
		isPrepare := func(f mcbp.Frame) bool { return !isCompacted.Load() && bytes.HasSuffix(f.Key(), []byte("lost")) }
		d.inject(fault.Sent, mcbp.OpDCPMutation, fault.Drop{}, func(f mcbp.Frame) bool { return isPrepare(f) && f.Datatype() == 0 })
		d.inject(fault.Sent, mcbp.OpDCPMutation, fault.EndStream{Reason: mcbp.EndBackfillFailed, Before: true}, isPrepare)
		d.inject(fault.Received, mcbp.OpCompactDB, fault.Answer{}, func(mcbp.Frame) bool { isCompacted.Store(true); return true })
		d.written["lost"] = "{}"
		d.requireRepairOfSoleCopy()
	})
}

func TestKeepCopyDoesNotDeleteWhatAClientHasJustRewritten(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := &damaged{faults: fault.NewScript(1)}
		d.World = clustertest.NewWith(t, 1, 1, rebalance.BucketConfig{Name: "orders", VBuckets: 1},
			func(o *kvnode.Options) { o.Faults, o.CheckpointItems = d.faults, 1 }, // keys from disk come without their CAS
			func(c *rebalance.Config) { c.DivergedFolder = t.TempDir() })
		require.NoError(t, d.Set("lost", "{}"))
		d.written = d.Write(4, "later ")
		node := d.Map()[d.vb].Active()
		var isDeleting atomic.Bool
		d.inject(fault.Received, mcbp.OpDelete, fault.Delay{For: time.Second}, func(mcbp.Frame) bool { return !isDeleting.Swap(true) })
		clustertest.MakeUnreadable(t, d.faults, node, "lost", false)
		choice := rebalance.CopyChoice{Node: node, VBuckets: []uint16{d.vb}, Confirm: true, AllowLoss: true}
		run, err := d.Cluster.KeepCopy(d.Ctx, "orders", choice)
		require.NoError(t, err)
		require.Eventually(t, isDeleting.Load, time.Minute, 10*time.Millisecond)
		d.written["lost"] = "rewritten"
		require.NoError(t, d.Set("lost", "rewritten"))
		require.NoError(t, d.outcome(run))
		assert.Empty(t, d.status().Deleted)
		d.RequireDocuments(d.written)
	})
}

func TestAnUnreadableCopyIsNotKeptWhileAGoodOneCanBeRead(t *testing.T) {
	onBothEngines(t, 2, func(t *testing.T, version kvnode.Version, slot int) {
		d := newUnreadable(t, version, 1, slot)
		bad, good := d.Map()[d.vb][slot], d.Map()[d.vb][1-slot]
		actortest.Elapse(2 * time.Second)
		require.ErrorContains(t, d.choose(bad, true), "keep the copy on "+good, "the rebalance finds it out")
		_, err := d.Cluster.KeepCopy(d.Ctx, "orders", rebalance.CopyChoice{Node: bad, VBuckets: []uint16{d.vb}, AllowLoss: true})
		require.ErrorIs(t, err, rebalance.ErrCopiesInDoubt, "now it is known before the confirmation")
		assert.Empty(t, d.status().Buckets[0].Losses)

		clustertest.MakeUnreadable(t, d.faults, good, "lost", version == kvnode.Version72)
		require.NoError(t, d.choose(bad, true), "the finding that calls the other copy good is out of date")
	})
}

func TestAfterALossTheKeysAreSavedAndTheReplicaIsRebuilt(t *testing.T) {
	onBothEngines(t, 1, func(t *testing.T, version kvnode.Version, _ int) {
		d := newUnreadable(t, version, 1, 0)
		bad, good := d.Map()[d.vb][0], d.Map()[d.vb][1]
		actortest.Elapse(2 * time.Second)
		d.verify()
		d.FailOver(good)
		require.NoError(t, d.choose(bad, true))
		assert.Len(t, d.Map()[d.vb].Replicas(), 1)

		d.replaceManager()
		status := d.status()
		require.Len(t, status.Deleted, 1)
		keys, err := os.ReadFile(status.Deleted[0].Keys["_default._default"])
		require.NoError(t, err)
		assert.Equal(t, "lost\n", string(keys))
		require.Len(t, status.Deleted[0].Copies, 1)
		assert.Equal(t, good, status.Deleted[0].Copies[0].Node)
	})
}

func TestADocumentIsNotDeletedUnlessItsKeyIsSaved(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		d := newUnreadable(t, kvnode.Version80, 0, 0)
		require.NoError(t, os.Remove(d.config.DivergedFolder))
		require.NoError(t, os.WriteFile(d.config.DivergedFolder, nil, 0o600))
		require.ErrorContains(t, d.choose(d.Map()[d.vb].Active(), true), "saving the document's key")
		assert.Equal(t, rebalance.DiffersUnreadable, d.verify().Differences[0].Kind, "the document is still there")
	})
}

func TestNothingIsDeletedWhileAReplicaInSyncHasNotBeenRead(t *testing.T) {
	onBothEngines(t, 1, func(t *testing.T, version kvnode.Version, _ int) {
		d := newUnreadable(t, version, 1, 0)
		bad, good := d.Map()[d.vb][0], d.Map()[d.vb][1]
		actortest.Elapse(2 * time.Second)
		readings := map[kvnode.Version]int{kvnode.Version72: 2, kvnode.Version80: 1} // saving it would then succeed
		d.addFault(fault.Rule{
			Match: fault.Match{Node: good, Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPStreamReq}},
			Do:    fault.Answer{Status: mcbp.StatusTemporaryFailure}, Times: readings[version],
		})
		assert.ErrorIs(t, d.choose(bad, true), rebalance.ErrCopiesInDoubt)
		require.Empty(t, d.status().Deleted)
		assert.ErrorContains(t, d.choose(bad, true), "keep the copy on "+good)
	})
}
