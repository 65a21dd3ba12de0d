package engine

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

// These rules are about what a bucket does between being loaded from disk and admitting clients,
// and what it reports about that afterwards.

// createRestartable is createServing for a test that restarts the node.
func createRestartable(t *testing.T) *bucket {
	theNode(t).mustBeOurs(t)
	return createServing(t)
}

// crash kills the node and loads the bucket again.
func (b *bucket) crash() {
	b.restart()
	b.create()
}

// stopAndLoad stops the node cleanly and loads the bucket again.
func (b *bucket) stopAndLoad() {
	require.NoError(b.t, b.Close())
	require.NoError(b.t, b.node.stop())
	require.NoError(b.t, b.node.start())
	b.create()
}

// branches returns the seqnos of a failover log, newest first.
func (b *bucket) branches(vb uint16) (seqnos []uint64) {
	log, err := b.FailoverLog(b.t.Context(), vb)
	require.NoError(b.t, err)
	for _, entry := range log {
		seqnos = append(seqnos, entry.Seqno)
	}
	return seqnos
}

func (b *bucket) copyOf(vb uint16) kv.VBucketInfo {
	copies, err := b.VBucketStates(b.t.Context())
	require.NoError(b.t, err)
	return copies[vb]
}

func (b *bucket) persist(vb uint16) {
	require.NoError(b.t, b.SeqnoPersistence(b.t.Context(), vb, b.copyOf(vb).HighSeqno))
}

func (b *bucket) touch(vb uint16, key string) {
	answer, err := b.Do(b.t.Context(), &mcbp.Packet{
		Opcode: mcbp.OpTouch, VBucket: vb, Key: []byte(key), Extras: binary.BigEndian.AppendUint32(nil, 5000),
	})
	require.NoError(b.t, err)
	require.Equal(b.t, mcbp.StatusSuccess, answer.Status())
}

// The entry that a crash adds to an active's failover log says how far the copy was when it was
// loaded, whatever has changed since. The changes of an incarnation that was never admitted lie
// between two entries.
func TestNewestBranchStartsAtLoadedSeqnoOfActive(t *testing.T) {
	b := createRestartable(t)
	b.fill(3, 10)
	b.node.stallDisk(b)
	_, err := b.Set(t.Context(), 3, "forgotten", nil, 0, 0, 0)
	require.NoError(t, err)
	b.crash()
	b.touch(3, "k1")
	_, err = b.Delete(t.Context(), 3, "k2", 0)
	require.NoError(t, err)
	assert.EqualValues(t, 12, b.copyOf(3).HighSeqno, "past the write that it has forgotten")
	assert.Equal(t, []uint64{10, 0}, b.branches(3))

	b.persist(3)
	b.crash()
	assert.Equal(t, []uint64{12, 10, 0}, b.branches(3))
}

// The first checkpoint says the same, also after a clean stop, and after a few changes by the
// engine or a client.
func TestFirstCheckpointStartsAtLoadedSeqnoOfActive(t *testing.T) {
	b := createRestartable(t)
	b.fill(3, 10)
	plain := b.config
	for i, reload := range []func(){b.crash, b.stopAndLoad} {
		loaded := fmt.Sprint(b.copyOf(3).HighSeqno)
		newer := manifest(uint64(i+1), []string{"orders:8", "orders:8 carts:a"}[i])
		b.config = plain + ";collection_manifest=" + base64.RawURLEncoding.EncodeToString(newer.Text)
		reload()
		assert.Equal(t, loaded, b.stat("checkpoint", "vb_3:id_1:snap_start"), "load %d", i)
		b.touch(3, key(uint64(i+1)))
		_, err := b.Delete(t.Context(), 3, key(uint64(i+5)), 0)
		require.NoError(t, err)
		b.chain(3, b.node.name, fmt.Sprint("replica", i))
		b.persist(3)
		assert.Equal(t, loaded, b.stat("checkpoint", "vb_3:id_1:snap_start"), "load %d, after changes", i)
	}
}

