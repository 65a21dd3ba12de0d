package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// takeOver brings a consumer to the point where it waits for the message that makes it active.
func takeOver(b *bucket, name string) (*peer, mcbp.StreamRequest) {
	b.become(3, mcbp.VBucketReplica)
	producer := b.dcp(name, kv.Consumer)
	stream := producer.feed(3, mcbp.StreamFlagTakeover)
	producer.snapshot(stream, mcbp.SnapshotMarker{Start: 1, End: 10, Flags: mcbp.SnapshotMemory | mcbp.SnapshotCheckpoint}, 1, 10)
	pending := mcbp.SetVBucketState{VBucket: 3, Opaque: stream.Opaque, State: mcbp.VBucketPending}
	producer.send(pending.Append(nil))
	require.Equal(b.t, mcbp.StatusSuccess, producer.until(mcbp.OpDCPSetVBucketState, true).Status())
	return producer, stream
}

func (b *bucket) state(vb uint16) mcbp.VBucketState {
	state, err := b.VBucketState(b.t.Context(), vb)
	require.NoError(b.t, err)
	return state
}

// A consumer becomes active whenever the producer's last message reaches it, whatever state it was
// set to in between.
func TestSettingAStateDoesNotStopATakeover(t *testing.T) {
	for _, state := range []mcbp.VBucketState{mcbp.VBucketReplica, mcbp.VBucketDead} {
		b := createBucket(t)
		producer, stream := takeOver(b, "replication:late")
		b.become(3, state)
		active := mcbp.SetVBucketState{VBucket: 3, Opaque: stream.Opaque, State: mcbp.VBucketActive}
		producer.send(active.Append(nil))
		producer.until(mcbp.OpDCPSetVBucketState, true)
		assert.Equal(t, mcbp.VBucketActive, b.state(3), "after %v", state)
	}
}

func TestATakeoverAddsNoBranch(t *testing.T) {
	b := createBucket(t)
	producer, stream := takeOver(b, "replication:swap")
	before, err := b.FailoverLog(t.Context(), 3)
	require.NoError(t, err)
	active := mcbp.SetVBucketState{VBucket: 3, Opaque: stream.Opaque, State: mcbp.VBucketActive}
	producer.send(active.Append(nil))
	producer.until(mcbp.OpDCPSetVBucketState, true)
	b.become(3, mcbp.VBucketActive)
	after, err := b.FailoverLog(t.Context(), 3)
	require.NoError(t, err)
	assert.Equal(t, before, after)
}

// Closing the consumer's connection does stop the takeover; then its state can be permanently set.
func TestClosingTheConnectionStopsATakeover(t *testing.T) {
	b := createBucket(t)
	producer, _ := takeOver(b, "replication:stopped")
	require.NoError(t, producer.conn.Close())
	eventually(t, "the node has noticed", func() bool {
		connections, err := b.DCPConnections(t.Context())
		require.NoError(t, err)
		return len(connections) == 0
	})
	b.become(3, mcbp.VBucketReplica)
	assert.Equal(t, mcbp.VBucketReplica, b.state(3))
}

// An active without a topology takes plain writes and refuses durable ones.
func TestAnActiveWithoutATopologyRefusesDurableWrites(t *testing.T) {
	b := createBucket(t)
	producer, stream := takeOver(b, "replication:alone")
	active := mcbp.SetVBucketState{VBucket: 3, Opaque: stream.Opaque, State: mcbp.VBucketActive}
	producer.send(active.Append(nil))
	producer.until(mcbp.OpDCPSetVBucketState, true)
	b.admit()
	_, err := b.Set(t.Context(), 3, "plain", nil, 0, 0, 0)
	require.NoError(t, err)
	assert.Equal(t, mcbp.StatusDurabilityImpossible, b.durableSet(3, "durable"))
}

// With three replicas engines take durable writes only if the bucket was created for that.
func TestDurableWritesWithThreeReplicasNeedASetting(t *testing.T) {
	on := theNode(t)
	for setting, allowed := range map[string]string{"": "2", ";sync_writes_max_allowed_replicas=3": "3"} {
		name := newName()
		b := createConfigured(t, on, name, bucketConfig(name, 16, "persistent")+setting)
		output := ""
		require.NoError(t, b.Stats(t.Context(), "config", func(key, value string) {
			if key == "ep_sync_writes_max_allowed_replicas" {
				output = value
			}
		}))
		assert.Equal(t, allowed, output)
		if allowed == "2" {
			require.NoError(t, b.SetVBucket(t.Context(), 3, mcbp.VBucketActive, [][]string{{on.name, "a", "b", "c"}}))
			b.admit()
			assert.Equal(t, mcbp.StatusDurabilityImpossible, b.durableSet(3, "durable"))
		}
	}
}

// durableSet writes a document with durability level majority.
func (b *bucket) durableSet(vb uint16, key string) mcbp.Status {
	conn := connect(b.t, b.node.endpoint, b.name)
	defer func() { _ = conn.Close() }()
	_, err := conn.Do(b.t.Context(), &mcbp.Packet{Opcode: mcbp.OpHello, Value: mcbp.AppendFeatures(nil, []mcbp.Feature{
		mcbp.FeatureXerror, mcbp.FeatureSelectBucket, mcbp.FeatureAltRequest, mcbp.FeatureSyncReplication,
	})})
	require.NoError(b.t, err)
	answer, err := conn.Do(b.t.Context(), &mcbp.Packet{
		Magic: mcbp.MagicFramingRequest, Opcode: mcbp.OpSet, VBucket: vb, Key: []byte(key), Extras: make([]byte, 8),
		FramingExtras: mcbp.Durability{Level: mcbp.DurabilityMajority}.AppendInfo(nil),
	})
	require.NoError(b.t, err)
	return answer.Status()
}

