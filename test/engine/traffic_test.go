package engine

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// After a restart there are no buckets. The same CREATE_BUCKET brings one back, with its vbuckets
// in their old states, even active ones, and writes are refused until traffic is enabled.
func TestARestartedNodeReloadsItsActivesAndRefusesWrites(t *testing.T) {
	b := createBucket(t)
	b.node.mustBeOurs(t)
	b.become(7, mcbp.VBucketReplica) // it is stored with vb 3, and before its documents
	b.serve()
	b.fill(3, 10)
	b.restart()

	admin := connect(t, b.node.endpoint, "")
	defer func() { _ = admin.Close() }()
	present, err := admin.Buckets(t.Context())
	require.NoError(t, err)
	assert.NotContains(t, present, b.name)

	b.create()
	for vb, want := range map[uint16]mcbp.VBucketState{3: mcbp.VBucketActive, 7: mcbp.VBucketReplica, 5: mcbp.VBucketMissing} {
		state, err := b.VBucketState(t.Context(), vb)
		require.NoError(t, err)
		assert.Equal(t, want, state, "vb %d", vb)
	}
	_, err = b.Set(t.Context(), 3, "k", nil, 0, 0, 0)
	assert.ErrorIs(t, err, mcbp.StatusTemporaryFailure)
	b.admit()
	item, err := b.Get(t.Context(), 3, "k1")
	require.NoError(t, err)
	assert.Equal(t, "1", string(item.Value))
}

// A node that has to stop serving refuses new writes, and still commits the durable ones that it
// has accepted: until it has, its replicas lack what it acknowledges. Engines keep accepting
// deletes.
func TestDurableWritesCommitWhileTrafficIsDisabled(t *testing.T) {
	b := createBucket(t)
	require.NoError(t, b.SetVBucket(t.Context(), 3, mcbp.VBucketActive, [][]string{{b.node.name, "replica"}}))
	b.admit()
	replica := b.replica(3, "replica")
	client := b.beginDurably(mcbp.OpSet, 3, "durable")
	prepared := replica.awaitPrepare()

	require.NoError(t, b.DisableTraffic(t.Context()))
	require.NoError(t, b.DisableTraffic(t.Context()), "again")
	_, err := b.Set(t.Context(), 3, "plain", nil, 0, 0, 0)
	require.ErrorIs(t, err, mcbp.StatusTemporaryFailure)
	states, err := b.VBucketStates(t.Context())
	require.NoError(t, err)
	assert.Equal(t, prepared, states[3].HighPreparedSeqno)
	assert.Zero(t, states[3].HighCompletedSeqno)

	replica.send(mcbp.SeqnoMessage{Opcode: mcbp.OpDCPSeqnoAcknowledged, VBucket: 3, Opaque: mcbp.Opaque{1}, Seqno: prepared}.Append(nil))
	replica.until(mcbp.OpDCPCommit, false)
	assert.Equal(t, mcbp.StatusSuccess, client.until(mcbp.OpSet, true).Status())
	states, err = b.VBucketStates(t.Context())
	require.NoError(t, err)
	assert.Equal(t, prepared, states[3].HighCompletedSeqno)
	assert.Equal(t, prepared+1, states[3].HighSeqno)
}

// A dead copy only redirects clients once the node admits them. Until then, it keeps answering with
// a temporary failure.
func TestADeadCopyRedirectsClientsOnceTheyAreAdmitted(t *testing.T) {
	b := createServing(t)
	require.NoError(t, b.DisableTraffic(t.Context()))
	b.become(3, mcbp.VBucketDead)
	_, err := b.Set(t.Context(), 3, "k", nil, 0, 0, 0)
	require.ErrorIs(t, err, mcbp.StatusTemporaryFailure)
	b.admit()
	_, err = b.Set(t.Context(), 3, "k", nil, 0, 0, 0)
	require.ErrorIs(t, err, mcbp.StatusNotMyVBucket)
}