// Warm-up repeats the creations that an active has lost in a crash: engine 7.6 has the manifest on
// disk, and 8.0 gets it with the bucket. These events displace the first checkpoint. In 7.6 each of
// them begins a new checkpoint. So it does in 8.0, but only in the first copies that are loaded,
// because the size limit of a checkpoint is 0 until then. The newest branch still shows what the
// file had.
func TestCollectionsCreatedAgainAtWarmupDisplaceTheFirstCheckpoint(t *testing.T) {
	b := createRestartable(t)
	b.fill(3, 10)
	b.node.stallDisk(b)
	created := manifest(1, "orders:8 carts:a offers:b")
	require.NoError(t, b.SetManifest(t.Context(), created))
	b.config += ";collection_manifest=" + base64.RawURLEncoding.EncodeToString(created.Text)
	b.crash()
	assert.EqualValues(t, 13, b.copyOf(3).HighSeqno)
	assert.EqualValues(t, 13, b.copyOf(3).PersistedSeqno)
	assert.Empty(t, b.stat("checkpoint", "vb_3:id_1:snap_start"))
	assert.Equal(t, []uint64{10, 0}, b.branches(3))
	assert.Equal(t, "10", b.stat("failovers", "vb_3:0:seq"))
}

// A manifest that arrives after the warm-up changes the actives before admission too, and begins no
// branch. In engine 7.6 it displaces the first checkpoint, so after a clean stop nothing shows any
// more what the file had.
func TestAManifestAfterTheWarmupBeginsNoBranch(t *testing.T) {
	b := createRestartable(t)
	b.fill(3, 10)
	b.stopAndLoad()
	require.NoError(t, b.SetManifest(t.Context(), manifest(1, "orders:8 carts:a offers:b")))
	b.persist(3)
	assert.EqualValues(t, 13, b.copyOf(3).HighSeqno)
	assert.Equal(t, []uint64{0}, b.branches(3))
	if b.node.is76(t) {
		eventually(t, "the first checkpoint is gone", func() bool { return b.stat("checkpoint", "vb_3:id_1:snap_start") == "" })
	} else {
		assert.Equal(t, "10", b.stat("checkpoint", "vb_3:id_1:snap_start"))
	}
}

// An entry is on disk before warm-up ends, so even crashes in quick succession add one each, and
// push the oldest out.
func TestEachCrashAddsFailoverLogEntryUpTo25(t *testing.T) {
	long.Only(t)
	b := createRestartable(t)
	b.fill(3, 1)
	for crashes := 1; crashes <= 25; crashes++ {
		b.crash()
		require.Len(t, b.branches(3), min(crashes+1, 25))
	}
	assert.NotContains(t, b.branches(3), uint64(0))
}

func TestACrashOnlyAddsBranchesToActives(t *testing.T) {
	b := createRestartable(t)
	before := map[uint16][]kv.FailoverEntry{}
	for vb, state := range map[uint16]mcbp.VBucketState{4: mcbp.VBucketReplica, 5: mcbp.VBucketPending, 6: mcbp.VBucketDead} {
		b.become(vb, mcbp.VBucketActive)
		b.fill(vb, 2)
		b.become(vb, state)
		var err error
		before[vb], err = b.FailoverLog(t.Context(), vb)
		require.NoError(t, err)
	}
	b.stopAndLoad() // the states are on disk now
	b.crash()
	for vb, want := range before {
		log, err := b.FailoverLog(t.Context(), vb)
		require.NoError(t, err)
		assert.Equal(t, want, log, "vb %d", vb)
	}
	assert.Len(t, b.branches(3), 2)
}

// The crash may come before or after the engine has written the new state.
func TestACopyThatIsLoadedAsDeadHasAllItsChanges(t *testing.T) {
	b := createRestartable(t)
	written := map[uint16]uint64{}
	for vb := uint16(4); vb < 8; vb++ {
		b.become(vb, mcbp.VBucketActive)
		b.fill(vb, 1)
	}
	for vb := uint16(4); vb < 8; vb++ {
		for range 50 {
			_, err := b.Set(t.Context(), vb, "k1", nil, 0, 0, 0)
			require.NoError(t, err)
		}
		written[vb] = b.copyOf(vb).HighSeqno
		b.become(vb, mcbp.VBucketDead)
	}
	b.crash()
	for vb, seqno := range written {
		if loaded := b.copyOf(vb); loaded.State == mcbp.VBucketDead {
			assert.Equal(t, seqno, loaded.HighSeqno, "vb %d", vb)
		} else {
			assert.Len(t, b.branches(vb), 2, "vb %d", vb)
		}
	}
}

