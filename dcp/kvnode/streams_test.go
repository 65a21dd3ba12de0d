package kvnode_test

import (
	"encoding/binary"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

func TestOpenNeedsABucketAndItsFeatures(t *testing.T) {
	n := startNode(t, "n0")
	open := mcbp.Open{Name: testLink, Flags: mcbp.OpenFlagsReplicaConsumer, ConsumerName: "n1"}
	status := func(c *client, f mcbp.Frame) mcbp.Status {
		c.write(f)
		return c.read().Status()
	}
	c := enter(t, n)
	assert.Equal(t, mcbp.StatusNoBucket, status(c, mcbp.Open{Name: testLink}.Append(nil)))

	plain := login(t, n)
	assert.Equal(t, mcbp.StatusInvalid, status(plain, open.Append(nil)), "JSON was not negotiated")
	open.ConsumerName = ""
	assert.Equal(t, mcbp.StatusSuccess, status(plain, open.Append(nil)))
	again := (&mcbp.Packet{Opcode: mcbp.OpSelectBucket, Key: []byte(testBucket)}).Frame()
	assert.Equal(t, mcbp.StatusInvalid, status(plain, again), "it keeps its bucket")
}

func TestDCPConnectionsAreListed(t *testing.T) {
	n := startNode(t, "n0")
	admin := login(t, n)
	c := openDCP(t, n, kvnode.RoleConsumer, "replication:n1->n0:default", "n0")
	openDCP(t, n, kvnode.RoleProducer, testLink, "")
	listed := func() map[string]string {
		pairs, status := admin.stats("dcp")
		require.Equal(t, mcbp.StatusSuccess, status)
		return pairs
	}
	assert.Equal(t, "consumer", listed()["eq_dcpq:replication:n1->n0:default:type"])
	assert.Equal(t, "producer", listed()["eq_dcpq:"+testLink+":type"])
	c.socket.Close()
	eventually(t, "the closed one is gone", func() bool { return listed()["eq_dcpq:replication:n1->n0:default:type"] == "" })
}

func TestReusingConnectionNameClosesOldProducerOrConsumer(t *testing.T) {
	n := startNode(t, "n1")
	older := openDCP(t, n, kvnode.RoleProducer, testLink, "")
	openDCP(t, n, kvnode.RoleConsumer, testLink, "n1")
	older.awaitClosed()
}

func TestControls(t *testing.T) {
	p := openDCP(t, startNode(t, "n0"), kvnode.RoleProducer, testLink, "")
	for _, c := range []struct {
		key, value string
		want       mcbp.Status
	}{
		{"enable_noop", "perhaps", mcbp.StatusInvalid},
		{"set_noop_interval", "180", mcbp.StatusSuccess},
		{"set_noop_interval", "0", mcbp.StatusInvalid},
		{"set_noop_interval", "NaN", mcbp.StatusInvalid},
		{"set_noop_interval", "-1", mcbp.StatusInvalid},
	} {
		p.write(mcbp.Control{Key: c.key, Value: c.value}.Append(nil))
		f := p.read()
		assert.Equal(t, mcbp.OpDCPControl, f.Opcode())
		assert.Equal(t, c.want, f.Status(), "%s=%s", c.key, c.value)
	}
}

// pair is two nodes with a replication from the first to the second, and an administrator's
// connection to each.
type pair struct {
	n0, n1 *kvnode.Node
	a, b   *client
	r      *relay
}

// pairOf makes the vbuckets active on n0 and replica on n1.
func pairOf(t *testing.T, vbs ...uint16) *pair {
	t.Helper()
	return pairWith(t, func(*kvnode.Options) {}, vbs...)
}

// pairWith is pairOf for nodes with other options.
func pairWith(t *testing.T, change func(*kvnode.Options), vbs ...uint16) *pair {
	t.Helper()
	p := &pair{n0: startNode(t, "n0", change), n1: startNode(t, "n1", change)}
	p.a, p.b = login(t, p.n0), login(t, p.n1)
	for _, vb := range vbs {
		p.a.setVBucket(vb, mcbp.VBucketActive)
		p.b.setVBucket(vb, mcbp.VBucketReplica)
	}
	p.r = join(t, p.n0, p.n1, testLink)
	return p
}

// same waits until the replica equals the active.
func (p *pair) same(t testing.TB, vb uint16) {
	t.Helper()
	eventually(t, "replica equals active", func() bool {
		for _, key := range []string{"high_seqno", "digest", "uuid"} {
			if p.a.stat("vbucket-digest", vb, key) != p.b.stat("vbucket-digest", vb, key) {
				return false
			}
		}
		return true
	})
}

func (p *pair) stateOn(c *client, vb uint16) string { return c.stat("vbucket", vb, "") }

func TestDeletingTheProducersVBucketEndsItsStreams(t *testing.T) {
	p := pairOf(t, 7)
	p.r.open(7, 0)
	p.a.ok(&mcbp.Packet{Opcode: mcbp.OpDelVBucket, VBucket: 7})
	f, _ := p.r.await("end", 0, isRequest(mcbp.OpDCPStreamEnd, 7))
	end := parsed(t, mcbp.ParseStreamEnd, f)
	assert.Equal(t, mcbp.EndStateChanged, end.Reason)
}

func TestStreamRequestsThatAreRefused(t *testing.T) {
	n := startNode(t, "n0")
	admin := login(t, n)
	admin.setVBucket(1, mcbp.VBucketActive)
	admin.setVBucket(2, mcbp.VBucketReplica)
	p := openDCP(t, n, kvnode.RoleProducer, testLink, "")
	ask := func(r mcbp.StreamRequest) mcbp.Status {
		p.write(r.Append(nil))
		f := p.read()
		require.Equal(t, mcbp.OpDCPStreamReq, f.Opcode())
		return f.Status()
	}
	forever := mcbp.EndSeqnoForever
	for name, c := range map[string]struct {
		want mcbp.Status
		r    mcbp.StreamRequest
	}{
		"replica, takeover": {mcbp.StatusNotMyVBucket, mcbp.StreamRequest{VBucket: 2, End: forever, Flags: 1}},
		"before the snapshot": {
			mcbp.StatusRange, mcbp.StreamRequest{VBucket: 1, Start: 5, SnapStart: 6, SnapEnd: 7, End: forever},
		},
		"a filter":    {mcbp.StatusUnknownCollection, mcbp.StreamRequest{VBucket: 1, End: forever, Value: []byte(`{"collections":["8"]}`)}},
		"a stream id": {mcbp.StatusStreamIDInvalid, mcbp.StreamRequest{VBucket: 1, End: forever, Value: []byte(`{"sid":1}`)}},
		"no JSON":     {mcbp.StatusInvalid, mcbp.StreamRequest{VBucket: 1, End: forever, Value: []byte(`{`)}},
	} {
		assert.Equal(t, c.want, ask(c.r), name)
	}
	filtered := mcbp.StreamRequest{VBucket: 1, End: forever, Value: []byte(`{"collections":["0"],"purge_seqno":"0","later":1}`)}
	assert.Equal(t, mcbp.StatusSuccess, ask(filtered))
	assert.Equal(t, mcbp.StatusKeyExists, ask(mcbp.StreamRequest{VBucket: 1, End: forever}))
}

// Other DCP clients read up to a given seqno.
func TestAStreamEndsAtItsEndSeqno(t *testing.T) {
	n := startNode(t, "n0")
	admin := login(t, n)
	admin.setVBucket(1, mcbp.VBucketActive)
	for i := range 5 {
		admin.set(1, fmt.Sprintf("k%d", i), "v")
	}
	for _, c := range []struct {
		name    string
		request mcbp.StreamRequest
		last    uint64
	}{
		{"end in the middle of a snapshot, which is sent whole", mcbp.StreamRequest{End: 3}, 5},
		{"end at the start", mcbp.StreamRequest{End: 0}, 0},
	} {
		name := c.name
		p := openDCP(t, n, kvnode.RoleProducer, testLink, "")
		c.request.VBucket, c.request.Opaque = 1, mcbp.Opaque{9}
		p.write(c.request.Append(nil))
		require.Equal(t, mcbp.StatusSuccess, p.read().Status(), name)
		var last uint64
		for f := p.read(); f.Opcode() != mcbp.OpDCPStreamEnd; f = p.read() {
			switch f.Opcode() {
			case mcbp.OpDCPSnapshotMarker:
				m := parsed(t, mcbp.ParseSnapshotMarker, f)
				assert.Equal(t, mcbp.MarkerV1, m.Version, "nobody enabled durable writes")
				assert.Equal(t, c.last, m.End, name)
			case mcbp.OpDCPMutation:
				m := parsed(t, mcbp.ParseMutation, f)
				last = m.BySeqno
			}
		}
		assert.Equal(t, c.last, last, name)
		admin.set(1, "k4", "again")
		assert.Empty(t, p.untilQuiet(), "%s: it has ended", name)
		c.request.Opaque = mcbp.Opaque{10}
		p.write(c.request.Append(nil))
		assert.Equal(t, mcbp.StatusSuccess, p.read().Status(), "%s: another may follow", name)
	}
}

// A replica inside a snapshot has no state at which a consumer could stop, so it passes on the end
// of that snapshot.
func TestReplicaForwardsEndSeqnoOfPartialSnapshot(t *testing.T) {
	n := startNode(t, "n1")
	login(t, n).setVBucket(7, mcbp.VBucketReplica)
	in := openDCP(t, n, kvnode.RoleConsumer, testLink, "")
	in.streams(0, mcbp.FailoverEntry{UUID: 1})
	out := openDCP(t, n, kvnode.RoleProducer, "replication:n1->n2:default", "")
	out.stream(mcbp.StreamRequest{VBucket: 7, Opaque: mcbp.Opaque{9}, End: mcbp.EndSeqnoForever})

	marker := func(start, end uint64) {
		in.write(mcbp.SnapshotMarker{VBucket: 7, Opaque: mcbp.Opaque{1}, Start: start, End: end, Flags: mcbp.SnapshotMemory}.Append(nil))
	}
	mutation := func(seqno uint64) {
		m := mcbp.Mutation{VBucket: 7, Opaque: mcbp.Opaque{1}, BySeqno: seqno, RevSeqno: 1, Key: []byte(fmt.Sprintf("\x00k%d", seqno))}
		in.write(m.Append(nil))
	}
	expectMarker := func(start, end uint64) {
		t.Helper()
		m := parsed(t, mcbp.ParseSnapshotMarker, out.read())
		assert.Equal(t, [2]uint64{start, end}, [2]uint64{m.Start, m.End})
	}
	expectMutation := func(seqno uint64) {
		t.Helper()
		m := parsed(t, mcbp.ParseMutation, out.read())
		assert.Equal(t, seqno, m.BySeqno)
	}
	marker(0, 9)
	mutation(2)
	expectMarker(0, 9)
	expectMutation(2)
	mutation(5)
	expectMutation(5)
	mutation(9)
	expectMutation(9)
	marker(10, 12)
	mutation(12)
	expectMarker(12, 12)
	expectMutation(12)
}

func TestTakeoverEstimates(t *testing.T) {
	p := pairOf(t, 7)
	p.a.set(7, "k", "v")
	p.r.open(7, 0)
	eventually(t, "everything sent", func() bool {
		pairs, _ := p.a.stats("dcp-vbtakeover 7 " + testLink)
		return pairs["status"] == "in-memory" && pairs["estimate"] == "0"
	})
	openDCP(t, p.n0, kvnode.RoleConsumer, "replication:n1->n0:default", "n0")
	_, status := p.a.stats("dcp-vbtakeover 7 replication:n1->n0:default")
	assert.Equal(t, mcbp.StatusKeyNotFound, status, "it is a consumer")
}

// progress is what the node reports about a stream of vbucket 7: status, estimate, and what is left
// on disk and in memory.
func (c *client) progress(connection string) string {
	c.t.Helper()
	pairs, status := c.stats("dcp-vbtakeover 7 " + connection)
	require.Equal(c.t, mcbp.StatusSuccess, status)
	return strings.Join([]string{pairs["status"], pairs["estimate"], pairs["backfillRemaining"], pairs["chk_items"]}, " ")
}

// An estimate has three forms, because "not counted yet" must not look like 0.
func TestABackfillEstimateIncludesAStatus(t *testing.T) {
	n := startNode(t, "n0", func(o *kvnode.Options) { o.CheckpointItems = 3 })
	admin := login(t, n)
	admin.setVBucket(7, mcbp.VBucketActive)
	admin.setVBucket(8, mcbp.VBucketActive)
	admin.set(8, "k", "v")
	for i := range 10 {
		admin.set(7, fmt.Sprintf("k%d", i), "v")
	}
	p := openDCP(t, n, kvnode.RoleProducer, testLink, "")
	p.control("enable_sync_writes", "true")
	p.control("max_marker_version", "2.2")
	p.control("connection_buffer_size", "1") // one message at a time
	open := func(vb uint16, start uint64) {
		p.stream(mcbp.StreamRequest{
			VBucket: vb, Opaque: mcbp.Opaque{byte(vb)}, Start: start, SnapStart: start, SnapEnd: start, End: mcbp.EndSeqnoForever,
			VBUUID: statUint(t, admin, "vbucket-seqno", vb, "uuid"),
		})
	}
	open(8, 0)
	m := parsed(t, mcbp.ParseSnapshotMarker, p.read())
	assert.Equal(t, mcbp.MarkerV20, m.Version)
	assert.Equal(t, mcbp.SnapshotMemory|mcbp.SnapshotCheckpoint, m.Flags)

	open(7, 0)
	assert.Equal(t, "calculating-item-count 0 unknown 0", admin.progress(testLink), "the window is full: nobody has looked")
	next := func() mcbp.Frame {
		p.write(mcbp.BufferAck{Bytes: 1000}.Append(nil))
		return p.read()
	}
	nextOf7 := func() mcbp.Frame {
		for {
			if f := next(); f.VBucket() == 7 {
				return f
			}
		}
	}
	m = parsed(t, mcbp.ParseSnapshotMarker, nextOf7())
	assert.Equal(t, mcbp.SnapshotMarker{
		VBucket: 7, Opaque: mcbp.Opaque{7}, Version: mcbp.MarkerV22, End: 10,
		Flags: mcbp.SnapshotDisk | mcbp.SnapshotCheckpoint, MaxVisible: 10,
	}, m)
	assert.Equal(t, "backfilling 10 10 0", admin.progress(testLink))
	admin.set(7, "new", "v")
	assert.Equal(t, "backfilling 11 10 1", admin.progress(testLink), "what came since is in memory")
	for left := 9; left > 0; left-- {
		require.Equal(t, mcbp.OpDCPMutation, nextOf7().Opcode())
		assert.Equal(t, fmt.Sprintf("backfilling %d %d 1", left+1, left), admin.progress(testLink))
	}
	require.Equal(t, mcbp.OpDCPMutation, nextOf7().Opcode())
	assert.Equal(t, "in-memory 1 0 1", admin.progress(testLink))
	require.Equal(t, mcbp.OpDCPSnapshotMarker, nextOf7().Opcode())
	require.Equal(t, mcbp.OpDCPMutation, nextOf7().Opcode())
	assert.Equal(t, "in-memory 0 0 0", admin.progress(testLink))

	// If the consumer is too slow, the stream falls out of the checkpoints.
	for i := range 4 {
		admin.set(7, fmt.Sprintf("late%d", i), "v")
	}
	m = parsed(t, mcbp.ParseSnapshotMarker, nextOf7())
	assert.Equal(t, mcbp.MarkerV22, m.Version)
	assert.Equal(t, "backfilling 4 4 0", admin.progress(testLink))
}

// control sends a CONTROL to a producer.
func (c *client) control(key, value string) {
	c.t.Helper()
	c.write(mcbp.Control{Key: key, Value: value}.Append(nil))
	require.Equal(c.t, mcbp.StatusSuccess, c.read().Status())
}

// untilQuiet returns the stream messages that arrive before the answer to a NOOP.
func (c *client) untilQuiet() (messages []mcbp.Frame) {
	c.t.Helper()
	c.write((&mcbp.Packet{Opcode: mcbp.OpDCPNoop, Opaque: mcbp.Opaque{0xab}}).Frame())
	for {
		f := c.read()
		if f.Opcode() == mcbp.OpDCPNoop && f.IsResponse() {
			return messages
		}
		messages = append(messages, f)
	}
}

// The producer sends while fewer bytes than the buffer's size are outstanding, so one message may
// exceed it, but nothing more.
func TestAProducerStopsWhenTheFlowControlBufferIsFull(t *testing.T) {
	n := startNode(t, "n0")
	admin := login(t, n)
	admin.setVBucket(1, mcbp.VBucketActive)
	for i := range 100 {
		admin.set(1, fmt.Sprintf("k%02d", i), strings.Repeat("x", 100))
	}
	const window = 44 + 5*(24+31+4+100) // a marker and five documents fill it exactly
	p := openDCP(t, n, kvnode.RoleProducer, testLink, "")
	p.control("connection_buffer_size", fmt.Sprint(window))
	p.control("send_stream_end_on_client_close_stream", "true")
	p.stream(mcbp.StreamRequest{VBucket: 1, Opaque: mcbp.Opaque{1}, End: mcbp.EndSeqnoForever})

	outstanding, received, exact := 0, 0, false
	for received < 100 {
		last := 0
		for outstanding < window && received < 100 {
			f := p.read()
			if f.Opcode() == mcbp.OpDCPMutation {
				received++
			}
			last = int(mcbp.FlowControlCost(f))
			require.Equal(t, len(f), last)
			outstanding += last
		}
		require.Less(t, outstanding-last, window)
		exact = exact || outstanding == window
		require.Empty(t, p.untilQuiet(), "nothing goes over a full buffer")
		p.write(mcbp.BufferAck{Bytes: uint32(outstanding)}.Append(nil))
		outstanding = 0
	}
	require.Empty(t, p.untilQuiet())

	require.True(t, exact)

	p.control("connection_buffer_size", "10")
	for i := range 5 {
		admin.set(1, fmt.Sprintf("k%02d", i), "x")
	}
	for seqno := uint64(0); seqno < 105; {
		f := p.read()
		require.Empty(t, p.untilQuiet(), "one message goes over a buffer that is free")
		if f.Opcode() == mcbp.OpDCPMutation {
			m := parsed(t, mcbp.ParseMutation, f)
			seqno = m.BySeqno
		}
		p.write(mcbp.BufferAck{Bytes: 10000}.Append(nil)) // acknowledging more than is outstanding clears the whole count
	}
	p.control("connection_buffer_size", "0")
	for i := range 100 {
		admin.set(1, fmt.Sprintf("k%02d", i), "y")
	}
	last := mcbp.Frame(nil)
	for last == nil || string(last.Key()) != "\x00k99" {
		last = p.read()
	}
}

// Whatever streams are opened and closed: in the end every byte that the producer sent is
// acknowledged, except for less than a fifth of the buffer, which follows after five seconds.
func TestEveryByteIsAcknowledged(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel() // it waits for a timer
	vbs := []uint16{1, 2, 3, 4}
	p := pairOf(t, vbs...)
	for _, vb := range vbs {
		p.r.open(vb, 0)
	}
	value := strings.Repeat("x", 60<<10)
	for i := range 40 {
		for _, vb := range vbs {
			p.a.set(vb, fmt.Sprintf("k%d", i), value)
		}
		if i == 20 {
			p.r.shutStream(2) // bytes that were sent but are no longer wanted count as well
			p.r.open(2, 0)
		}
	}
	for _, vb := range vbs {
		p.same(t, vb)
	}
	const buffer = 13421773
	count := func() (sent, acked int) {
		for _, s := range p.r.frames(0) {
			switch {
			case s.from == kvnode.RoleProducer:
				sent += int(mcbp.FlowControlCost(s.frame))
			case s.frame.Opcode() == mcbp.OpDCPBufferAck:
				acked += int(binary.BigEndian.Uint32(s.frame.Extras()))
			}
		}
		return sent, acked
	}
	sent, acked := count()
	require.Greater(t, acked, 2*buffer/5, "acknowledged while it went on")
	assert.LessOrEqual(t, sent-acked, buffer/5)
	if !long.Enabled {
		return
	}
	eventually(t, "the rest after five seconds", func() bool {
		sent, acked = count()
		return sent == acked
	})
}

func TestNoops(t *testing.T) {
	long.Only(t)
	n := startNode(t, "n0", func(o *kvnode.Options) { o.IdleTimeout = 300 * time.Millisecond })
	admin := login(t, n)
	admin.setVBucket(1, mcbp.VBucketActive)
	p := openDCP(t, n, kvnode.RoleProducer, testLink, "")
	p.control("enable_noop", "true")
	p.control("set_noop_interval", "0.001")
	p.write(mcbp.StreamRequest{VBucket: 1, Opaque: mcbp.Opaque{1}, End: mcbp.EndSeqnoForever}.Append(nil))
	require.Equal(t, mcbp.OpDCPStreamReq, p.read().Opcode(), "none before the first stream")
	for i := range 3 {
		f := p.read()
		require.Equal(t, mcbp.OpDCPNoop, f.Opcode())
		assert.Equal(t, mcbp.Opaque{0x81 + byte(i), 0x96, 0x98, 0}, f.Opaque(), "counted far from the streams")
		p.write(mcbp.Response(f, mcbp.StatusSuccess).Frame())
	}
	require.Equal(t, mcbp.OpDCPNoop, p.read().Opcode())
	assert.Empty(t, p.awaitClosed(), "no second NOOP while the first is unanswered, and the connection closes")
}

// A silent producer is disconnected, however long the consumer was idle.
func TestUnresponsiveProducerIsDisconnected(t *testing.T) {
	long.Only(t)
	n := startNode(t, "n1", func(o *kvnode.Options) { o.IdleTimeout = 200 * time.Millisecond })
	login(t, n).setVBucket(7, mcbp.VBucketReplica)
	c := openDCP(t, n, kvnode.RoleConsumer, testLink, "")
	c.asks(0)
	c.awaitClosed()
}

// Streams from a copy that rolls back end first, because their consumers have changes that are
// about to be removed.
func TestRollbackEndsOutgoingStreams(t *testing.T) {
	n := startNode(t, "n1")
	admin := login(t, n)
	admin.setVBucket(7, mcbp.VBucketActive)
	admin.set(7, "own", "x")
	admin.setVBucket(7, mcbp.VBucketReplica)
	p := openDCP(t, n, kvnode.RoleProducer, "replication:n1->n2:default", "")
	p.write(mcbp.StreamRequest{VBucket: 7, Opaque: mcbp.Opaque{5}, End: mcbp.EndSeqnoForever, Start: 0}.Append(nil))
	for p.read().Opcode() != mcbp.OpDCPMutation {
	}
	c := openDCP(t, n, kvnode.RoleConsumer, testLink, "")
	c.asks(0)
	c.write(mcbp.StreamRequestAnswer{Opaque: mcbp.Opaque{1}, Status: mcbp.StatusRollback}.Append(nil))
	end := parsed(t, mcbp.ParseStreamEnd, p.read())
	assert.Equal(t, mcbp.StreamEnd{VBucket: 7, Opaque: mcbp.Opaque{5}, Reason: mcbp.EndRollback}, end)
	assert.Equal(t, mcbp.Opaque{1}, c.agreeUntil(mcbp.OpDCPStreamReq).Opaque())
}

// The consumer gives up after a few rollbacks in a row.
func TestARollbackWithoutProgressIsAnError(t *testing.T) {
	n := startNode(t, "n1")
	admin := login(t, n)
	admin.setVBucket(7, mcbp.VBucketReplica)
	c := openDCP(t, n, kvnode.RoleConsumer, testLink, "")
	c.asks(0)
	c.write(mcbp.StreamRequestAnswer{Opaque: mcbp.Opaque{1}, Status: mcbp.StatusRollback}.Append(nil))
	f := c.read()
	assert.Equal(t, mcbp.OpDCPAddStream, f.Opcode())
	assert.Equal(t, mcbp.StatusRange, f.Status())
	c.write(mcbp.AddStream{VBucket: 7, Opaque: mcbp.Opaque{0xff, 0, 2, 0xff}}.Append(nil))
	assert.Equal(t, mcbp.OpDCPStreamReq, c.read().Opcode(), "the vbucket is free for another stream")
}

func TestInvalidStreamMessagesAreRefused(t *testing.T) {
	n := startNode(t, "n1")
	admin := login(t, n)
	admin.setVBucket(7, mcbp.VBucketReplica)
	c := openDCP(t, n, kvnode.RoleConsumer, testLink, "")
	c.streams(0, mcbp.FailoverEntry{UUID: 77})
	send := func(f []byte) mcbp.Status {
		c.write(f)
		got := c.read()
		require.Equal(t, f[1], byte(got.Opcode()))
		return got.Status()
	}
	mutation := func(opaque byte, seqno uint64, key string) []byte {
		m := mcbp.Mutation{VBucket: 7, Opaque: mcbp.Opaque{opaque}, BySeqno: seqno, RevSeqno: 1, Key: []byte(key)}
		return m.Append(nil)
	}
	assert.Equal(t, mcbp.StatusRange, send(mutation(1, 1, "\x00k")), "outside a snapshot")
	c.write(mcbp.SnapshotMarker{VBucket: 7, Opaque: mcbp.Opaque{1}, Start: 1, End: 5, Flags: mcbp.SnapshotMemory}.Append(nil))
	assert.Equal(t, mcbp.StatusOpaqueNoMatch, send(mutation(9, 1, "\x00k")))
	assert.Equal(t, mcbp.StatusUnknownCollection, send(mutation(1, 1, "\x08k")))
	assert.Equal(t, mcbp.StatusInvalid, send(mutation(1, 1, "\x00")))
	assert.Equal(t, mcbp.StatusRange, send(mutation(1, 6, "\x00k")), "behind the snapshot")
	c.write(mutation(1, 2, "\x00k"))
	assert.Equal(t, mcbp.StatusRange, send(mutation(1, 2, "\x00k")), "not forward")
	assert.Equal(t, mcbp.StatusRange, send(mcbp.SnapshotMarker{VBucket: 7, Opaque: mcbp.Opaque{1}, Start: 1, End: 1}.Append(nil)),
		"in the past")
	assert.Equal(t, mcbp.StatusStreamNotFound, send(mcbp.StreamEnd{VBucket: 8, Opaque: mcbp.Opaque{1}}.Append(nil)))
	assert.Equal(t, mcbp.StatusOpaqueNoMatch, send(mcbp.StreamEnd{VBucket: 7, Opaque: mcbp.Opaque{2}}.Append(nil)), "a stale end")
	assert.Equal(t, mcbp.StatusNotSupported,
		send((&mcbp.Packet{Opcode: mcbp.OpDCPPrepare, VBucket: 7, Extras: make([]byte, 31), Key: []byte("k")}).Frame()))
	c.write(mcbp.SeqnoMessage{Opcode: mcbp.OpDCPSeqnoAdvanced, VBucket: 7, Opaque: mcbp.Opaque{1}, Seqno: 4}.Append(nil))
	eventually(t, "advanced", func() bool { return statUint(t, admin, "vbucket-seqno", 7, "abs_high_seqno") == 4 })
}
