package engine

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// After a restart there are no buckets. The same CREATE_BUCKET brings one back, with its vbuckets in their old states,
// even active ones, and stores are refused until traffic is enabled.
func TestARestartedNodeBringsItsActivesBackAndStoresNothing(t *testing.T) {
	b := createBucket(t)
	b.node.mustBeOurs(t)
	b.become(7, mcbp.VBucketReplica) // it is stored with vb 3, and before its documents
	b.serve()
	b.fill(3, 10)
	b.restart()

	admin := connect(t, b.node.endpoint, "")
	defer func() { _ = admin.Close() }()
	there, err := admin.Buckets(t.Context())
	require.NoError(t, err)
	assert.NotContains(t, there, b.name)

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

// After a restart, an active's seqnos continue from the end of what is on disk, in a new branch of its history.
func TestARestartAddsABranchToTheHistory(t *testing.T) {
	b := createBucket(t)
	b.node.mustBeOurs(t)
	b.serve()
	b.fill(3, 10)
	before, err := b.FailoverLog(t.Context(), 3)
	require.NoError(t, err)
	b.restart()
	b.create()
	after, err := b.FailoverLog(t.Context(), 3)
	require.NoError(t, err)
	require.Greater(t, len(after), len(before))
	assert.EqualValues(t, 10, after[0].Seqno)
}

// A node that has to stop serving refuses new writes, and still commits the durable ones that it has accepted: until it has, its replicas
// lack what it acknowledges. Engines keep accepting deletes.
func TestDurableWritesCommitWhileTrafficIsDisabled(t *testing.T) {
	b := createBucket(t)
	require.NoError(t, b.SetVBucket(t.Context(), 3, mcbp.VBucketActive, [][]string{{b.node.name, "replica"}}))
	b.admit()
	replica := b.dcp("replication:commits", kv.Producer)
	for key, value := range map[string]string{"consumer_name": "replica", "enable_sync_writes": "true"} {
		replica.send(mcbp.Control{Key: key, Value: value}.Append(nil))
		require.Equal(t, mcbp.StatusSuccess, replica.until(mcbp.OpDCPControl, true).Status(), key)
	}
	replica.send(mcbp.StreamRequest{VBucket: 3, Opaque: mcbp.Opaque{1}, End: mcbp.EndSeqnoForever}.Append(nil))
	answered := make(chan mcbp.Status, 1)
	go func() { answered <- b.durableSet(3, "durable") }()
	prepare, err := mcbp.ParsePrepare(replica.until(mcbp.OpDCPPrepare, false))
	require.NoError(t, err)

	require.NoError(t, b.DisableTraffic(t.Context()))
	require.NoError(t, b.DisableTraffic(t.Context()), "again")
	_, err = b.Set(t.Context(), 3, "plain", nil, 0, 0, 0)
	require.ErrorIs(t, err, mcbp.StatusTemporaryFailure)
	states, err := b.VBucketStates(t.Context())
	require.NoError(t, err)
	assert.Equal(t, prepare.BySeqno, states[3].HighPreparedSeqno)
	assert.Zero(t, states[3].HighCompletedSeqno)

	replica.send(mcbp.SeqnoMessage{Opcode: mcbp.OpDCPSeqnoAcknowledged, VBucket: 3, Opaque: mcbp.Opaque{1}, Seqno: prepare.BySeqno}.Append(nil))
	replica.until(mcbp.OpDCPCommit, false)
	assert.Equal(t, mcbp.StatusSuccess, <-answered)
	states, err = b.VBucketStates(t.Context())
	require.NoError(t, err)
	assert.Equal(t, prepare.BySeqno, states[3].HighCompletedSeqno)
	assert.Equal(t, prepare.BySeqno+1, states[3].HighSeqno)
}

// A node sends clients away from a dead copy only if it lets them in. Else it asks them to try again, for ever.
func TestADeadCopySendsClientsAwayOnceTheyAreLetIn(t *testing.T) {
	b := createServing(t)
	require.NoError(t, b.DisableTraffic(t.Context()))
	b.become(3, mcbp.VBucketDead)
	_, err := b.Set(t.Context(), 3, "k", nil, 0, 0, 0)
	require.ErrorIs(t, err, mcbp.StatusTemporaryFailure)
	b.admit()
	_, err = b.Set(t.Context(), 3, "k", nil, 0, 0, 0)
	require.ErrorIs(t, err, mcbp.StatusNotMyVBucket)
}
