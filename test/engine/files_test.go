package engine

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// refusesFiles reports whether the nodes are engines 7.6, which can't copy files, and then checks
// how they refuse. The janitor asks every node for leftover snapshots, and relies on that answer.
func refusesFiles(source, target *bucket) bool {
	t := target.t
	if !target.node.is76(t) {
		return false
	}
	assert.ErrorIs(t, target.DownloadSnapshot(t.Context(), 3, source.node.endpoint), mcbp.StatusUnknownCommand)
	_, err := source.Snapshots(t.Context())
	assert.ErrorIs(t, err, mcbp.StatusKeyNotFound)
	return true
}

// twoNodes returns a bucket whose vbucket 3 is active with ten documents, and the same bucket
// without vbuckets on a second node.
func twoNodes(t *testing.T, eviction string) (source, target *bucket) {
	theNode(t).mustBeOurs(t)
	second, err := startNode(t.TempDir(), "n1")
	require.NoError(t, err)
	t.Cleanup(second.close)
	second.endpoint.AllowPlainAuth = true
	name := newName()
	config := bucketConfig(name, 16, "persistent") + ";item_eviction_policy=" + eviction
	source, target = createConfigured(t, theNode(t), name, config), createConfigured(t, second, name, config)
	source.serve()
	source.fill(3, 10)
	target.admit()
	return source, target
}

// download returns the snapshot of vbucket 3 when its download has ended.
func (b *bucket) download(from kv.Endpoint) kv.Snapshot {
	require.NoError(b.t, b.DownloadSnapshot(b.t.Context(), 3, from))
	eventually(b.t, "the download ends", func() bool {
		status, err := b.SnapshotStatus(b.t.Context(), 3)
		require.NoError(b.t, err)
		return status != kv.SnapshotRunning
	})
	all, err := b.Snapshots(b.t.Context()) // only now, because it takes several requests, between which a download may end
	require.NoError(b.t, err)
	return all[3]
}

// copyFrom replaces vbucket 3 with a copy of another node's files, and returns its seqno.
func (b *bucket) copyFrom(source *bucket) uint64 {
	_, err := b.Do(b.t.Context(), &mcbp.Packet{Opcode: mcbp.OpDelVBucket, VBucket: 3, Value: []byte("async=0")})
	require.NoError(b.t, err)
	require.Equal(b.t, kv.SnapshotAvailable, b.download(source.node.endpoint).Status)
	require.NoError(b.t, b.LoadSnapshot(b.t.Context(), 3))
	info, err := b.VBucketSeqno(b.t.Context(), 3)
	require.NoError(b.t, err)
	return info.High
}

func TestDocumentsCopiedAsFilesAreFoundOnlyWithFullEviction(t *testing.T) {
	for eviction, expected := range map[string]error{"full_eviction": nil, "value_only": mcbp.StatusKeyNotFound} {
		source, target := twoNodes(t, eviction)
		if refusesFiles(source, target) {
			return
		}
		assert.EqualValues(t, 10, target.copyFrom(source))
		assert.ErrorIs(t, target.LoadSnapshot(t.Context(), 3), mcbp.StatusKeyExists)
		details, err := target.VBucketDetails(t.Context(), 3)
		require.NoError(t, err)
		assert.Equal(t, mcbp.VBucketReplica, details.State)
		assert.Positive(t, details.FileBytes)
		if expected == nil {
			assert.EqualValues(t, 10, details.NonResident)
		}
		target.become(3, mcbp.VBucketActive)
		_, err = target.Get(t.Context(), 3, "k1")
		assert.ErrorIs(t, err, expected, eviction)
	}
}

func TestAnOldSnapshotIsUsedUntilBothNodesHaveReleasedIt(t *testing.T) {
	source, target := twoNodes(t, "full_eviction")
	if refusesFiles(source, target) {
		return
	}
	require.Equal(t, kv.SnapshotAvailable, target.download(source.node.endpoint).Status)
	source.fill(3, 5)
	target.restart()
	target.create()
	status, err := target.SnapshotStatus(t.Context(), 3)
	require.NoError(t, err)
	assert.Equal(t, kv.SnapshotAvailable, status, "the target's own snapshot")
	require.NoError(t, target.ReleaseSnapshot(t.Context(), 3))
	assert.EqualValues(t, 10, target.copyFrom(source), "the source's snapshot")
	for _, b := range []*bucket{source, target, target} {
		require.NoError(t, b.ReleaseSnapshot(t.Context(), 3))
	}
	assert.EqualValues(t, 15, target.copyFrom(source))
}

func TestAFailedDownloadIsNotLoadedAndDoesNotBlockDCP(t *testing.T) {
	source, target := twoNodes(t, "full_eviction")
	if refusesFiles(source, target) {
		return
	}
	stranger := source.node.endpoint
	stranger.Credentials = kv.Credentials{User: "nobody", Password: "a wrong password"}
	failed := target.download(stranger)
	assert.Equal(t, kv.SnapshotFailed, failed.Status)
	assert.NotEmpty(t, failed.Reason)
	assert.NotContains(t, failed.Reason, stranger.Credentials.Password)
	assert.ErrorContains(t, target.LoadSnapshot(t.Context(), 3), `its status is "failed"`)
	target.become(3, mcbp.VBucketReplica)
}

func TestPendingDurableWriteIsCopiedWithFilesAndDecidedOnce(t *testing.T) {
	source, target := twoNodes(t, "full_eviction")
	if refusesFiles(source, target) {
		return
	}
	require.NoError(t, source.SetVBucket(t.Context(), 3, mcbp.VBucketActive, [][]string{{source.node.name, target.node.name}}))
	acknowledged := make(chan mcbp.Status, 1)
	go func() { acknowledged <- source.durableSet(3, "durable") }()
	require.NoError(t, source.SeqnoPersistence(t.Context(), 3, 11))
	require.EqualValues(t, 11, target.copyFrom(source))
	require.Empty(t, acknowledged)

	system := actors.NewSystem(actors.Options{})
	defer func() { assert.NoError(t, system.Close(t.Context())) }()
	endpoints := map[string]kv.Endpoint{source.node.name: source.node.endpoint, target.node.name: target.node.endpoint}
	streams, err := dcp.Start(t.Context(),
		dcp.Options{System: system, Bucket: target.name, Consumer: target.node.name, Endpoints: func(node string) (kv.Endpoint, bool) {
			return endpoints[node], true
		}})
	require.NoError(t, err)
	require.NoError(t, streams.Prepare(t.Context(), 1))
	require.NoError(t, streams.Resume(t.Context(), 1, "", map[uint16]string{3: source.node.name}), "without a rollback")
	assert.Equal(t, mcbp.StatusSuccess, <-acknowledged)
	for _, b := range []*bucket{source, target} {
		require.NoError(t, b.SeqnoPersistence(t.Context(), 3, 12))
		assert.Equal(t, "12", b.stat("vbucket-details 3", "vb_3:high_seqno"), "one prepare and one commit")
	}
}
