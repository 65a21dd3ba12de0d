package dcp

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// TestStories runs the stories in testdata/recorded and testdata/states, which cover the rows of
// testdata/ns_server.txt. Where Shearpin behaves differently on purpose, the story says "Differs"
// and how.
//
// A story begins with "connection", "replicator" or "manager", and the rows that it shows. Each
// line after that is an event. Below the dashes is everything the machine does about these events:
// pass or drop for a frame, then the rest, and its state if that has changed. A status or reason
// follows a colon; the default is success, or "state changed". A stream opaque is #N or opaque=HEX.
//
// Events of a connection:
//
//	add|close|takeover VB...            a call; "call close=3 takeover=3" mixes operations
//	stop                                the planned stop
//	live VB...                          adds streams quietly
//	connecting                          the sockets are not joined until "opened"
//	pass DURATION                       time passes
//	hex SIDE                            shows the last frame sent to a side
//	SIDE answers add|close VB [: STATUS]
//	SIDE answers add|close|request|state opaque=HEX [: STATUS]
//	consumer requests VB #N             STREAM_REQ with the stream opaque N
//	producer answers #N [: STATUS]      its answer
//	producer ends VB #N [: REASON]      STREAM_END; "malformed" has no reason field
//	producer sets VB #N STATE           SET_VBUCKET_STATE
//	consumer answers state #N [: STATUS]
//	SIDE sends OPCODE                   another request
//
// Events of a replicator, whose two connections are being opened:
//
//	open [former] consumer|producer     its socket is open; "former": of an earlier connection
//	call                                a call of the manager
//	answer CALL [: VB STATUS]           the connection's answer
//	down SIDE: REASON                   a connection has ended; "restart" starts both again
//	fence
//
// Events of a manager (n1/1 is the second replication from n1; "connections N" sets their number):
//
//	apply|retain|want VB=NODE...        "VB=" closes
//	takeover VB NODE
//	REPLICATION answers [last] [: VB STATUS, ...]   its oldest call, or the newest of all
//	REPLICATION up | gives up | ends VB
//	pass DURATION
//
// A story that begins with "processes" runs on a manager with all its processes: see [processes].
func TestStories(t *testing.T) {
	for _, dir := range []string{"testdata/recorded", "testdata/states"} {
		datadriven.Walk(t, dir, func(t *testing.T, path string) {
			var play *player
			datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
				lines := strings.Split(strings.TrimSpace(d.Input), "\n")
				if d.Cmd == "processes" {
					play = &player{t: t}
					playProcesses(play, lines)
					return strings.Join(play.out, "\n") + "\n"
				}
				if begin, ok := machines[d.Cmd]; ok {
					play = &player{t: t}
					play.event, play.now = begin(play)
					play.state = play.now()
				} else {
					lines = append([]string{eventOf(d)}, lines...)
				}
				play.t, play.out = t, nil
				for _, line := range lines {
					if line != "" {
						play.event(newEvent(t, line))
					}
				}
				if state := play.now(); state != play.state {
					play.state = state
					play.sayf("now: %s", state)
				}
				if len(play.out) == 0 {
					return "nothing\n"
				}
				return strings.Join(play.out, "\n") + "\n"
			})
		})
	}
}

var machines = map[string]func(*player) (func(event), func() string){
	"connection": playConnection, "replicator": playReplicator, "manager": playManager,
}

// player runs one story and records what the machine does.
type player struct {
	t     *testing.T
	event func(event)
	// now describes the machine's state; state is the last description shown.
	now   func() string
	state string
	out   []string
}

func (p *player) sayf(format string, args ...any) {
	p.out = append(p.out, fmt.Sprintf(format, args...))
}

func (p *player) handleAnswer(id callID, err error, errs map[uint16]error) {
	switch {
	case err != nil:
		p.sayf("call %d: %v", id, err)
	case len(errs) == 0:
		p.sayf("call %d: done", id)
	}
	for _, vb := range slices.Sorted(maps.Keys(errs)) {
		p.sayf("call %d: vb %d: %v", id, vb, errs[vb])
	}
}

// event is a line of a story. detail is what follows the colon.
type event struct {
	t      *testing.T
	words  []string
	detail string
}

func newEvent(t *testing.T, line string) event {
	words, detail, _ := strings.Cut(line, ": ")
	return event{t: t, words: strings.Fields(words), detail: detail}
}

func eventOf(d *datadriven.TestData) string {
	words := []string{d.Cmd}
	for _, arg := range d.CmdArgs {
		words = append(words, arg.String())
	}
	return strings.Join(words, " ")
}

