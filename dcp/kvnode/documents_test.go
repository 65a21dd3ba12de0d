package kvnode_test

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

func withCAS(p *mcbp.Packet, cas uint64) *mcbp.Packet {
	p.CAS = cas
	return p
}

func TestABucketCanStoreValuesUncompressed(t *testing.T) {
	n := startNode(t, "n0", onDisks(t))
	c := login(t, n, mcbp.FeatureSnappy)
	c.ok(&mcbp.Packet{Opcode: mcbp.OpCreateBucket, Key: []byte("flat"), Value: []byte("ep.so\x00compression_mode=off;max_vbuckets=4")})
	c.choose("flat")
	c.setVBucket(1, mcbp.VBucketActive)
	p := setPacket(1, "k", "\x0c\x08abc\x15\x03")
	p.Datatype = mcbp.DatatypeSnappy
	c.ok(p)
	got := c.get(1, "k")
	assert.Zero(t, got.Datatype())
	assert.Equal(t, "abcabcabcabc", string(got.Value()))
}

// Replicas get a compressed value unchanged; a client that did not negotiate compression gets it
// decompressed.
func TestCompressedValuesPassThroughReplications(t *testing.T) {
	const compressed = "\x0c\x08111\x15\x03"
	p := pairOf(t, 7)
	c := login(t, p.n0, mcbp.FeatureSnappy, mcbp.FeatureJSON)
	doc := setPacket(7, "k", compressed)
	doc.Datatype = mcbp.DatatypeSnappy
	c.ok(doc)
	p.r.open(7, 0)
	p.same(t, 7)
	f, _ := p.r.await("the document", 0, isRequest(mcbp.OpDCPMutation, 7))
	assert.Equal(t, mcbp.DatatypeSnappy|mcbp.DatatypeJSON, f.Datatype(), "a number is JSON, whatever the client says")
	assert.Equal(t, compressed, string(f.Value()))
	p.b.setVBucket(7, mcbp.VBucketActive)
	assert.Equal(t, "111111111111", string(p.b.get(7, "k").Value()))

	for features, want := range map[mcbp.Feature]struct {
		datatype mcbp.Datatype
		value    string
	}{
		mcbp.FeatureSnappy: {mcbp.DatatypeSnappy, compressed},
		mcbp.FeatureJSON:   {mcbp.DatatypeJSON, "111111111111"},
		mcbp.FeatureXattr:  {0, "111111111111"},
	} {
		reader := login(t, p.n0, features)
		reader.write(mcbp.Open{Name: "reader", Flags: mcbp.OpenFlagProducer}.Append(nil))
		require.Equal(t, mcbp.StatusSuccess, reader.read().Status())
		reader.stream(mcbp.StreamRequest{VBucket: 7, End: mcbp.EndSeqnoForever})
		require.Equal(t, mcbp.OpDCPSnapshotMarker, reader.read().Opcode())
		f := reader.read()
		assert.Equal(t, want.datatype, f.Datatype(), "%v", features)
		assert.Equal(t, want.value, string(f.Value()), "%v", features)
	}
}

// manualClock is a clock that tests set.
type manualClock struct{ unix atomic.Int64 }

func newHand() *manualClock {
	mc := &manualClock{}
	mc.unix.Store(2_000_000_000)
	return mc
}

func (mc *manualClock) now() time.Time { return time.Unix(mc.unix.Load(), 0) }

// set makes a node use this clock. Its pager runs only when the clock is advanced by an hour.
func (mc *manualClock) set(o *kvnode.Options) { o.Now, o.ExpiryInterval = mc.now, time.Hour }

func expiring(key string, expiry uint32) *mcbp.Packet {
	p := setPacket(7, key, "v")
	binary.BigEndian.PutUint32(p.Extras[4:], expiry)
	return p
}

