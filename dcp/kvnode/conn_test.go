package kvnode

import (
	"io"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// If a peer sends requests without reading, the node waits instead of buffering more, even on a DCP
// connection, where another goroutine writes.
func TestTheQueueForASlowPeerIsBounded(t *testing.T) {
	n, b := startInside(t, mcbp.VBucketActive)
	const size, requests = 256 << 10, 200
	_, status := b.vb(1).write(mcbp.OpSet, &item{key: "\x00k", value: make([]byte, size)}, 0, time.Now())
	require.Equal(t, mcbp.StatusSuccess, status)

	out := []mcbp.Frame{mcbp.Open{Name: "replication:x", Flags: mcbp.OpenFlagsReplicaProducer}.Append(nil)}
	for range requests {
		out = append(out, (&mcbp.Packet{Opcode: mcbp.OpGet, VBucket: 1, Key: []byte("k")}).Frame())
	}
	socket := say(t, n, out...)

	waiting := func() (bytes int) {
		for _, c := range n.dcpConns() {
			bytes = max(bytes, c.out.len())
		}
		return bytes
	}
	// Start reading only when more is waiting than the sockets can hold; otherwise the node may
	// keep up, and nothing is tested.
	require.Eventually(t, func() bool { return waiting() > size }, time.Minute, time.Millisecond, "it was never slow")
	largest, received := 0, 0
	chunk := make([]byte, 64<<10)
	for received < requests*size {
		largest = max(largest, waiting())
		k, err := socket.Read(chunk)
		require.NoError(t, err)
		received += k
	}
	assert.LessOrEqual(t, largest, outboxLimit+size+mcbp.HeaderLen+4)
}

// For a client that does not read, at most one announcement is being written and one waits, however
// often the configuration changes.
func TestTheNotificationQueueIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &Node{opts: Options{IdleTimeout: time.Minute}, log: slog.New(slog.DiscardHandler), conns: map[*conn]struct{}{}}
		near, far := net.Pipe()
		c := newConn(n, near)
		n.conns[c] = struct{}{}
		c.features.add(mcbp.FeatureClusterMapPushBrief)
		c.announce()
		c.reply(announcement(nil, &clusterConfig{}))
		n.wg.Go(c.flush) // as the reader does with an answer
		synctest.Wait()
		for revision := range int64(100) {
			n.config.Store(&clusterConfig{revision: revision + 1})
			n.announce(nil)
			synctest.Wait()
			require.LessOrEqual(t, c.out.len(), mcbp.HeaderLen+clusterConfigExtras)
		}
		r := newFrameReader(far)
		for _, want := range []byte{0, 1, 100} {
			assert.Equal(t, want, nextFrame(t, r).Extras()[clusterConfigExtras-1])
		}
		synctest.Wait()
		c.out.mu.Lock()
		assert.False(t, c.out.writing, "the newest is told once")
		c.out.mu.Unlock()
		c.close()
		n.wg.Wait()
	})
}

// Clients that have not logged in are not told about configurations, just as they may
// not ask for them.
func TestUnauthenticatedClientsGetNoConfiguration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opts := Options{User: "u", Password: "p", IdleTimeout: time.Minute}
		n := &Node{opts: opts, log: slog.New(slog.DiscardHandler), conns: map[*conn]struct{}{}}
		near, far := net.Pipe()
		c := newConn(n, near)
		n.conns[c] = struct{}{}
		n.wg.Go(c.serve)
		defer n.wg.Wait()
		defer c.close()
		r := newFrameReader(far)
		ask := func(p *mcbp.Packet) mcbp.Frame {
			_, err := far.Write(p.Frame())
			require.NoError(t, err)
			return nextFrame(t, r)
		}
		announceRevision := func(revision int64) {
			n.config.Store(&clusterConfig{revision: revision})
			n.announce(nil)
			synctest.Wait()
		}
		hello := &mcbp.Packet{Opcode: mcbp.OpHello, Value: []byte{0, byte(mcbp.FeatureDuplex), 0, byte(mcbp.FeatureClusterMapPushBrief)}}
		require.Equal(t, hello.Value, ask(hello).Value())
		announceRevision(1)
		login := &mcbp.Packet{Opcode: mcbp.OpSASLAuth, Key: []byte(mechPlain), Value: []byte("\x00u\x00p")}
		f := ask(login)
		require.Equal(t, mcbp.OpSASLAuth, f.Opcode())
		require.Equal(t, mcbp.StatusSuccess, f.Status())
		synctest.Wait()
		announceRevision(2)
		f = nextFrame(t, r)
		assert.Equal(t, mcbp.MagicServerRequest, f.Magic())
		assert.EqualValues(t, 2, f.Extras()[clusterConfigExtras-1], "whoever is in is told, though the HELLO came first")
	})
}

// endOf opens one end of a replication on a node with a bucket of 4 vbuckets, and returns the
// socket and the node's view of it.
func endOf(t *testing.T, flags uint32, state mcbp.VBucketState) (net.Conn, dcpEnd) {
	t.Helper()
	n, _ := startInside(t, state)
	socket := say(t, n, mcbp.Open{Name: "x", Flags: flags}.Append(nil))
	_, err := io.ReadFull(socket, make([]byte, 2*mcbp.HeaderLen))
	require.NoError(t, err)
	return socket, n.dcpConns()[0].end()
}

