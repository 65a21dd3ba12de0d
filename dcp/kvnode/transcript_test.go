package kvnode_test

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// transcriptDir has recorded conversations of a manager M with two real engines, C and P, one frame
// per line.
const transcriptDir = "../mcbp/testdata/transcripts"

// line is a line of a recording: a frame, or a comment about what was done.
type line struct {
	from, to byte
	frame    mcbp.Frame
	comment  string
}

func readTranscript(t testing.TB, name string) []line {
	t.Helper()
	file, err := os.Open(filepath.Join(transcriptDir, name+".txt"))
	require.NoError(t, err)
	defer file.Close()
	var lines []line
	for scanner := bufio.NewScanner(file); scanner.Scan(); {
		text := scanner.Text()
		if _, comment, ok := strings.Cut(text, "# "); ok {
			lines = append(lines, line{comment: comment})
			continue
		}
		fields := strings.Fields(text)
		require.Len(t, fields, 3, text)
		raw, err := hex.DecodeString(fields[2])
		require.NoError(t, err)
		lines = append(lines, line{from: fields[1][0], to: fields[1][2], frame: raw})
	}
	return lines
}

var stateComment = regexp.MustCompile(`^(producer|consumer)'s vb (\d+) set (\w+)`)

// stateChange parses a comment about a change of a vbucket's state.
func (l line) stateChange(t testing.TB, whose string) (vb uint16, state mcbp.VBucketState, ok bool) {
	t.Helper()
	m := stateComment.FindStringSubmatch(l.comment)
	if m == nil || m[1] != whose {
		return 0, 0, false
	}
	n, err := strconv.ParseUint(m[2], 10, 16)
	require.NoError(t, err)
	state = parsed(t, mcbp.ParseVBucketState, m[3])
	return uint16(n), state, true
}

// consumerReplay replays the manager's side of a recording to a node, which must send exactly what
// the recorded consumer sent, in the same order.
type consumerReplay struct {
	t     testing.TB
	admin *client
	c     *client
	// uuids are the node's own UUIDs instead of the recorded ones.
	uuids map[string][]byte
	// pending is what the manager sends before the consumer is read again.
	pending []mcbp.Frame
	// asked means that the consumer has asked its producer for something.
	asked bool
}

func TestConsumerMatchesTheRecording(t *testing.T) {
	for _, name := range []string{"add-three", "refused", "close", "close-while-adding", "takeover", "rollback", "end-active"} {
		for _, version := range []kvnode.Version{kvnode.Version80, kvnode.Version72} {
			t.Run(version.String()+"-"+name, func(t *testing.T) {
				n := startNode(t, "n_B@127.0.0.1", func(o *kvnode.Options) { o.Version = version })
				replayConsumer(t, n, version.String()+"-"+name)
			})
		}
	}
}

// In the recording with an early STREAM_END, the consumer never answers. The node only does that
// with the fault.
func TestFaultyConsumerMatchesTheRecording(t *testing.T) {
	plan := fault.New(fault.Options{Kind: fault.EarlyStreamEnd, VB: 35})
	n := startNode(t, "n_B@127.0.0.1", func(o *kvnode.Options) { o.Hooks = plan.For("n_B@127.0.0.1") })
	plan.Arm()
	replayConsumer(t, n, "8.0-end-before-answer")
}