// Consumers that have negotiated it receive an EXPIRATION, others a deletion in their layout.
func TestStreamsReportExpirations(t *testing.T) {
	mc := newHand()
	n := startNode(t, "n0", mc.set)
	admin := login(t, n)
	admin.setVBucket(7, mcbp.VBucketActive)
	admin.ok(expiring("k", 5))
	mc.unix.Add(5)
	require.Equal(t, mcbp.StatusKeyNotFound, admin.get(7, "k").Status())
	admin.set(7, "d", "v")
	admin.del(7, "d")
	for name, v := range map[string]struct {
		flags   uint32
		control string
		want    mcbp.DeletionVersion
	}{
		"expirations":  {mcbp.OpenFlagsReplicaProducer, "true", mcbp.DeletionByExpiry},
		"switched off": {mcbp.OpenFlagsReplicaProducer, "false", mcbp.DeletionV2},
		"delete times": {mcbp.OpenFlagsReplicaProducer, "", mcbp.DeletionV2},
		"neither":      {mcbp.OpenFlagProducer, "", mcbp.DeletionV1},
	} {
		p := login(t, n, replicationFeatures...)
		p.write(mcbp.Open{Name: "reader", Flags: v.flags}.Append(nil))
		require.Equal(t, mcbp.StatusSuccess, p.read().Status())
		if v.control != "" {
			p.control("enable_expiry_opcode", v.control)
		}
		p.stream(mcbp.StreamRequest{VBucket: 7, End: mcbp.EndSeqnoForever})
		require.Equal(t, mcbp.OpDCPSnapshotMarker, p.read().Opcode())
		m := parsed(t, mcbp.ParseDeletion, p.read())
		assert.Equal(t, "\x00k", string(m.Key), name)
		assert.Equal(t, v.want, m.Version, name)
		assert.EqualValues(t, 2, m.BySeqno, name)
		assert.EqualValues(t, 2, m.RevSeqno, name)
		if v.want != mcbp.DeletionV1 {
			assert.EqualValues(t, mc.unix.Load(), m.DeleteTime, name)
		}
		m = parsed(t, mcbp.ParseDeletion, p.read())
		assert.NotEqual(t, mcbp.DeletionByExpiry, m.Version, "%s: somebody deleted it", name)
	}
}

// The pager finds expired documents that nobody asks for. A replica never expires anything by
// itself; it receives the deletion and passes it on unchanged.
func TestPagerExpiresDocumentsOnlyOnTheActive(t *testing.T) {
	mc := newHand()
	p := pairWith(t, mc.set, 7)
	a, b, r := p.a, p.b, p.r
	r.open(7, 0)
	a.ok(expiring("soon", 10))
	a.ok(expiring("later", 10_000))
	a.set(7, "stays", "v")
	high := func(c *client) uint64 { return statUint(t, c, "vbucket-seqno", 7, "high_seqno") }
	eventually(t, "replicated", func() bool { return high(b) == 3 })
	mc.unix.Add(3600)
	eventually(t, "the pager has come by", func() bool { return high(a) == 4 })
	f, _ := r.await("the expiration", 0, isRequest(mcbp.OpDCPExpiration, 7))
	assert.Equal(t, "\x00soon", string(f.Key()))
	eventually(t, "replicated", func() bool { return high(b) == 4 })
	assert.Equal(t, "2", b.stat("vbucket-details", 7, "num_items"))

	reader := openDCP(t, p.n1, kvnode.RoleProducer, "reader", "")
	reader.control("enable_expiry_opcode", "true")
	reader.write(mcbp.StreamRequest{VBucket: 7, End: mcbp.EndSeqnoForever}.Append(nil))
	for f = reader.read(); string(f.Key()) != "\x00soon"; f = reader.read() {
	}
	assert.Equal(t, mcbp.OpDCPExpiration, f.Opcode())

	r.close()
	mc.unix.Add(9 * 3600)
	eventually(t, "the pager has come by", func() bool { return high(a) == 5 })
	assert.EqualValues(t, 4, high(b), "a replica waits to be told")
	assert.Equal(t, mcbp.StatusKeyNotFound, b.do(&mcbp.Packet{Opcode: mcbp.OpGetReplica, VBucket: 7, Key: []byte("later")}).Status(),
		"but hides what has expired")
	b.setVBucket(7, mcbp.VBucketActive)
	mc.unix.Add(3600)
	eventually(t, "active, it expires by itself", func() bool { return high(b) == 5 })
}