// matches reports whether the line begins with these words.
func (e event) matches(words ...string) bool {
	return len(e.words) >= len(words) && slices.Equal(e.words[:len(words)], words)
}

func (e event) number(word string) uint64 {
	n, err := strconv.ParseUint(strings.TrimPrefix(word, "#"), 10, 32)
	require.NoError(e.t, err, "%v", e.words)
	return n
}

func (e event) vb(word string) uint16 { return uint16(e.number(word)) }

// opaque parses #N, a stream's counter, or opaque=HEX.
func (e event) opaque(word string) mcbp.Opaque {
	digits, raw := strings.CutPrefix(word, "opaque=")
	if !raw {
		return streamOpaque(uint32(e.number(word)))
	}
	b, err := hex.DecodeString(digits)
	require.NoError(e.t, err)
	return mcbp.Opaque(b)
}

func (e event) duration() time.Duration {
	d, err := time.ParseDuration(e.words[1])
	require.NoError(e.t, err)
	return d
}

// statusOf finds a status by name.
func (e event) statusOf(name string) mcbp.Status {
	for s := range mcbp.Status(0x100) {
		if name == "" || strings.HasPrefix(s.String(), name+" (") {
			return s
		}
	}
	require.Failf(e.t, "no such status", "%q", name)
	return 0
}

// refusals parses the errors of an answer, as in "1 not my vbucket, 3 close busy". The second is
// the status of a CLOSE_STREAM.
func (e event) refusals() map[uint16]error {
	errs := map[uint16]error{}
	for part := range strings.SplitSeq(e.detail, ", ") {
		vb, status, ok := strings.Cut(part, " ")
		if closing, refused := strings.CutPrefix(status, "close "); refused {
			errs[e.vb(vb)] = &StreamStatusError{Op: mcbp.OpDCPCloseStream, VB: e.vb(vb), Role: RoleConsumer, Status: e.statusOf(closing)}
		} else if ok {
			errs[e.vb(vb)] = e.statusOf(status)
		}
	}
	return errs
}

var (
	operations = map[string]opKind{"add": opAdd, "close": opClose, "takeover": opTakeover}
	sides      = map[string]relay.Side{"consumer": relay.Consumer, "producer": relay.Producer}
	answerable = map[string]mcbp.Opcode{
		"add": mcbp.OpDCPAddStream, "close": mcbp.OpDCPCloseStream, "request": mcbp.OpDCPStreamReq, "state": mcbp.OpDCPSetVBucketState,
	}
	stateNames = map[string]mcbp.VBucketState{"active": mcbp.VBucketActive, "pending": mcbp.VBucketPending}
)

func playConnection(p *player) (func(event), func() string) {
	s := newScript(p.t)
	var counts machineCounts
	s.reported = func(e replicationEffect) {
		switch e := e.(type) {
		case injectEffect:
			text := fmt.Sprintf("to %s: %v vb=%d opaque=%v", roleOf(e.To), e.Frame.Opcode(), e.Frame.VBucket(), e.Frame.Opaque())
			if x := e.Frame.Extras(); len(x) > 0 && x[3] == 1 {
				text += " takeover"
			}
			p.sayf("%s", text)
		case answerEffect:
			p.handleAnswer(e.Call, nil, e.Errs)
		case streamEndedEffect:
			p.sayf("published: the stream of vb %d has ended: %v", e.VB, e.Reason)
		case shutDoneEffect:
			p.sayf("call %d: stopped", e.Call)
		case crashEffect:
			p.sayf("crash: %v", e.Reason)
		}
	}
	event := func(e event) {
		s.t = e.t
		s.play(p, e)
		switch now := s.m.counts; {
		case now.StaleEnds > counts.StaleEnds:
			p.sayf("tolerated: stale end")
		case now.UnknownEnds > counts.UnknownEnds:
			p.sayf("tolerated: unknown end")
		case now.LateAnswers > counts.LateAnswers:
			p.sayf("tolerated: late answer")
		}
		counts = s.m.counts
	}
	return event, func() string {
		var state []string
		for _, v := range s.m.sortedVBuckets() {
			if v.state != streamNone {
				text := fmt.Sprintf("%d %v", v.vb, v.state)
				if v.op != nil && v.op.requested != mcbp.VBucketMissing {
					text += fmt.Sprintf(" (%v requested)", v.op.requested)
				}
				state = append(state, text)
			}
		}
		return cmp.Or(strings.Join(state, ", "), "no streams")
	}
}