func replayConsumer(t *testing.T, n *kvnode.Node, name string) {
	t.Helper()
	r := &consumerReplay{t: t, admin: login(t, n), uuids: map[string][]byte{}}
	lines := readTranscript(t, name)
	for _, l := range lines {
		if l.to == 'C' && l.frame.Opcode() == mcbp.OpDCPAddStream {
			r.admin.setVBucket(l.frame.VBucket(), mcbp.VBucketReplica)
		}
	}
	if strings.HasSuffix(name, "refused") {
		r.admin.ok(&mcbp.Packet{Opcode: mcbp.OpDelVBucket, VBucket: 901})
		r.admin.setVBucket(33, mcbp.VBucketActive)
	}
	var crowd *client
	for _, l := range lines { // half the buffer, or an older engine's minimum: there was another consumer at first
		if crowd == nil && l.from == 'C' && (isBuffer(l.frame, "6710886") || isBuffer(l.frame, "10485760")) {
			crowd = openDCP(t, n, kvnode.RoleConsumer, "replication:other", "")
		}
	}
	r.c = connect(t, n)
	for _, l := range lines {
		if vb, state, ok := l.stateChange(t, "consumer"); ok {
			r.say()
			r.awaitSettled()
			r.admin.setVBucket(vb, state)
		}
		if strings.HasPrefix(l.comment, "replica was active for a while") {
			r.say()
			r.awaitSettled()
			r.diverge(45, 4)
		}
		switch {
		case l.frame == nil || l.frame.Opcode() == mcbp.OpDCPNoop:
			// The recorded consumer answered NOOPs before or after its current work, by chance.
		case l.to == 'C':
			r.pending = append(r.pending, l.frame)
		case l.from == 'C' && l.frame.Opcode() == mcbp.OpDCPBufferAck:
			return // after five quiet seconds; only NOOPs follow
		case l.from == 'C':
			if crowd != nil && (isBuffer(l.frame, "13421773") || isBuffer(l.frame, "13421772")) {
				crowd.socket.Close()
				crowd = nil
				eventually(t, "the other consumer is gone", func() bool {
					pairs, _ := r.admin.stats("dcp")
					return pairs["eq_dcpq:replication:other:type"] == ""
				})
				if len(r.pending) == 0 && strings.HasPrefix(name, kvnode.Version72.String()) {
					r.awaitSettled() // an older engine sends it with its next reaction
				}
			}
			if first := l.frame.Opcode() == mcbp.OpGetErrorMap || l.frame.Opcode() == mcbp.OpDCPControl; first && !r.asked {
				r.asked = true
				r.sayFirst(int(l.frame.Opaque()[0]) - 1)
			} else {
				r.say()
			}
			r.expect(l.frame)
		}
	}
	r.say()
	r.awaitSettled()
}

func isBuffer(f mcbp.Frame, size string) bool {
	return !f.IsResponse() && f.Opcode() == mcbp.OpDCPControl && string(f.Key()) == "connection_buffer_size" &&
		string(f.Value()) == size
}

func (r *consumerReplay) say() { r.sayFirst(len(r.pending)) }

// sayFirst sends some of the pending frames together. Recorded consumers read one or all of the
// first ADD_STREAMs before they continued, which shows in the numbers of their opaques.
func (r *consumerReplay) sayFirst(n int) {
	if n > 0 {
		r.c.write(slices.Concat(r.pending[:n]...))
		r.pending = r.pending[n:]
	}
}

func (r *consumerReplay) expect(want mcbp.Frame) {
	r.t.Helper()
	got := r.c.read()
	require.Equal(r.t, want.Opcode(), got.Opcode(), "%v instead of %v", got, want)
	if want.Opcode() == mcbp.OpDCPStreamReq {
		want = withUUIDs(want, r.uuids)
	}
	require.Equal(r.t, hex.EncodeToString(want), hex.EncodeToString(got), "%v", want)
}

// withUUIDs replaces a UUID in a STREAM_REQ that a recorded engine made up by the node's own.
// Others stay.
func withUUIDs(f mcbp.Frame, uuids map[string][]byte) mcbp.Frame {
	const at, end = mcbp.HeaderLen + 24, mcbp.HeaderLen + 32
	if mine, ok := uuids[string(f[at:end])]; ok {
		f = bytes.Clone(f)
		copy(f[at:end], mine)
	}
	return f
}

// awaitSettled waits until the node has handled everything that was sent, and checks that it has
// sent nothing more.
func (r *consumerReplay) awaitSettled() {
	r.t.Helper()
	require.Empty(r.t, r.c.untilQuiet())
}

// diverge makes the replica active, writes, and makes it a replica again, so that it has a history
// of its own.
func (r *consumerReplay) diverge(vb uint16, writes int) {
	r.t.Helper()
	r.admin.setVBucket(vb, mcbp.VBucketActive)
	for range writes {
		r.admin.set(vb, "own-"+r.admin.stat("vbucket-seqno", vb, "high_seqno"), "x")
	}
	r.admin.setVBucket(vb, mcbp.VBucketReplica)
	log := r.admin.ok(&mcbp.Packet{Opcode: mcbp.OpGetFailoverLog, VBucket: vb}).Value()
	for _, recorded := range []string{"\x00\x00\x97\x71\x22\x58\xc3\x00", "\x00\x00\xce\x6a\xa7\x4e\xc6\x70"} {
		r.uuids[recorded] = bytes.Clone(log[:8])
	}
}