// After a clean stop nothing is forgotten, and nothing marks where the loaded data ends: changes
// before admission continue the old branch.
func TestACleanStopAddsNoBranch(t *testing.T) {
	b := createRestartable(t)
	for _, key := range []string{"k1", "k2"} {
		_, err := b.Set(t.Context(), 3, key, nil, 0, 0, 0)
		require.NoError(t, err)
	}
	b.stopAndLoad()
	b.touch(3, "k1")
	assert.EqualValues(t, 3, b.copyOf(3).HighSeqno)
	assert.Equal(t, []uint64{0}, b.branches(3))
	b.persist(3)
	b.crash()
	assert.Equal(t, []uint64{3, 0}, b.branches(3), "only the last stop counts")
}

// DELETE_BUCKET leaves an engine's files. It is a clean stop unless it is forced.
func TestUnloadingABucketIsACleanStopUnlessItIsForced(t *testing.T) {
	b := createOn(t, realEngine(t, "files that outlive their bucket"))
	b.serve()
	b.fill(3, 2)
	for _, c := range []struct {
		options  string
		branches []uint64
	}{{`{"force":false}`, []uint64{0}}, {`{"force":true}`, []uint64{2, 0}}} {
		require.NoError(t, b.Close())
		admin := connect(t, b.node.endpoint, "")
		answer, err := admin.Do(t.Context(), &mcbp.Packet{Opcode: mcbp.OpDeleteBucket, Key: []byte(b.name), Value: []byte(c.options)})
		require.NoError(t, err)
		require.Equal(t, mcbp.StatusSuccess, answer.Status())
		require.NoError(t, admin.Close())
		b.create()
		assert.Equal(t, c.branches, b.branches(3), c.options)
	}
}

// Warm-up applies the manifest of CREATE_BUCKET to the actives. Its events get a branch of their
// own, even after a clean stop. 7.6 ignores it.
func TestNewerManifestConsumesSeqnosBeforeAdmission(t *testing.T) {
	b := createRestartable(t)
	b.fill(3, 2)
	b.config += ";collection_manifest=" + base64.RawURLEncoding.EncodeToString(manifest(1, "orders:8").Text)
	b.stopAndLoad()
	seqno, branches := 3, []uint64{2, 0}
	if b.node.is76(t) {
		seqno, branches = 2, []uint64{0}
	}
	assert.EqualValues(t, seqno, b.copyOf(3).HighSeqno)
	assert.Equal(t, branches, b.branches(3))
}

// A copy that was promoted inside a snapshot is still inside it on disk, so its new branch begins
// below what it has.
func TestActiveLoadedMidSnapshotBranchesAtLastCompleteSnapshot(t *testing.T) {
	theNode(t).mustBeOurs(t)
	b := createBucket(t)
	b.become(3, mcbp.VBucketReplica)
	producer := b.dcp("replication:inside", kv.Consumer)
	stream := producer.feed(3, 0)
	producer.snapshot(stream, mcbp.SnapshotMarker{Start: 1, End: 5, Flags: mcbp.SnapshotDisk | mcbp.SnapshotCheckpoint}, 1, 5)
	require.NoError(t, b.SeqnoPersistence(t.Context(), 3, 5))
	producer.snapshot(stream, mcbp.SnapshotMarker{Start: 6, End: 20, Flags: mcbp.SnapshotDisk | mcbp.SnapshotCheckpoint}, 6, 15)
	require.NoError(t, b.SeqnoPersistence(t.Context(), 3, 15))
	require.NoError(t, producer.conn.Close())
	b.become(3, mcbp.VBucketActive)
	b.stopAndLoad() // the state is on disk now
	b.crash()
	assert.EqualValues(t, 15, b.copyOf(3).HighSeqno)
	assert.Equal(t, []uint64{5, 5, 0}, b.branches(3))
	assert.Equal(t, "5", b.stat("checkpoint", "vb_3:id_1:snap_start"))
	assert.Equal(t, "5", b.stat("vbucket-seqno", "vb_3:last_persisted_snap_start"))
	assert.EqualValues(t, 15, b.copyOf(3).PersistedSeqno)

	// Engine 8.0.1 applies each write that is below the snapshot's end, but then closes the
	// connection.
	b.admit()
	for seqno := 16; seqno < 20; seqno++ {
		if _, err := connect(t, b.node.endpoint, b.name).Set(t.Context(), 3, fmt.Sprint("late", seqno), nil, 0, 0, 0); err != nil {
			require.ErrorIs(t, err, kv.ErrClosed)
			t.Log("the connection was closed at seqno", seqno)
		}
	}
	b.fill(3, 1)
	b.persist(3)
	assert.Equal(t, "20", b.stat("vbucket-seqno", "vb_3:last_persisted_snap_start"))
}