// While the end of a takeover blocks writes, readers no longer see an expired document, but it is
// not deleted yet.
func TestNothingExpiresAtTheEndOfATakeover(t *testing.T) {
	mc := newHand()
	n := startNode(t, "n0", func(o *kvnode.Options) {
		o.Now, o.ExpiryInterval, o.TakeoverMaxTime = mc.now, time.Second, time.Nanosecond
	})
	c := login(t, n)
	c.setVBucket(7, mcbp.VBucketActive)
	c.ok(expiring("k", 5))
	c.setVBucket(8, mcbp.VBucketActive)
	other := expiring("other", 5)
	other.VBucket = 8
	c.ok(other)
	p := takeoverStream(t, n)
	require.Equal(t, mcbp.OpDCPSnapshotMarker, p.read().Opcode())
	require.Equal(t, mcbp.StatusTemporaryFailure, c.do(setPacket(7, "x", "v")).Status())
	mc.unix.Add(5)
	assert.Equal(t, mcbp.StatusKeyNotFound, c.get(7, "k").Status())
	eventually(t, "the pager has come by", func() bool { return c.stat("vbucket-seqno", 8, "high_seqno") == "2" })
	assert.Equal(t, "1", c.stat("vbucket-seqno", 7, "high_seqno"))
}

func TestReplicasServeOnlyReplicaReads(t *testing.T) {
	c := login(t, startNode(t, "n0"))
	c.setVBucket(1, mcbp.VBucketActive)
	c.set(1, "k", "v")
	c.set(1, "gone", "v")
	c.del(1, "gone")
	assert.Equal(t, mcbp.StatusNotMyVBucket, c.do(request(mcbp.OpGetReplica, "k", "")).Status(), "it is active")
	c.setVBucket(1, mcbp.VBucketReplica)
	f := c.ok(request(mcbp.OpGetReplica, "k", ""))
	assert.Equal(t, "v", string(f.Value()))
	assert.Len(t, f.Extras(), 4)
	assert.Equal(t, mcbp.StatusKeyNotFound, c.do(request(mcbp.OpGetReplica, "gone", "")).Status())
	assert.Equal(t, mcbp.StatusKeyNotFound, c.do(request(mcbp.OpGetReplica, "none", "")).Status())
	assert.Equal(t, mcbp.StatusNotMyVBucket, c.get(1, "k").Status())
	c.setVBucket(1, mcbp.VBucketDead)
	assert.Equal(t, mcbp.StatusNotMyVBucket, c.do(request(mcbp.OpGetReplica, "k", "")).Status())
}

func TestObserveSeqno(t *testing.T) {
	c := login(t, startNode(t, "n0"))
	observe := func(uuid uint64) mcbp.Frame {
		return c.do(&mcbp.Packet{Opcode: mcbp.OpObserveSeqno, VBucket: 1, Value: binary.BigEndian.AppendUint64(nil, uuid)})
	}
	assert.Equal(t, mcbp.StatusNotMyVBucket, observe(1).Status())
	c.setVBucket(1, mcbp.VBucketActive)
	c.set(1, "k", "1")
	c.set(1, "k", "2")
	before := statUint(t, c, "vbucket-seqno", 1, "uuid")
	assert.Equal(t, fmt.Sprintf("000001%016x%016x%016x", before, 2, 2), hex.EncodeToString(observe(before).Value()))
	assert.Equal(t, mcbp.StatusKeyNotFound, observe(before+1).Status(), "a history that never was")

	c.setVBucket(1, mcbp.VBucketReplica)
	assert.Equal(t, mcbp.StatusSuccess, observe(before).Status(), "replicas are asked as well")
	c.setVBucket(1, mcbp.VBucketActive)
	c.set(1, "k", "3")
	after := statUint(t, c, "vbucket-seqno", 1, "uuid")
	assert.Equal(t, fmt.Sprintf("010001%016x%016x%016x%016x%016x", after, 3, 3, before, 2), hex.EncodeToString(observe(before).Value()),
		"after a failover: where the old history ended")
	assert.Equal(t, fmt.Sprintf("000001%016x%016x%016x", after, 3, 3), hex.EncodeToString(observe(after).Value()))
	c.setVBucket(1, mcbp.VBucketDead)
	assert.Equal(t, mcbp.StatusNotMyVBucket, observe(after).Status())
}