// A pending copy serves no reads before it is active. Engines keep the client waiting until the
// copy goes from pending to active, whatever states it has in between, and a bucket with such a
// client cannot be deleted. The embedded node sends the client away as soon as the copy is a
// replica or dead.
func TestAPendingCopyServesNoRead(t *testing.T) {
	b := createServing(t)
	b.fill(3, 1)
	for _, next := range []mcbp.VBucketState{mcbp.VBucketActive, mcbp.VBucketReplica, mcbp.VBucketDead} {
		waits := *program != "" || *endpoints != "" || next == mcbp.VBucketActive
		b.become(3, mcbp.VBucketPending)
		reader := connect(t, b.node.endpoint, b.name)
		answered := make(chan error, 1)
		go func() {
			_, err := reader.Get(t.Context(), 3, "k1")
			answered <- err
		}()
		stillWaits := func() {
			if !waits {
				return
			}
			select {
			case err := <-answered:
				require.FailNow(t, "answered too early", "%v, before the copy is %v", err, next)
			case <-time.After(50 * time.Millisecond):
			}
		}
		eventually(t, "the request is held", func() bool { return b.stat("", "ep_pending_ops") == "1" })
		b.become(3, next)
		if !waits {
			require.ErrorIs(t, <-answered, mcbp.StatusNotMyVBucket)
		}
		if next != mcbp.VBucketActive {
			stillWaits()
			b.become(3, mcbp.VBucketActive)
			stillWaits()
			b.become(3, mcbp.VBucketPending)
			b.become(3, mcbp.VBucketActive)
		}
		if waits {
			require.NoError(t, <-answered)
		}
		require.NoError(t, reader.Close())
	}
	_, err := b.Get(t.Context(), 3, "k1")
	assert.NoError(t, err)
}

// After an interrupted takeover, the producer's dead copy can be made active again,
// with everything it had.
func TestProducerCanBeReactivatedAfterInterruptedTakeover(t *testing.T) {
	b := createServing(t)
	b.fill(3, 10)
	consumer := b.dcp("replication:taking", kv.Producer)
	consumer.send(
		mcbp.StreamRequest{VBucket: 3, Opaque: mcbp.Opaque{1}, Flags: mcbp.StreamFlagTakeover, End: mcbp.EndSeqnoForever}.Append(nil))
	require.Equal(t, mcbp.StatusSuccess, consumer.until(mcbp.OpDCPStreamReq, true).Status())
	f := consumer.until(mcbp.OpDCPSetVBucketState, false)
	consumer.send(mcbp.Response(f, mcbp.StatusSuccess).Frame())
	eventually(t, "the producer's copy is dead", func() bool { return b.state(3) == mcbp.VBucketDead })
	require.NoError(t, consumer.conn.Close())
	b.become(3, mcbp.VBucketActive)
	item, err := b.Get(t.Context(), 3, "k10")
	require.NoError(t, err)
	assert.Equal(t, "1", string(item.Value))
	assert.Equal(t, mcbp.StatusSuccess, b.durableSet(3, "durable"))
}

// A consumer whose manager is out of reach is expelled by name. From then on its takeover changes
// nothing at the producer any more, even if it goes on answering; and if the producer's copy is
// dead, the takeover had come too far.
func TestATakeoverEndsWhenItsConsumerIsExpelled(t *testing.T) {
	b := createBucket(t)
	var m *dcp.Manager
	_, err := dcp.Child("", dcp.Options{
		Bucket: b.name, Consumer: b.node.name, Connections: 2,
		Endpoints: func(string) (kv.Endpoint, bool) { return b.node.endpoint, true },
	}, func(started *dcp.Manager) { m = started })
	require.NoError(t, err)
	b.admit()
	for vb, want := range map[uint16]mcbp.VBucketState{2: mcbp.VBucketActive, 3: mcbp.VBucketDead} {
		b.become(vb, mcbp.VBucketActive)
		b.fill(vb, 10)
		plain := b.dcp(dcp.ConnectionName(b.node.name, "far", b.name, 0), kv.Producer)
		consumer := b.dcp(dcp.ConnectionName(b.node.name, "far", b.name, 1), kv.Producer)
		consumer.send(mcbp.StreamRequest{
			VBucket: vb, Opaque: mcbp.Opaque{1}, Flags: mcbp.StreamFlagTakeover, End: mcbp.EndSeqnoForever,
		}.Append(nil))
		pending := consumer.until(mcbp.OpDCPSetVBucketState, false)
		answer := mcbp.Response(pending, mcbp.StatusSuccess).Frame()
		if want == mcbp.VBucketDead {
			consumer.send(answer)
			eventually(t, "the producer's copy is dead", func() bool { return b.state(vb) == mcbp.VBucketDead })
		}
		taken, err := b.DCPTakeovers(t.Context())
		require.NoError(t, err)
		assert.Equal(t, map[string][]uint16{dcp.ConnectionName(b.node.name, "far", b.name, 1): {vb}}, taken)

		require.NoError(t, m.Expel(t.Context(), []string{"far", "nobody"}))
		assert.Equal(t, want, b.state(vb))
		_, _ = consumer.conn.Write(answer) // it may have been closed
		for range 20 {
			assert.Equal(t, want, b.state(vb))
		}
		b.become(vb, mcbp.VBucketActive)
		item, err := b.Get(t.Context(), vb, "k10")
		require.NoError(t, err)
		assert.Equal(t, "1", string(item.Value))
		_, _ = plain.conn.Close(), consumer.conn.Close()
	}
}