// A prepare on disk counts for the new branch. It commits before admission, as soon as the topology
// from disk has a majority for it.
func TestALoadedPrepareCommitsBeforeAdmission(t *testing.T) {
	b := createRestartable(t)
	b.fill(3, 2)
	b.chain(3, b.node.name, "replica")
	b.beginDurably(mcbp.OpSet, 3, "durable")
	require.NoError(t, b.SeqnoPersistence(t.Context(), 3, 3))
	b.crash()
	assert.Equal(t, []uint64{3, 0}, b.branches(3))
	loaded := b.copyOf(3)
	assert.Equal(t, [][]string{{b.node.name, "replica"}}, loaded.Topology)
	assert.EqualValues(t, 3, loaded.HighSeqno)
	assert.Equal(t, "3", b.stat("checkpoint", "vb_3:id_1:snap_start"))

	replica := b.replica(3, "replica")
	replica.confirm(3, replica.awaitPrepare())
	eventually(t, "the write is committed", func() bool { return b.copyOf(3).HighSeqno == 4 })
	assert.Equal(t, "true", b.stat("", "ep_degraded_mode"))
}

// A durable DELETE is acknowledged before admission, if a replica has a stream and confirms it.
func TestADurableDeleteIsAcknowledgedBeforeAdmission(t *testing.T) {
	b := createRestartable(t)
	b.chain(3, b.node.name, "replica")
	b.fill(3, 2)
	b.crash()
	client := b.beginDurably(mcbp.OpDelete, 3, "k1")
	assert.Zero(t, b.copyOf(3).HighCompletedSeqno)
	replica := b.replica(3, "replica")
	replica.confirm(3, replica.awaitPrepare())
	assert.Equal(t, mcbp.StatusSuccess, client.until(mcbp.OpDelete, true).Status())
	assert.EqualValues(t, 4, b.copyOf(3).HighSeqno)
}

func TestADurableDeleteThatTimesOutBeforeAdmissionTakesTwoSeqnos(t *testing.T) {
	b := createRestartable(t)
	b.chain(3, b.node.name, "replica")
	b.fill(3, 2)
	b.crash()
	answer := durableClient(b).answer(durably(mcbp.OpDelete, 3, "k1", 10*time.Millisecond))
	assert.Equal(t, mcbp.StatusSyncWriteAmbiguous, answer.Status())
	assert.EqualValues(t, 4, b.copyOf(3).HighSeqno)
}

// An active expires documents by itself before admission, one seqno each. Warm-up doesn't, and
// neither does a replica.
func TestDocumentsExpireBeforeAdmission(t *testing.T) {
	long.Only(t)
	theNode(t).mustBeOurs(t)
	withExpired := func(t *testing.T, on *node) *bucket {
		name := newName()
		b := createConfigured(t, on, name, bucketConfig(name, 16, "persistent")+";warmup_backfill_task_shard_ratio=1.0")
		b.serve()
		b.become(4, mcbp.VBucketActive)
		b.settleClock()
		for _, vb := range []uint16{3, 4} {
			_, err := b.Set(t.Context(), vb, "expired", []byte("1"), 0, 0, 1_000_000_000)
			require.NoError(t, err)
		}
		b.become(4, mcbp.VBucketReplica)
		return b
	}
	t.Run("in a compaction", func(t *testing.T) {
		b := withExpired(t, theNode(t))
		b.stopAndLoad()
		require.EqualValues(t, 1, b.copyOf(3).HighSeqno)
		for vb, want := range map[uint16]uint64{3: 2, 4: 1} {
			require.NoError(t, b.Compact(t.Context(), vb, time.Time{}))
			assert.Equal(t, want, b.copyOf(vb).HighSeqno, "vb %d", vb)
		}
	})
	t.Run("by the expiry pager", func(t *testing.T) {
		on := theNode(t)
		var ahead atomic.Int64
		if *program == "" { // the embedded node has one pager for all buckets, which follows its clock
			var err error
			now := func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
			on, err = startEmbedded(kvnode.Options{Name: "paging", Dir: t.TempDir(), Now: now})
			require.NoError(t, err)
			t.Cleanup(on.close)
		}
		b := withExpired(t, on)
		b.config += ";exp_pager_stime=1"
		b.stopAndLoad()
		ahead.Store(int64(time.Hour))
		eventually(t, "the document has expired", func() bool { return b.copyOf(3).HighSeqno == 2 })
		assert.EqualValues(t, 1, b.copyOf(4).HighSeqno)
	})
}