// producerReplay replays the manager's side of a recording to a node, which must send what the
// recorded producer sent: all answers in the same order, and the messages of each stream in the
// same order. Random values such as UUIDs and CAS are translated or ignored.
type producerReplay struct {
	t     testing.TB
	lines []line
	admin *client
	p     *client
	name  string
	// uuids translates the recorded UUIDs.
	uuids map[string][]byte
	// answers and streams hold the node's output that has not been compared yet.
	answers []mcbp.Frame
	streams map[mcbp.Opaque][]mcbp.Frame
	// marked is the newest marker of each stream; begun counts the markers compared.
	marked map[mcbp.Opaque]mcbp.SnapshotMarker
	begun  map[mcbp.Opaque]int
}

func TestProducerMatchesTheRecording(t *testing.T) {
	files, err := filepath.Glob(filepath.Join(transcriptDir, "*.txt"))
	require.NoError(t, err)
	require.Len(t, files, 16)
	for _, file := range files {
		name := strings.TrimSuffix(filepath.Base(file), ".txt")
		t.Run(name, func(t *testing.T) { replayProducer(t, name) })
	}
}

func replayProducer(t *testing.T, name string) {
	t.Helper()
	n := startNode(t, "n_A@127.0.0.1", func(o *kvnode.Options) {
		if strings.HasPrefix(name, kvnode.Version72.String()) {
			o.Version = kvnode.Version72
		}
	})
	r := &producerReplay{
		t: t, lines: readTranscript(t, name), admin: login(t, n, mcbp.FeatureJSON), p: connect(t, n),
		uuids: map[string][]byte{}, streams: map[mcbp.Opaque][]mcbp.Frame{},
		marked: map[mcbp.Opaque]mcbp.SnapshotMarker{}, begun: map[mcbp.Opaque]int{},
	}
	for _, l := range r.lines {
		if l.to == 'P' && l.frame.Opcode() == mcbp.OpDCPStreamReq && l.frame.VBucket() != 511 {
			r.admin.setVBucket(l.frame.VBucket(), mcbp.VBucketActive)
		}
	}
	for _, l := range r.lines {
		if vb, state, ok := l.stateChange(t, "producer"); ok {
			r.awaitCaughtUp(vb)
			r.admin.setVBucket(vb, state)
		}
		switch {
		case l.frame == nil || l.frame.Opcode() == mcbp.OpDCPNoop:
			// NOOPs come at any time; read answers them.
		case l.to == 'P':
			r.say(l.frame)
		case l.from == 'P' && l.frame.IsResponse():
			r.expectAnswer(l.frame)
		case l.from == 'P':
			r.expectMessage(l.frame)
		}
	}
	r.nothingElse()
}

// say sends a frame of the manager. Documents that were in the recorded stream's first snapshot are
// written before the stream is requested; a stream is closed once it has sent everything, as in the
// recording.
func (r *producerReplay) say(f mcbp.Frame) {
	r.t.Helper()
	switch {
	case f.IsResponse():
	case f.Opcode() == mcbp.OpDCPOpen:
		r.name = string(f.Key())
	case f.Opcode() == mcbp.OpDCPStreamReq:
		r.writeUpTo(f.VBucket(), r.firstSnapshotEnd(f))
		f = withUUIDs(f, r.uuids)
	case f.Opcode() == mcbp.OpDCPCloseStream:
		r.awaitCaughtUp(f.VBucket())
	}
	r.p.write(f)
}

func (r *producerReplay) firstSnapshotEnd(request mcbp.Frame) uint64 {
	for _, l := range r.lines {
		if l.from == 'P' && l.frame.Opcode() == mcbp.OpDCPSnapshotMarker && l.frame.Opaque() == request.Opaque() {
			m := parsed(r.t, mcbp.ParseSnapshotMarker, l.frame)
			return m.End
		}
	}
	return 0
}

// writeUpTo writes the recorded documents of a vbucket up to a seqno, unless they are
// there already.
func (r *producerReplay) writeUpTo(vb uint16, seqno uint64) {
	r.t.Helper()
	for _, l := range r.lines {
		if l.from != 'P' || l.frame.Opcode() != mcbp.OpDCPMutation || l.frame.VBucket() != vb {
			continue
		}
		m := parsed(r.t, mcbp.ParseMutation, l.frame)
		if m.BySeqno <= seqno && m.BySeqno > r.seqno(vb) {
			p := setPacket(vb, string(m.Key[1:]), string(m.Value))
			p.Datatype = m.Datatype
			r.admin.ok(p)
		}
	}
}