func request(op mcbp.Opcode, key, value string, extras ...byte) *mcbp.Packet {
	return &mcbp.Packet{Opcode: op, VBucket: 1, Key: []byte(key), Value: []byte(value), Extras: extras}
}

func counter(op mcbp.Opcode, key string, by, initial uint64, expiry uint32) *mcbp.Packet {
	x := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, by), initial)
	return request(op, key, "", binary.BigEndian.AppendUint32(x, expiry)...)
}

// setWith stores a document with flags and an expiry.
func (c *client) setWith(key, value string, flags, expiry uint32, datatype mcbp.Datatype) mcbp.Frame {
	c.t.Helper()
	p := setPacket(1, key, value)
	binary.BigEndian.PutUint32(p.Extras, flags)
	binary.BigEndian.PutUint32(p.Extras[4:], expiry)
	p.Datatype = datatype
	return c.ok(p)
}

// meta is the answer to GET_META: deleted, flags, expiry, revision and datatype, in hex.
func (c *client) meta(key string) string {
	c.t.Helper()
	return hex.EncodeToString(c.ok(request(mcbp.OpGetMeta, key, "", 2)).Extras())
}

// farFuture is an expiry far beyond the end of any test.
const farFuture = 0xf0000000

func TestAppendAndPrepend(t *testing.T) {
	n := startNode(t, "n0")
	c := login(t, n, mcbp.FeatureMutationSeqno, mcbp.FeatureJSON, mcbp.FeatureSnappy)
	c.setVBucket(1, mcbp.VBucketActive)
	assert.Equal(t, mcbp.StatusNotStored, c.do(request(mcbp.OpAppend, "k", "x")).Status())
	assert.Equal(t, mcbp.StatusNotStored, c.do(request(mcbp.OpPrepend, "k", "x")).Status())

	first := c.setWith("k", "[]", 7, farFuture, mcbp.DatatypeJSON)
	f := c.ok(request(mcbp.OpAppend, "k", "b"))
	assert.Equal(t, statUint(t, c, "vbucket-seqno", 1, "uuid"), binary.BigEndian.Uint64(f.Extras()), "the mutation token")
	assert.Equal(t, uint64(2), binary.BigEndian.Uint64(f.Extras()[8:]))
	assert.Greater(t, f.CAS(), first.CAS())
	assert.Equal(t, mcbp.StatusKeyExists, c.do(withCAS(request(mcbp.OpPrepend, "k", "a"), first.CAS())).Status())
	c.ok(withCAS(request(mcbp.OpPrepend, "k", "a"), f.CAS()))
	got := c.get(1, "k")
	assert.Equal(t, "a[]b", string(got.Value()))
	assert.Zero(t, got.Datatype(), "JSON no more")
	assert.Equal(t, "0000000000000007f0000000000000000000000300", c.meta("k"))

	c.setWith("compressed", "\x0c\x08abc\x15\x03", 0, 0, mcbp.DatatypeSnappy)
	more := request(mcbp.OpAppend, "compressed", "\x0c\x08xyz\x15\x03")
	more.Datatype = mcbp.DatatypeSnappy
	c.ok(more)
	assert.Equal(t, "abcabcabcabcxyzxyzxyzxyz", string(c.get(1, "compressed").Value()))
}

