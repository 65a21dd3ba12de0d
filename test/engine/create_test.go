package engine

import (
	"encoding/base64"
	"encoding/binary"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// While a bucket is being created or deleted, its name is busy, and other requests have to be
// repeated.
func TestTheNameOfABucketIsBusyWhileItIsCreatedOrDeleted(t *testing.T) {
	on := theNode(t)
	name := newName()
	admins := []*kv.Client{connect(t, on.endpoint, ""), connect(t, on.endpoint, "")}
	defer func() { _, _ = admins[0].Close(), admins[1].Close() }()
	// Both requests are sent at once. One is served; the other comes too early or too late.
	both := func(ask *mcbp.Packet, late mcbp.Status) (busy bool) {
		answers := make(chan mcbp.Status, len(admins))
		for _, admin := range admins {
			go func() {
				answer, err := admin.Do(t.Context(), &mcbp.Packet{Opcode: ask.Opcode, Key: ask.Key, Value: ask.Value})
				if assert.NoError(t, err) {
					answers <- answer.Status()
				} else {
					answers <- mcbp.StatusInternalError
				}
			}()
		}
		got := []mcbp.Status{<-answers, <-answers}
		require.Contains(t, got, mcbp.StatusSuccess)
		require.Subset(t, []mcbp.Status{mcbp.StatusSuccess, mcbp.StatusTemporaryFailure, late}, got)
		return got[0] == mcbp.StatusTemporaryFailure || got[1] == mcbp.StatusTemporaryFailure
	}
	create := &mcbp.Packet{
		Opcode: mcbp.OpCreateBucket, Key: []byte(name), Value: []byte("ep.so\x00" + bucketConfig(name, 16, "persistent")),
	}
	creating, deleting := false, false
	eventually(t, "somebody came too early", func() bool {
		creating = both(create, mcbp.StatusKeyExists) || creating
		deleting = both(deletion(name), mcbp.StatusKeyNotFound) || deleting
		return creating && deleting
	})
}

// A bucket can limit the expiry and the size of its documents. Values that a setting cannot have
// are refused.
func TestASettingIsHonouredOrRefused(t *testing.T) {
	on := theNode(t)
	name := newName()
	b := createConfigured(t, on, name, bucketConfig(name, 16, "persistent")+";max_ttl=10000;max_item_size=1000")
	b.serve()
	b.fill(3, 1)
	meta, err := b.Do(t.Context(), &mcbp.Packet{Opcode: mcbp.OpGetMeta, VBucket: 3, Key: []byte("k1")})
	require.NoError(t, err)
	expiry := time.Unix(int64(binary.BigEndian.Uint32(meta.Extras()[8:])), 0)
	assert.WithinDuration(t, time.Now().Add(10000*time.Second), expiry, testTimeout)

	for size, want := range map[int]mcbp.Status{900: mcbp.StatusSuccess, 1100: mcbp.StatusTooBig} {
		answer, err := b.Do(t.Context(), &mcbp.Packet{
			Opcode: mcbp.OpSet, VBucket: 3, Key: []byte("k2"), Extras: make([]byte, 8), Value: make([]byte, size),
		})
		require.NoError(t, err)
		assert.Equal(t, want, answer.Status(), "%d bytes", size)
	}

	for _, setting := range []string{
		"max_ttl=x", "compression_mode=x", "conflict_resolution_type=x", "item_eviction_policy=x", "max_size=x",
	} {
		name := newName()
		assert.ErrorIs(t, b.CreateBucket(t.Context(), name, bucketConfig(name, 16, "persistent")+";"+setting),
			mcbp.StatusNotStored, setting)
	}
	name = newName()
	assert.ErrorIs(t, b.CreateBucket(t.Context(), name, bucketConfig(name, 16, "x")), mcbp.StatusNotStored)
}

// A configuration that the engine does not accept is answered with "not stored", and leaves no
// bucket behind.
func TestABucketHasAtMost65535VBuckets(t *testing.T) {
	on := realEngine(t, "such limit: buckets of 65 536 vbuckets that exist go on living on it")
	if on.is76(t) {
		accepts65536VBuckets(t)
		return
	}
	admin := connect(t, on.endpoint, "")
	defer func() { _ = admin.Close() }()
	name := newName()
	assert.ErrorIs(t, admin.CreateBucket(t.Context(), name, bucketConfig(name, 1<<16, "persistent")), mcbp.StatusNotStored)
	present, err := admin.Buckets(t.Context())
	require.NoError(t, err)
	assert.NotContains(t, present, name)
}

// accepts65536VBuckets shows that 7.6 doesn't check the limit, so the manager must. The engine then
// spins until it is killed, because its loops count vbuckets in 16 bits.
func accepts65536VBuckets(t *testing.T) {
	theNode(t).mustBeOurs(t)
	doomed, err := startNode(t.TempDir(), "n1")
	require.NoError(t, err)
	defer doomed.close()
	admin := connect(t, doomed.endpoint, "")
	defer func() { _ = admin.Close() }()
	name := newName()
	assert.NoError(t, admin.CreateBucket(t.Context(), name, bucketConfig(name, 1<<16, "persistent")))
}

const (
	opPauseBucket  mcbp.Opcode = 0x8a
	opResumeBucket mcbp.Opcode = 0x8b
)

// Selecting a paused bucket gives the same status as for a missing one. The bucket's details tell
// them apart, and creating it again fails.
func TestAPausedBucketCannotBeSelected(t *testing.T) {
	b := createOn(t, realEngine(t, "paused buckets"))
	require.NoError(t, b.Close())
	admin := connect(t, b.node.endpoint, "")
	defer func() { _ = admin.Close() }()
	answer, err := admin.Do(t.Context(), &mcbp.Packet{Opcode: opPauseBucket, Key: []byte(b.name)})
	require.NoError(t, err)
	require.Equal(t, mcbp.StatusSuccess, answer.Status())
	assert.ErrorIs(t, admin.SelectBucket(t.Context(), b.name), mcbp.StatusKeyNotFound)
	assert.ErrorIs(t, admin.CreateBucket(t.Context(), b.name, b.config), mcbp.StatusKeyExists)
	details, err := admin.BucketDetails(t.Context(), b.name)
	require.NoError(t, err)
	assert.Equal(t, kv.BucketPaused, details.State)

	answer, err = admin.Do(t.Context(), &mcbp.Packet{Opcode: opResumeBucket, Key: []byte(b.name)})
	require.NoError(t, err)
	require.Equal(t, mcbp.StatusSuccess, answer.Status())
	assert.NoError(t, admin.SelectBucket(t.Context(), b.name))
}

// So a client that may select a config-only bucket can use the documents as soon as
// they are loaded.
func TestAConfigOnlyBucketKeepsItsMapAndConnectionsWhenItIsCreated(t *testing.T) {
	on, name := theNode(t), newName()
	admin := connect(t, on.endpoint, "")
	defer func() { _ = admin.Close() }()
	require.NoError(t, admin.SetClusterConfig(t.Context(), name, 3, 7, []byte(`{"rev":7,"revEpoch":3}`)))
	defer removeBucket(t, on, name)
	names, err := admin.Buckets(t.Context())
	require.NoError(t, err)
	assert.Contains(t, names, name)
	details, err := admin.BucketDetails(t.Context(), name)
	require.NoError(t, err)
	assert.Equal(t, "ClusterConfigOnly", details.Type)
	reader := connect(t, on.endpoint, name)
	defer func() { _ = reader.Close() }()
	require.ErrorIs(t, reader.Stats(t.Context(), "", func(string, string) {}), mcbp.StatusConfigOnly)

	require.NoError(t, admin.CreateBucket(t.Context(), name, bucketConfig(name, 16, "ephemeral")))
	require.NoError(t, reader.Stats(t.Context(), "", func(string, string) {}))
	config, err := reader.ClusterConfig(t.Context())
	require.NoError(t, err)
	assert.JSONEq(t, `{"rev":7,"revEpoch":3}`, string(config))
}

// A map for a bucket that the node does not have creates an empty entry. Until it is deleted it
// uses one of the node's slots for buckets, about a hundred; creating the bucket takes over the
// slot.
func TestAConfigOnlyBucket(t *testing.T) {
	on := realEngine(t, "limit on the number of buckets")
	admin := connect(t, on.endpoint, "")
	defer func() { _ = admin.Close() }()
	var names []string
	defer func() {
		for _, name := range names {
			removeBucket(t, on, name)
		}
	}()
	publish := func() error {
		name := newName()
		err := admin.SetClusterConfig(t.Context(), name, 3, 7, []byte(`{"rev":7,"revEpoch":3}`))
		if err == nil {
			names = append(names, name)
		}
		return err
	}
	require.NoError(t, publish())
	reader := connect(t, on.endpoint, names[0])
	defer func() { _ = reader.Close() }()
	config, err := reader.ClusterConfig(t.Context())
	require.NoError(t, err)
	assert.JSONEq(t, `{"rev":7,"revEpoch":3}`, string(config))
	_, err = reader.Get(t.Context(), 3, "k")
	assert.ErrorIs(t, err, mcbp.StatusConfigOnly)
	version, err := reader.Do(t.Context(), &mcbp.Packet{Opcode: mcbp.OpVersion})
	require.NoError(t, err)
	assert.Equal(t, mcbp.StatusConfigOnly, version.Status())

	for err = nil; err == nil; err = publish() {
		require.Less(t, len(names), 1000)
	}
	assert.ErrorIs(t, err, mcbp.StatusTooBig)
	name := newName()
	assert.ErrorIs(t, admin.CreateBucket(t.Context(), name, bucketConfig(name, 16, "persistent")), mcbp.StatusTooBig)
	assert.NoError(t, admin.CreateBucket(t.Context(), names[0], bucketConfig(names[0], 16, "persistent")))
}

// Files written with an encryption key cannot be opened without it, and a create without the key
// says so. 7.6 ignores the key, and encrypts nothing.
func TestEncryptedBucketCannotBeOpenedWithoutKey(t *testing.T) {
	on := realEngine(t, "encrypted files")
	on.mustBeOurs(t)
	name := newName()
	config := bucketConfig(name, 16, "persistent")
	key := base64.StdEncoding.EncodeToString(make([]byte, 32))
	b := createConfigured(t, on, name, config+`;encryption={"active":"one","keys":[{"id":"one","cipher":"AES-256-GCM","key":"`+key+`"}]}`)
	b.serve()
	b.fill(3, 1)
	b.restart()
	if on.is76(t) {
		b.config = config
	} else {
		admin := connect(t, on.endpoint, "")
		defer func() { _ = admin.Close() }()
		assert.ErrorIs(t, admin.CreateBucket(t.Context(), name, config), mcbp.StatusKeyNotAvailable)
	}
	b.create()
	_, err := b.Get(t.Context(), 3, "k1")
	assert.NoError(t, err)
}

// A bucket can be set to refuse writes for a reason that clients are told, such as a full disk.
func TestBucketCanBeSetToRefuseWritesForLackOfSpace(t *testing.T) {
	b := createOn(t, realEngine(t, "guard rails"))
	b.serve()
	for _, reason := range []mcbp.Status{
		mcbp.StatusBucketTooLarge, mcbp.StatusResidentRatioTooLow,
		mcbp.StatusBucketDataTooLarge, mcbp.StatusBucketDiskSpaceTooLow, mcbp.StatusSuccess,
	} {
		answer, err := b.Do(t.Context(), &mcbp.Packet{
			Opcode: mcbp.OpSetDataIngress, Extras: binary.BigEndian.AppendUint16(nil, uint16(reason)), Key: []byte(b.name),
		})
		require.NoError(t, err)
		require.Equal(t, mcbp.StatusSuccess, answer.Status())
		answer, err = b.Do(t.Context(), &mcbp.Packet{Opcode: mcbp.OpSet, VBucket: 3, Key: []byte("k"), Extras: make([]byte, 8)})
		require.NoError(t, err)
		assert.Equal(t, reason, answer.Status())
	}
}

func TestEphemeralBucketNeitherReportsNorWaitsForPersistence(t *testing.T) {
	name := newName()
	b := createConfigured(t, theNode(t), name, bucketConfig(name, 16, "ephemeral"))
	b.serve()
	_, err := b.Set(t.Context(), 3, "k", nil, 0, 0, 0)
	require.NoError(t, err)
	require.NoError(t, b.SeqnoPersistence(t.Context(), 3, 1))
	states, err := b.VBucketStates(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []uint64{1, 0}, []uint64{states[3].HighSeqno, states[3].PersistedSeqno})
	config := map[string]string{}
	require.NoError(t, b.Stats(t.Context(), "config", func(key, value string) { config[key] = value }))
	assert.Equal(t, "auto_delete", config["ep_ephemeral_full_policy"])
	assert.NotContains(t, config, "ep_item_eviction_policy")
	answer, err := b.Do(t.Context(), &mcbp.Packet{
		Magic: mcbp.MagicFramingRequest, FramingExtras: mcbp.Durability{Level: mcbp.DurabilityPersistToMajority}.AppendInfo(nil),
		Opcode: mcbp.OpSet, VBucket: 3, Key: []byte("k"), Extras: make([]byte, 8),
	})
	require.NoError(t, err)
	assert.Equal(t, mcbp.StatusDurabilityInvalidLevel, answer.Status())
}

// After a restart and its create, an ephemeral bucket is empty: no documents and no vbuckets.
func TestAnEphemeralBucketIsEmptyAfterARestart(t *testing.T) {
	on := theNode(t)
	on.mustBeOurs(t)
	name := newName()
	b := createConfigured(t, on, name, bucketConfig(name, 16, "ephemeral"))
	b.serve()
	_, err := b.Set(t.Context(), 3, "k", nil, 0, 0, 0)
	require.NoError(t, err)
	b.restart()
	b.create()
	states, err := b.VBucketStates(t.Context())
	require.NoError(t, err)
	assert.Empty(t, states)
}