func (r *producerReplay) seqno(vb uint16) uint64 {
	return statUint(r.t, r.admin, "vbucket-details", vb, "high_seqno")
}

// awaitCaughtUp waits until the stream of a vbucket, if there is one, has sent everything.
func (r *producerReplay) awaitCaughtUp(vb uint16) {
	r.t.Helper()
	eventually(r.t, "the stream has caught up", func() bool {
		pairs, status := r.admin.stats("dcp-vbtakeover " + utoa(vb) + " " + r.name)
		return status != mcbp.StatusSuccess || pairs["estimate"] == "0"
	})
}

// read reads the node's next frame and files it.
func (r *producerReplay) read() {
	r.t.Helper()
	f := r.p.read()
	switch {
	case f.Opcode() == mcbp.OpDCPNoop && !f.IsResponse():
		r.p.write(mcbp.Response(f, mcbp.StatusSuccess).Frame())
	case f.IsResponse():
		r.answers = append(r.answers, f)
	default:
		r.streams[f.Opaque()] = append(r.streams[f.Opaque()], f)
	}
}

func (r *producerReplay) expectAnswer(want mcbp.Frame) {
	r.t.Helper()
	for len(r.answers) == 0 {
		r.read()
	}
	got := r.answers[0]
	r.answers = r.answers[1:]
	if want.Opcode() == mcbp.OpDCPStreamReq && want.Status() == mcbp.StatusSuccess {
		require.Len(r.t, got, len(want), "%v", got)
		r.uuids[string(want.Value()[:8])] = got.Value()[:8]
		want = bytes.Clone(want)
		copy(want.Value(), got.Value()[:8])
	}
	require.Equal(r.t, hex.EncodeToString(want), hex.EncodeToString(got), "%v", want)
}

// expectMessage compares a stream's next message. How many writes share a snapshot of a live stream
// depends on timing, so only its first marker is compared exactly.
func (r *producerReplay) expectMessage(want mcbp.Frame) {
	r.t.Helper()
	opaque := want.Opaque()
	if want.Opcode() == mcbp.OpDCPSnapshotMarker {
		m := parsed(r.t, mcbp.ParseSnapshotMarker, want)
		r.writeUpTo(want.VBucket(), m.End)
		if r.begun[opaque]++; r.begun[opaque] > 1 {
			return
		}
	}
	got := r.next(opaque)
	for got.Opcode() == mcbp.OpDCPSnapshotMarker {
		m := parsed(r.t, mcbp.ParseSnapshotMarker, got)
		r.marked[opaque] = m
		if want.Opcode() == mcbp.OpDCPSnapshotMarker {
			break
		}
		require.Equal(r.t, mcbp.MarkerV20, m.Version)
		require.Equal(r.t, mcbp.SnapshotMemory, m.Flags)
		got = r.next(opaque)
	}
	if want.Opcode() == mcbp.OpDCPMutation {
		m := parsed(r.t, mcbp.ParseMutation, got)
		require.GreaterOrEqual(r.t, m.BySeqno, r.marked[opaque].Start)
		require.LessOrEqual(r.t, m.BySeqno, r.marked[opaque].End)
		require.NotZero(r.t, m.CAS)
		want, got = withoutChance(want), withoutChance(got)
	}
	require.Equal(r.t, hex.EncodeToString(want), hex.EncodeToString(got), "%v", want)
}

func (r *producerReplay) next(opaque mcbp.Opaque) mcbp.Frame {
	r.t.Helper()
	for len(r.streams[opaque]) == 0 {
		r.read()
	}
	f := r.streams[opaque][0]
	r.streams[opaque] = r.streams[opaque][1:]
	return f
}

// withoutChance removes a mutation's CAS and cache priority.
func withoutChance(f mcbp.Frame) mcbp.Frame {
	f = bytes.Clone(f)
	clear(f[16:mcbp.HeaderLen])
	f[mcbp.HeaderLen+30] = 0
	return f
}

// nothingElse checks that the node has not sent more than the recorded engine.
func (r *producerReplay) nothingElse() {
	r.t.Helper()
	probe := mcbp.Opaque{0xab, 0xcd}
	r.p.write((&mcbp.Packet{Opcode: mcbp.OpDCPNoop, Opaque: probe}).Frame())
	for len(r.answers) == 0 {
		r.read()
	}
	require.Equal(r.t, probe, r.answers[0].Opaque(), "%v", r.answers[0])
	for opaque, left := range r.streams {
		require.Empty(r.t, left, "stream %v", opaque)
	}
}