func TestCounters(t *testing.T) {
	c := login(t, startNode(t, "n0"), mcbp.FeatureMutationSeqno)
	c.setVBucket(1, mcbp.VBucketActive)
	result := func(p *mcbp.Packet) uint64 {
		t.Helper()
		f := c.ok(p)
		assert.Len(t, f.Extras(), 16)
		return binary.BigEndian.Uint64(f.Value())
	}
	assert.Equal(t, mcbp.StatusKeyNotFound, c.do(counter(mcbp.OpIncrement, "n", 1, 5, math.MaxUint32)).Status())
	assert.EqualValues(t, 5, result(counter(mcbp.OpIncrement, "n", 1, 5, farFuture)))
	assert.EqualValues(t, 8, result(counter(mcbp.OpIncrement, "n", 3, 99, 0)))
	assert.EqualValues(t, 6, result(counter(mcbp.OpDecrement, "n", 2, 0, math.MaxUint32)))
	assert.Equal(t, "6", string(c.get(1, "n").Value()))
	assert.Equal(t, "0000000000000000f0000000000000000000000301", c.meta("n"), "it keeps the expiry it was made with")
	assert.EqualValues(t, 0, result(counter(mcbp.OpDecrement, "n", 7, 0, 0)), "no number is below 0")
	c.setWith("n", "18446744073709551615", 3, 0, 0)
	assert.EqualValues(t, 1, result(counter(mcbp.OpIncrement, "n", 2, 0, 0)), "round it goes")
	assert.Equal(t, []byte{0, 0, 0, 3}, c.get(1, "n").Extras())

	for _, text := range []string{"", "x", "-1", "1.0", " 1", "18446744073709551616"} {
		c.set(1, "text", text)
		assert.Equal(t, mcbp.StatusNotANumber, c.do(counter(mcbp.OpIncrement, "text", 1, 0, 0)).Status(), "%q", text)
	}
}

func TestTouchChangesOnlyTheExpiry(t *testing.T) {
	c := login(t, startNode(t, "n0"), mcbp.FeatureJSON)
	c.setVBucket(1, mcbp.VBucketActive)
	expiry := binary.BigEndian.AppendUint32(nil, farFuture)
	first := c.setWith("k", "[]", 7, 0, mcbp.DatatypeJSON)
	f := c.ok(request(mcbp.OpTouch, "k", "", expiry...))
	assert.Greater(t, f.CAS(), first.CAS())
	assert.Empty(t, f.Value())
	assert.Empty(t, f.Extras())
	assert.Equal(t, "0000000000000007f0000000000000000000000201", c.meta("k"))
	again := c.ok(request(mcbp.OpTouch, "k", "", expiry...))
	assert.Equal(t, f.CAS(), again.CAS(), "it has that expiry already")

	f = c.ok(request(mcbp.OpGetAndTouch, "k", "", 0, 0, 0, 0))
	assert.Equal(t, "[]", string(f.Value()))
	assert.Equal(t, []byte{0, 0, 0, 7}, f.Extras())
	assert.Equal(t, mcbp.DatatypeJSON, f.Datatype())
	assert.Greater(t, f.CAS(), again.CAS())
	assert.Equal(t, f.CAS(), c.get(1, "k").CAS())
	assert.Equal(t, "000000000000000700000000000000000000000301", c.meta("k"))
	assert.Equal(t, "3", c.stat("vbucket-seqno", 1, "high_seqno"))
}