// sendAll sends the frames and reads until the last one, a NOOP with its own opaque, is answered.
// It counts the answers to op by status.
func sendAll(t *testing.T, socket net.Conn, out []byte, op mcbp.Opcode) map[mcbp.Status]int {
	t.Helper()
	last := mcbp.Opaque{0xab, 1, 2, 3}
	out = (&mcbp.Packet{Opcode: mcbp.OpDCPNoop, Opaque: last}).Append(out)
	written := make(chan error, 1)
	go func() { _, err := socket.Write(out); written <- err }()
	answers := map[mcbp.Status]int{}
	for r := newFrameReader(socket); ; {
		f := nextFrame(t, r)
		switch {
		case f.IsResponse() && f.Opaque() == last:
			require.NoError(t, <-written)
			return answers
		case f.IsResponse() && f.Opcode() == op:
			answers[f.Status()]++
		}
	}
}

// A peer that opens and closes streams without reading cannot fill the node's memory
// with their ends.
func TestUnsentStreamEndsAreBounded(t *testing.T) {
	socket, end := endOf(t, mcbp.OpenFlagProducer, mcbp.VBucketActive)
	out := mcbp.Control{Key: "connection_buffer_size", Value: "1"}.Append(nil)
	out = mcbp.Control{Key: "send_stream_end_on_client_close_stream", Value: "true"}.Append(out)
	const rounds = 1000
	for range rounds {
		out = mcbp.StreamRequest{VBucket: 1, End: mcbp.EndSeqnoForever}.Append(out)
		out = mcbp.CloseStream{VBucket: 1}.Append(out)
	}
	answers := sendAll(t, socket, out, mcbp.OpDCPStreamReq)
	assert.Equal(t, rounds, answers[mcbp.StatusSuccess]+answers[mcbp.StatusTemporaryFailure])
	assert.Positive(t, answers[mcbp.StatusTemporaryFailure])
	assert.LessOrEqual(t, end.(*producer).ready.len(), 20)
}

// A manager that adds and closes streams, with a producer that never answers, cannot fill the
// node's memory with their requests.
func TestUnansweredStreamRequestsAreBounded(t *testing.T) {
	socket, end := endOf(t, 0, mcbp.VBucketReplica)
	c := end.(*consumer)
	c.mu.Lock()
	c.negotiation = negotiation{started: true, finishedOnce: true}
	c.mu.Unlock()
	r := newFrameReader(socket)
	for range 200 {
		for _, out := range [][]byte{mcbp.AddStream{VBucket: 1}.Append(nil), mcbp.CloseStream{VBucket: 1}.Append(nil)} {
			_, err := socket.Write(out)
			require.NoError(t, err)
			f := nextFrame(t, r)
			if f.IsResponse() {
				require.Equal(t, mcbp.StatusSuccess, f.Status())
			} else {
				require.Equal(t, mcbp.OpDCPStreamReq, f.Opcode())
			}
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	assert.LessOrEqual(t, len(c.requests), 4)
}

// repeatingTap handles each GET many times, and records the largest backlog.
type repeatingTap struct {
	times, most int
	session     *Session
}

func (rt *repeatingTap) Accepted(s *Session) Tap { rt.session = s; return rt }

func (rt *repeatingTap) Disk(DiskOp, <-chan struct{}) {}

func (rt *repeatingTap) Receive(f mcbp.Frame) error {
	times := 1
	if f.Opcode() == mcbp.OpGet {
		times = rt.times
	}
	for range times {
		if err := rt.session.Act(f); err != nil {
			return err
		}
		rt.most = max(rt.most, rt.session.c.out.len())
	}
	return nil
}

func (rt *repeatingTap) Send(frames []byte) error { return rt.session.Write(frames) }

func (rt *repeatingTap) Closed() {}

// A fault that repeats a frame cannot fill the node's memory with answers.
func TestResponsesToDuplicatedFrameAreBounded(t *testing.T) {
	const times, size = 300, 64 << 10
	faults := &repeatingTap{times: times}
	n, _ := startInside(t, mcbp.VBucketActive, func(o *Options) { o.Faults = faults })
	r := newFrameReader(say(t, n,
		(&mcbp.Packet{Opcode: mcbp.OpSet, VBucket: 1, Extras: make([]byte, 8), Key: []byte("k"), Value: make([]byte, size)}).Frame(),
		(&mcbp.Packet{Opcode: mcbp.OpGet, VBucket: 1, Key: []byte("k")}).Frame(),
	))
	require.Equal(t, mcbp.OpSelectBucket, nextFrame(t, r).Opcode())
	require.Equal(t, mcbp.StatusSuccess, nextFrame(t, r).Status())
	for range times {
		require.Len(t, nextFrame(t, r).Value(), size)
	}
	require.NoError(t, n.Stop())
	assert.Less(t, faults.most, outboxLimit+size+100)
	assert.Greater(t, faults.most, size)
}