// play handles one event of a connection.
func (s *script) play(p *player, e event) {
	from, engine := sides[e.words[0]]
	switch {
	case e.matches("stop"):
		s.calls++
		s.stop(s.calls)
	case e.matches("pass"):
		if s.m.isAwaitingAnswer() { // or there is no tick
			s.pass(e.duration())
		}
	case e.matches("hex"):
		sent := s.sent[sides[e.words[1]]]
		p.sayf("%x", []byte(sent[len(sent)-1]))
	case e.matches("connecting"):
		s.m.phase = phaseConnecting
	case e.matches("opened"):
		s.m.handleOpened(s.now)
		s.perform()
	case e.matches("live"):
		reported := s.reported
		s.reported = nil
		for _, vb := range e.words[1:] {
			s.live(e.vb(vb), uint32(e.vb(vb))+1)
		}
		s.reported = reported
	case e.matches("call"):
		var changes []streamChange
		for _, word := range e.words[1:] {
			kind, vb, _ := strings.Cut(word, "=")
			changes = append(changes, streamChange{VB: e.vb(vb), Kind: operations[kind]})
		}
		s.request(changes...)
	case engine:
		packet := packetOf(e, func(op mcbp.Opcode, vb uint16) mcbp.Frame { return s.last(from, op, vb) })
		verdict := s.m.handleFrame(from, packet.Frame(), s.now)
		p.sayf("%s", map[relay.Verdict]string{relay.Pass: "pass", relay.Drop: "drop"}[verdict])
		s.perform()
	default:
		kind, ok := operations[e.words[0]]
		require.True(e.t, ok, "%v", e.words)
		var vbs []uint16
		for _, vb := range e.words[1:] {
			vbs = append(vbs, e.vb(vb))
		}
		s.call(kind, vbs...)
	}
}

// packetOf returns the frame that an engine sends. last finds the newest request that it got.
func packetOf(e event, last func(op mcbp.Opcode, vb uint16) mcbp.Frame) *mcbp.Packet {
	what := e.words[2]
	switch e.words[1] {
	case "sends":
		for op := range 256 {
			if mcbp.Opcode(op).String() == what {
				return &mcbp.Packet{Opcode: mcbp.Opcode(op)}
			}
		}
		require.Fail(e.t, "no such opcode", "%s", what)
	case "requests":
		return &mcbp.Packet{Opcode: mcbp.OpDCPStreamReq, VBucket: e.vb(what), Opaque: e.opaque(e.words[3]), Extras: make([]byte, 48)}
	case "ends":
		end := &mcbp.Packet{Opcode: mcbp.OpDCPStreamEnd, VBucket: e.vb(what), Opaque: e.opaque(e.words[3]), Extras: make([]byte, 4)}
		if e.detail == "malformed" {
			end.Extras = nil
			return end
		}
		for reason := mcbp.EndReason(0); reason.String() != cmp.Or(e.detail, "state changed"); reason++ {
			require.Less(e.t, reason, mcbp.EndReason(16), "no such reason")
			end.Extras[3] = byte(reason) + 1
		}
		return end
	case "sets":
		return &mcbp.Packet{
			Opcode: mcbp.OpDCPSetVBucketState, VBucket: e.vb(what),
			Opaque: e.opaque(e.words[3]), Extras: []byte{byte(stateNames[e.words[4]])},
		}
	}
	status := e.statusOf(e.detail)
	if strings.HasPrefix(what, "#") {
		return answerOf(mcbp.OpDCPStreamReq, e.opaque(what), status)
	}
	op := answerable[what]
	if !strings.ContainsAny(e.words[3][:1], "0123456789") {
		return answerOf(op, e.opaque(e.words[3]), status)
	}
	return answerTo(last(op, e.vb(e.words[3])), status)
}

func playReplicator(p *player) (func(event), func() string) {
	harness := newReplicatorHarness(p.t)
	var calls callID
	harness.reported = func(e replicationEffect) {
		switch e := e.(type) {
		case joinEffect:
			p.sayf("joins the two sockets")
		case forwardEffect:
			p.sayf("to the connection: call %d", e.Call)
		case replyEffect:
			p.handleAnswer(e.Call, e.Err, e.Errs)
		case publishEffect:
			text := strings.TrimPrefix(fmt.Sprintf("%T", e.Event), "dcp.")
			if crash, ok := e.Event.(ReplicationCrashed); ok {
				text += fmt.Sprintf(": %v, vbuckets %v", crash.Reason, crash.VBs)
			}
			p.sayf("published: %s", text)
		case closeConsumerEffect:
			p.sayf("closes the consumer connection: %v", e.Reason)
		}
	}
	event := func(e event) {
		harness.t = e.t
		switch {
		case e.matches("open", "former"):
			harness.m.handleOpened(e.words[2], new(actors.PID), harness.now)
		case e.matches("open", "consumer"):
			harness.m.handleOpened(RoleConsumer, harness.consumer, harness.now)
		case e.matches("open", "producer"):
			harness.m.handleOpened(RoleProducer, harness.producer, harness.now)
		case e.matches("call"):
			calls++
			harness.request(calls)
		case e.matches("fence"):
			calls++
			harness.m.fence(calls)
		case e.matches("answer"):
			harness.m.handleAnswer(callID(e.number(e.words[1])), e.refusals())
		case e.matches("down"):
			reason, known := map[string]error{"shutdown": actors.Shutdown, "killed": actors.Killed, "fenced": ErrFenced}[e.detail]
			if !known {
				reason = &CrashError{Role: e.words[1], Err: errors.New(e.detail)}
			}
			harness.down(e.words[1], reason)
		case e.matches("restart"):
			harness.restart()
		default:
			require.Fail(e.t, "unknown event", "%v", e.words)
		}
		harness.perform()
	}
	return event, func() string { return "" }
}