// Quiet commands are only answered for unexpected outcomes, in the order of the requests.
func TestQuietCommands(t *testing.T) {
	c := login(t, startNode(t, "n0"))
	c.setVBucket(1, mcbp.VBucketActive)
	store := make([]byte, 8)
	c.set(1, "k", "v")
	c.set(1, "n", "1")
	type said struct {
		op     mcbp.Opcode
		status mcbp.Status
	}
	var out []byte
	for _, p := range []*mcbp.Packet{
		request(mcbp.OpGetQ, "none", ""), request(mcbp.OpGetQ, "k", ""),
		request(mcbp.OpGetKQ, "none", ""), request(mcbp.OpGetKQ, "k", ""),
		request(mcbp.OpGetAndTouchQ, "none", "", 0, 0, 0, 0), request(mcbp.OpGetAndTouchQ, "k", "", 0, 0, 0, 0),
		request(mcbp.OpSetQ, "s", "1", store...), withCAS(request(mcbp.OpSetQ, "s", "2", store...), 1),
		request(mcbp.OpAddQ, "a", "1", store...), request(mcbp.OpAddQ, "a", "2", store...),
		request(mcbp.OpReplaceQ, "a", "3", store...), request(mcbp.OpReplaceQ, "none", "3", store...),
		request(mcbp.OpAppendQ, "a", "4"), request(mcbp.OpAppendQ, "none", "4"),
		request(mcbp.OpPrependQ, "a", "5"), request(mcbp.OpPrependQ, "none", "5"),
		counter(mcbp.OpIncrementQ, "n", 4, 0, 0), counter(mcbp.OpIncrementQ, "none", 4, 0, math.MaxUint32),
		counter(mcbp.OpDecrementQ, "n", 2, 0, 0), counter(mcbp.OpDecrementQ, "none", 4, 0, math.MaxUint32),
		request(mcbp.OpDeleteQ, "s", ""), request(mcbp.OpDeleteQ, "none", ""),
		{Opcode: mcbp.OpNoop},
		{Opcode: mcbp.OpQuitQ},
		{Opcode: mcbp.OpNoop},
	} {
		out = p.Append(out)
	}
	c.write(out)
	var heard []said
	for _, f := range c.awaitClosed() {
		heard = append(heard, said{f.Opcode(), f.Status()})
		if f.Opcode() == mcbp.OpGetKQ {
			assert.Equal(t, "k", string(f.Key()))
		}
	}
	assert.Equal(t, []said{
		{mcbp.OpGetQ, 0},
		{mcbp.OpGetKQ, 0},
		{mcbp.OpGetAndTouchQ, 0},
		{mcbp.OpSetQ, mcbp.StatusKeyExists},
		{mcbp.OpAddQ, mcbp.StatusKeyExists},
		{mcbp.OpReplaceQ, mcbp.StatusKeyNotFound},
		{mcbp.OpAppendQ, mcbp.StatusNotStored},
		{mcbp.OpPrependQ, mcbp.StatusNotStored},
		{mcbp.OpIncrementQ, mcbp.StatusKeyNotFound},
		{mcbp.OpDecrementQ, mcbp.StatusKeyNotFound},
		{mcbp.OpDeleteQ, mcbp.StatusKeyNotFound},
		{mcbp.OpNoop, 0},
	}, heard)
}

func TestQuietCommandsBehaveLikeNormalOnes(t *testing.T) {
	c := login(t, startNode(t, "n0"), mcbp.FeatureCollections)
	c.setVBucket(1, mcbp.VBucketActive)
	store := make([]byte, 8)
	for _, p := range []*mcbp.Packet{
		request(mcbp.OpSetQ, "\x00k", "b", store...), request(mcbp.OpAppendQ, "\x00k", "c"), request(mcbp.OpPrependQ, "\x00k", "a"),
		request(mcbp.OpAddQ, "\x00gone", "", store...), request(mcbp.OpDeleteQ, "\x00gone", ""),
		counter(mcbp.OpIncrementQ, "\x00n", 0, 7, 0), counter(mcbp.OpDecrementQ, "\x00n", 3, 0, 0),
	} {
		c.write(p.Frame())
	}
	f := c.ok(request(mcbp.OpGetK, "\x00k", ""))
	assert.Equal(t, "abc", string(f.Value()))
	assert.Equal(t, "\x00k", string(f.Key()), "as it was asked for")
	assert.Equal(t, "4", string(c.get(1, "\x00n").Value()))
	assert.Equal(t, mcbp.StatusKeyNotFound, c.get(1, "\x00gone").Status())
	assert.Equal(t, "7", c.stat("vbucket-seqno", 1, "high_seqno"))
}