// The uuid of CREATE_BUCKET belongs to one incarnation. It isn't stored, and needn't be the one in
// the bucket's map.
func TestEachIncarnationHasTheUUIDItWasCreatedWith(t *testing.T) {
	b := createRestartable(t)
	b.fill(3, 1)
	assert.Empty(t, b.stat("uuid", "uuid"))
	plain := b.config
	for _, uuid := range []string{"first", "second"} {
		b.config = plain + ";uuid=" + uuid
		b.crash()
		assert.Equal(t, uuid, b.stat("uuid", "uuid"))
	}
	admin := connect(t, b.node.endpoint, "")
	defer func() { _ = admin.Close() }()
	require.ErrorIs(t, admin.CreateBucket(t.Context(), b.name, plain+";uuid=third"), mcbp.StatusKeyExists)
	assert.Equal(t, "second", b.stat("uuid", "uuid"))

	published := `{"rev":1,"revEpoch":1,"uuid":"of the map"}`
	require.NoError(t, admin.SetClusterConfig(t.Context(), b.name, 1, 1, []byte(published)))
	reported, err := b.ClusterConfig(t.Context())
	require.NoError(t, err)
	assert.JSONEq(t, published, string(reported))
	assert.EqualValues(t, 1, b.copyOf(3).HighSeqno)
}

func TestTheUUIDIsKnownDuringWarmup(t *testing.T) {
	b := createRestartable(t)
	b.fill(3, 1)
	b.config += ";uuid=early"
	release := b.loadSlowly()
	defer release()
	assert.Equal(t, "early", b.stat("uuid", "uuid"))
	assert.ErrorIs(t, b.EnableTraffic(t.Context()), mcbp.StatusTemporaryFailure)
}

// loadSlowly stops the node cleanly, and starts to load the bucket. No vbucket is loaded until
// release is called, which waits for the rest.
func (b *bucket) loadSlowly() (release func()) {
	require.NoError(b.t, b.Close())
	require.NoError(b.t, b.node.stop())
	require.NoError(b.t, b.node.start())
	goOn := b.node.holdWarmup(b.t, b.name)
	b.beginWarmup()
	return func() {
		goOn()
		b.awaitWarmup()
	}
}

// The statistics only say whether clients are admitted now. The timings of commands say whether
// they ever were, in this incarnation.
func TestCommandTimingsRevealWhetherBucketWasEverAdmitted(t *testing.T) {
	realEngine(t, "timings of commands")
	b := createRestartable(t)
	ever := func() bool {
		const getCommandTimer = 0xf3
		answer, err := b.Do(t.Context(), &mcbp.Packet{Opcode: getCommandTimer, Extras: []byte{byte(mcbp.OpEnableTraffic)}})
		require.NoError(t, err)
		require.Equal(t, mcbp.StatusSuccess, answer.Status())
		var timings struct{ Total int }
		require.NoError(t, json.Unmarshal(answer.Value(), &timings))
		return timings.Total > 0
	}
	require.NoError(t, b.DisableTraffic(t.Context()))
	assert.True(t, ever())
	b.crash()
	require.NoError(t, b.DisableTraffic(t.Context()))
	assert.False(t, ever())
	b.admit()
	require.NoError(t, b.DisableTraffic(t.Context()))
	assert.True(t, ever())
}
