package kvnode_test

import (
	"fmt"
	"log/slog"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// smallBucket creates and selects a bucket with that quota, in bytes.
func (c *client) smallBucket(quota int) {
	c.t.Helper()
	value := fmt.Sprintf("ep.so\x00max_size=%d;max_vbuckets=16", quota)
	c.ok(&mcbp.Packet{Opcode: mcbp.OpCreateBucket, Key: []byte("small"), Value: []byte(value)})
	c.choose("small")
}

// documentOf makes a document that uses the given number of bytes of a bucket's memory, including
// 48 of overhead.
func documentOf(key string, size int) *mcbp.Packet {
	return setPacket(7, key, strings.Repeat("x", size-48-len(key)))
}

func TestFullBucketDistinguishesTemporaryFailureFromNoMemory(t *testing.T) {
	c := login(t, startNode(t, "n0"))
	c.smallBucket(10_000)
	c.setVBucket(7, mcbp.VBucketActive)
	c.ok(documentOf("a", 9_000))
	c.ok(documentOf("b", 300))
	assert.Equal(t, mcbp.StatusTemporaryFailure, c.do(documentOf("c", 200)).Status(), "over 93 per cent")
	assert.Equal(t, mcbp.StatusTemporaryFailure, c.do(documentOf("c", 700)).Status(), "it would fit")
	assert.Equal(t, mcbp.StatusNoMemory, c.do(documentOf("c", 701)).Status(), "it would not")
	assert.Equal(t, mcbp.StatusNoMemory, c.do(documentOf("c", 20_000)).Status())
	c.del(7, "a") // deletions are always allowed
	c.ok(documentOf("c", 8_000))
}

// An out-of-memory refusal names the node and the quota, and so does the node's log.
func TestFullBucketErrorNamesNodeAndQuota(t *testing.T) {
	var log syncBuffer
	n := startNode(t, "n0", func(o *kvnode.Options) { o.Log = slog.New(slog.NewTextHandler(&log, nil)) })
	c := login(t, n, mcbp.FeatureJSON)
	c.smallBucket(1 << 20)
	c.setVBucket(7, mcbp.VBucketActive)
	c.set(7, "a", strings.Repeat("x", 500_000))
	c.set(7, "b", strings.Repeat("x", 400_000))
	f := c.do(setPacket(7, "c", strings.Repeat("x", 500_000)))
	require.Equal(t, mcbp.StatusNoMemory, f.Status())
	assert.Equal(t, mcbp.DatatypeJSON, f.Datatype())
	assert.JSONEq(t,
		`{"error":{"context":"out of memory: bucket \"small\" uses 0.9 MiB of its quota of 1.0 MiB on node n0"}}`, string(f.Value()))
	assert.Empty(t, c.get(7, "none").Value(), "another reason")
	require.NoError(t, n.Close())
	assert.Contains(t, log.String(), "level=WARN msg=bucket_full part=node node=n0 bucket=small memory=900098 quota=1048576")
}

// A quota for some documents has room for them, and not for many more.
func TestQuotaForADocumentCount(t *testing.T) {
	c := login(t, startNode(t, "n0"))
	c.smallBucket(int(kvnode.QuotaFor(100, 3+200)))
	c.setVBucket(7, mcbp.VBucketActive)
	for i := range 100 {
		c.set(7, fmt.Sprint(100+i), strings.Repeat("x", 200))
	}
	assert.Equal(t, mcbp.StatusTemporaryFailure, c.do(setPacket(7, "200", strings.Repeat("x", 200))).Status())
}

// A quota larger than any machine's memory is refused, because calculations with it would overflow.
func TestQuotasAreBounded(t *testing.T) {
	c := login(t, startNode(t, "n0"))
	create := func(quota int64) mcbp.Status {
		value := fmt.Sprintf("ep.so\x00max_size=%d;max_vbuckets=16", quota)
		return c.do(&mcbp.Packet{Opcode: mcbp.OpCreateBucket, Key: []byte("large"), Value: []byte(value)}).Status()
	}
	for _, quota := range []int64{-1, 1<<50 + 1, math.MaxInt64} {
		assert.Equal(t, mcbp.StatusNotStored, create(quota), "%d", quota)
	}
	require.Equal(t, mcbp.StatusSuccess, create(1<<50))
	c.choose("large")
	c.setVBucket(7, mcbp.VBucketActive)
	c.ok(documentOf("k", 1000))
}

// fullReplica is a consumer with a stream of vbucket 7, a bucket of 200 000 bytes, and
// a buffer of 64 KiB.
func fullReplica(t *testing.T) (n *kvnode.Node, c *client, opaque mcbp.Opaque, send func(seqno uint64, key string, size int)) {
	t.Helper()
	n = startNode(t, "n1")
	c = login(t, n, replicationFeatures...)
	c.smallBucket(200_000)
	c.setVBucket(7, mcbp.VBucketReplica)
	c.write(mcbp.Open{Name: testLink, Flags: mcbp.OpenFlagsReplicaConsumer, ConsumerName: "n1"}.Append(nil))
	require.Equal(t, mcbp.StatusSuccess, c.read().Status())
	opaque = c.incoming(10_000)
	return n, c, opaque, func(seqno uint64, key string, size int) {
		m := mcbp.Mutation{
			VBucket: 7, Opaque: opaque, BySeqno: seqno, RevSeqno: seqno, Key: []byte("\x00" + key), Value: make([]byte, size),
		}
		_, _ = c.socket.Write(m.Append(nil)) // the node may have closed it
	}
}

func acknowledged(t *testing.T, frames []mcbp.Frame) (sum int) {
	t.Helper()
	for _, f := range frames {
		ack := parsed(t, mcbp.ParseBufferAck, f)
		sum += int(ack.Bytes)
	}
	return sum
}

// If its bucket is full, a consumer stops acknowledging, so that its producer stops when the buffer
// is full. It continues when there is room.
func TestAFullReplicaAcknowledgesNothing(t *testing.T) {
	_, c, _, send := fullReplica(t)
	seqno := uint64(0)
	for range 9 {
		seqno++
		send(seqno, fmt.Sprint("k", seqno), 20_000)
	}
	require.Greater(t, acknowledged(t, c.untilQuiet()), 9*16_000, "there is room")
	for range 4 {
		seqno++
		send(seqno, fmt.Sprint("k", seqno), 20_000)
	}
	late := acknowledged(t, c.untilQuiet())
	assert.Less(t, late, 2*20_500, "what did not fit is not acknowledged")
	for key := range uint64(5) {
		seqno++
		send(seqno, fmt.Sprint("k", key+1), 1)
	}
	ack := parsed(t, mcbp.ParseBufferAck, c.read())
	assert.Greater(t, int(ack.Bytes), 3*20_000, "all that waited")
}

// Freed memory is noticed even if it was freed elsewhere and the producer sends nothing.
func TestFullReplicaResumesWhenMemoryIsFreed(t *testing.T) {
	n, c, _, send := fullReplica(t)
	admin := login(t, n)
	admin.choose("small")
	admin.setVBucket(8, mcbp.VBucketActive)
	other := documentOf("other", 150_000)
	other.VBucket = 8
	admin.ok(other)
	for seqno := range uint64(3) {
		send(seqno+1, fmt.Sprint("k", seqno), 20_000)
	}
	early := acknowledged(t, c.untilQuiet())
	assert.Less(t, early, 3*20_000)
	admin.ok(&mcbp.Packet{Opcode: mcbp.OpDelVBucket, VBucket: 8})
	ack := parsed(t, mcbp.ParseBufferAck, c.read())
	assert.Greater(t, early+int(ack.Bytes), 3*20_000)
}

// A producer that does not stop loses its connection before the node stores much more than the
// quota and the buffer.
func TestAProducerThatOverrunsAFullReplicaLosesItsConnection(t *testing.T) {
	_, c, _, send := fullReplica(t)
	for seqno := range uint64(30) {
		send(seqno+1, fmt.Sprint("k", seqno), 1<<20)
	}
	acknowledged(t, c.awaitClosed())
}

// Abort marks count like documents, whether there was a prepare or not.
func TestOverrunningFullReplicaWithAbortsClosesTheConnection(t *testing.T) {
	_, c, opaque, send := fullReplica(t)
	for seqno := range uint64(22) { // fill the quota up to the last half MiB
		send(seqno+1, fmt.Sprint("k", seqno), 1<<20)
	}
	for i := range uint64(4000) {
		key := fmt.Sprintf("\x00%0240d", i)
		m := mcbp.Completion{Opcode: mcbp.OpDCPAbort, VBucket: 7, Opaque: opaque, Prepared: 1, Seqno: 23 + i, Key: []byte(key)}
		_, _ = c.socket.Write(m.Append(nil)) // the node may have closed it
	}
	acknowledged(t, c.awaitClosed())
}