func playManager(p *player) (func(event), func() string) {
	h := newManagerHarness(p.t)
	h.reported = func(e managerEffect) {
		switch e := e.(type) {
		case startReplication:
			p.sayf("starts %s", connectionWord(e.key))
		case stopReplication:
			p.sayf("stops %s", connectionWord(e.key))
		case callReplicator:
			var changes []string
			for _, c := range e.changes {
				names := [...]string{
					opAdd: "add", opClose: "close", opTakeover: "takeover", opResume: "resume",
					opResumeTakeover: "takeover", opRollBack: "roll back",
				}
				changes = append(changes, fmt.Sprintf("%s %d", names[c.Kind], c.VB))
			}
			p.sayf("to %s: %s", connectionWord(e.key), strings.Join(changes, ", "))
		case answerManager:
			p.handleAnswer(e.call, e.err, nil)
		case publishManager:
			p.sayf("published: %s", strings.TrimPrefix(fmt.Sprintf("%T", e.event), "dcp."))
		}
	}
	event := func(e event) {
		h.t = e.t
		h.play(e)
		h.perform()
	}
	return event, func() string {
		status := h.m.status()
		var state []string
		for _, vb := range slices.Sorted(maps.Keys(status.Desired)) {
			state = append(state, fmt.Sprintf("%d=%s", vb, status.Desired[vb]))
		}
		text := "wanted " + cmp.Or(strings.Join(state, " "), "nothing")
		for _, r := range status.Links {
			text += fmt.Sprintf("; live from %s %v", connectionWord(replicationKey{r.Producer, r.Conn}), r.Streams)
		}
		return text
	}
}

func connectionWord(key replicationKey) string {
	if key.conn == 0 {
		return key.producer
	}
	return fmt.Sprintf("%s/%d", key.producer, key.conn)
}

// play handles one event of a manager.
func (h *managerHarness) play(e event) {
	streams := map[uint16]string{}
	for _, word := range e.words[1:] {
		if vb, node, ok := strings.Cut(word, "="); ok {
			streams[e.vb(vb)] = node
		}
	}
	switch e.words[0] {
	case "connections":
		h.m.conns = int(e.number(e.words[1]))
	case "apply":
		h.apply(1, "", streams)
	case "retain":
		h.retain(1, "", streams)
	case "want":
		h.want(1, streams)
	case "takeover":
		h.takeover(1, "move", e.vb(e.words[1]), e.words[2])
	case "pass":
		h.now = h.now.Add(e.duration())
		h.m.tick(h.now)
	default:
		node, conn, _ := strings.Cut(e.words[0], "/")
		key := replicationKey{producer: node}
		if conn != "" {
			key.conn = int(e.number(conn))
		}
		h.report(key, e)
	}
}

// report handles an event of a replication.
func (h *managerHarness) report(key replicationKey, e event) {
	switch e.words[1] {
	case "answers":
		i := slices.IndexFunc(h.sent, func(c callReplicator) bool { return c.key == key })
		require.GreaterOrEqual(e.t, i, 0, "%v has no call", key)
		if len(e.words) == 3 {
			i = len(h.sent) - 1
		}
		h.sent[0], h.sent[i] = h.sent[i], h.sent[0]
		errs := e.refusals()
		for vb, err := range errs {
			errs[vb] = h.m.replicationOf(key).wrap(err)
		}
		h.replicatorAnswer(errs, nil)
	case "up":
		h.m.replicationIsUp(key, 1, h.now)
	case "gives":
		h.m.handleReplicationGone(key, errors.New("gave up"), h.now)
	case "ends":
		h.m.handleStreamEnded(key, e.vb(e.words[2]), h.now)
	default:
		require.Fail(e.t, "unknown event", "%v", e.words)
	}
}
