package fault

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Action is what a rule does to the frames that trigger it. All actions are types of this package.
type Action interface {
	fmt.Stringer
	// check returns an error if the action cannot apply to the frames that m selects.
	check(m Match) error
	// handleReceived applies the action to a frame that the node has read. handleSent applies it to
	// a frame that the node is about to write. An error ends the connection.
	handleReceived(t *tap, f *Fault, of *observedFrame) error
	handleSent(t *tap, f *Fault, of *observedFrame) error
}

// stall blocks the observed frame for the duration d, or until the rule is removed if d is 0. Later
// frames in the same direction wait behind it.
func (t *tap) stall(f *Fault, of *observedFrame, d time.Duration) {
	if of.way == Received {
		t.s.Settle()
	}
	f.wait(d, t.s.Done())
}

// Delay delays a frame, and everything behind it in the same direction, as a slow network does.
type Delay struct {
	For time.Duration
}

func (d Delay) String() string { return fmt.Sprintf("delay for %v", d.For) }

func (d Delay) check(Match) error { return positive("Do.For", d.For) }

func (d Delay) handleReceived(t *tap, f *Fault, of *observedFrame) error {
	return d.handleSent(t, f, of)
}

func (d Delay) handleSent(t *tap, f *Fault, of *observedFrame) error {
	t.stall(f, of, d.For)
	return t.pass(of)
}

func positive(field string, d time.Duration) error {
	if d <= 0 {
		return &RuleError{field, d, "must be positive"}
	}
	return nil
}

func notNegative[N int | time.Duration](field string, n N) error {
	if n < 0 {
		return &RuleError{field, n, "must not be negative"}
	}
	return nil
}

func atMost(field string, n, most int) error {
	if n < 0 || n > most {
		return &RuleError{field, n, fmt.Sprintf("must be 0 to %d", most)}
	}
	return nil
}

// Drop discards a frame. The node never sees a dropped incoming frame, and believes that it has
// sent a dropped outgoing frame.
type Drop struct{}

func (Drop) String() string { return "drop" }

func (Drop) check(Match) error { return nil }

func (Drop) handleReceived(*tap, *Fault, *observedFrame) error { return nil }

func (Drop) handleSent(*tap, *Fault, *observedFrame) error { return nil }

// Duplicate repeats a frame once, or Copies times.
type Duplicate struct {
	Copies int
}

// maxCopies limits how many times Duplicate may repeat a frame.
const maxCopies = 1000

func (d Duplicate) String() string { return fmt.Sprintf("duplicate %d times", max(d.Copies, 1)) }

func (d Duplicate) check(Match) error { return atMost("Do.Copies", d.Copies, maxCopies) }

func (d Duplicate) handleReceived(t *tap, f *Fault, of *observedFrame) error {
	return d.handleSent(t, f, of)
}

func (d Duplicate) handleSent(t *tap, _ *Fault, of *observedFrame) error {
	for range max(d.Copies, 1) + 1 {
		if err := t.pass(of); err != nil {
			return err
		}
	}
	return nil
}

// Hold makes a frame wait for another frame. It blocks the frame, and everything behind it in the
// same direction, until a frame that matches the Until field is sent or received. That may happen
// on any connection of any node that uses the script.
//
// Held frames and Until matches are paired in order, counting from when the rule was added: the
// first held frame waits for the first match, the second for the second, and so on. A frame whose
// match has already happened is not blocked at all.
type Hold struct {
	Until Match
	// AtMost is the timeout for the wait, after which the frame is released anyway. 0 means 30 s.
	AtMost time.Duration
}

const defaultHold = 30 * time.Second

func (h Hold) String() string { return fmt.Sprintf("hold until %v passed", h.Until.Opcodes) }

func (h Hold) check(Match) error {
	return cmp.Or(notNegative("Do.AtMost", h.AtMost), h.Until.check("Do.Until"))
}

func (h Hold) handleReceived(t *tap, f *Fault, of *observedFrame) error {
	return h.handleSent(t, f, of)
}

func (h Hold) handleSent(t *tap, f *Fault, of *observedFrame) error {
	if of.way == Received {
		t.s.Settle()
	}
	f.hold(of.firings, h.AtMost, t.s.Done())
	return t.pass(of)
}

// hold implements the wait of a [Hold]. It blocks until the given number of frames have matched
// [Hold].Until, counting from when f was added to the script. It returns early if the timeout
// expires, f is removed, or done is closed.
func (f *Fault) hold(frames int, atMost time.Duration, done <-chan struct{}) {
	timer := time.NewTimer(cmp.Or(atMost, defaultHold))
	defer timer.Stop()
	for {
		f.script.mu.Lock()
		passed, changed := f.passed, f.changed
		f.script.mu.Unlock()
		if passed >= frames {
			return
		}
		select {
		case <-changed:
		case <-timer.C:
			return
		case <-f.removed:
			return
		case <-done:
			return
		}
	}
}

// StopReading makes the node stop reading from a connection until the rule is removed. The matching
// frame is not handled until then either. The node still sends.
type StopReading struct{}

func (StopReading) String() string { return "stop reading" }

func (StopReading) check(m Match) error { return requireDirection(m, Received) }

func (StopReading) adapt(m *Match) { m.Direction = Received }

func (StopReading) handleReceived(t *tap, f *Fault, of *observedFrame) error {
	t.stall(f, of, 0)
	return t.pass(of)
}

func (StopReading) handleSent(t *tap, _ *Fault, of *observedFrame) error { return t.pass(of) }

// requireDirection returns an error if m selects the direction opposite to way.
func requireDirection(m Match, way Direction) error {
	if m.Direction == way.opposite() {
		return &RuleError{"Match.Direction", m.Direction, fmt.Sprintf("this action is for frames %v", way)}
	}
	return nil
}

// Pause pauses the whole node, as [kvnode.Node.Pause] does. If the matching frame is incoming, the
// node pauses before handling it. If it is outgoing, the node pauses after sending it. A node that
// is already paused is not affected.
//
// The For field is the length of the pause; 0 means no limit. The pause also ends when the node is
// resumed explicitly, or when the rule is removed.
type Pause struct {
	For time.Duration
}

func (p Pause) String() string {
	if p.For == 0 {
		return "pause the node"
	}
	return fmt.Sprintf("pause the node for %v", p.For)
}

func (p Pause) check(Match) error { return notNegative("Do.For", p.For) }

func (p Pause) pause(t *tap, f *Fault) {
	f.script.mu.Lock()
	defer f.script.mu.Unlock()
	if f.gone {
		return
	}
	resume := t.s.Pause()
	if resume == nil {
		return
	}
	if last := f.undo[t.s.Node()]; last != nil {
		last()
	}
	f.undo[t.s.Node()] = resume
	if p.For > 0 {
		timer := time.AfterFunc(p.For, resume)
		f.undo[t.s.Node()] = func() { timer.Stop(); resume() }
	}
}

func (p Pause) handleReceived(t *tap, f *Fault, of *observedFrame) error {
	t.s.Settle()
	p.pause(t, f)
	return t.pass(of)
}

func (p Pause) handleSent(t *tap, f *Fault, of *observedFrame) error {
	err := t.pass(of)
	p.pause(t, f)
	return err
}

// Answer makes a request fail with the given Status. If the rule matches an incoming request, the
// node refuses the request without handling it. If the rule matches an outgoing answer, only the
// answer is replaced: the request has taken effect, but the node reports a failure.
type Answer struct {
	Status mcbp.Status
	// Message is an optional explanation, which is sent as the answer's value.
	Message string
}

func (a Answer) String() string { return fmt.Sprintf("answer %v", a.Status) }

func (a Answer) to(f mcbp.Frame) mcbp.Frame {
	answer := mcbp.Response(f, a.Status)
	answer.Value = []byte(a.Message)
	return answer.Frame()
}

func (a Answer) check(m Match) error {
	if m.Direction == Sent && m.Frames == Requests {
		return &RuleError{"Match.Frames", m.Frames, "the node does not answer its own requests"}
	}
	return nil
}

func (a Answer) adapt(m *Match) {
	if m.Direction == Sent {
		m.Frames = Answers
	}
}

func (a Answer) applies(of *observedFrame, _ *Match) bool {
	return of.way == Received || of.frame.IsResponse()
}

func (a Answer) handleReceived(t *tap, f *Fault, of *observedFrame) error {
	if of.frame.IsResponse() {
		return a.handleSent(t, f, of)
	}
	t.s.Reply(a.to(of.frame))
	return nil
}

func (a Answer) handleSent(t *tap, _ *Fault, of *observedFrame) error {
	return t.passAs(of, a.to(of.frame))
}

// NoAnswer lets the node handle a request and suppresses the answer.
type NoAnswer struct{}

func (NoAnswer) String() string { return "no answer" }

func (NoAnswer) check(m Match) error {
	const why = "only requests are answered; to lose an answer, drop it"
	switch {
	case m.Frames == Answers:
		return &RuleError{"Match.Frames", m.Frames, why}
	case m.Statuses != nil:
		return &RuleError{"Match.Statuses", m.Statuses, why}
	}
	return requireDirection(m, Received)
}

func (NoAnswer) adapt(m *Match) { m.Direction, m.Frames = Received, Requests }

func (NoAnswer) handleReceived(t *tap, _ *Fault, of *observedFrame) error {
	t.memory.mute(of.frame)
	return t.pass(of)
}

func (NoAnswer) handleSent(t *tap, _ *Fault, of *observedFrame) error { return t.pass(of) }

// sendOnly restricts an action to outgoing frames. Actions such as [Garbage] and [Truncate] embed
// it.
type sendOnly struct{}

func (sendOnly) adapt(m *Match) { m.Direction = Sent }

func (sendOnly) handleReceived(t *tap, _ *Fault, of *observedFrame) error { return t.pass(of) }

// Trickle sends a frame a few bytes at a time.
type Trickle struct {
	sendOnly
	// Bytes is the number of bytes per write; 0 means 1.
	Bytes int
	// Every is the interval between writes; 0 means 1 ms.
	Every time.Duration
}

func (a Trickle) String() string {
	return fmt.Sprintf("trickle %d bytes every %v", max(a.Bytes, 1), a.every())
}

func (a Trickle) every() time.Duration { return cmp.Or(a.Every, time.Millisecond) }

func (a Trickle) check(m Match) error {
	return cmp.Or(notNegative("Do.Bytes", a.Bytes), notNegative("Do.Every", a.Every), requireDirection(m, Sent))
}

func (a Trickle) handleSent(t *tap, f *Fault, of *observedFrame) error {
	rest := of.frame
	for n := max(a.Bytes, 1); len(rest) > n; rest = rest[n:] {
		if err := t.s.Write(rest[:n]); err != nil {
			return err
		}
		f.wait(a.every(), t.s.Done())
	}
	return t.passAs(of, rest)
}

// Garbage sends random bytes instead of a frame. The bytes are the same in every run of a script.
type Garbage struct {
	sendOnly
	// Bytes is how many bytes to send; 0 means the length of the frame.
	Bytes int
}

// maxGarbage is the maximum number of bytes that Garbage sends. It exceeds the largest frame that
// any peer should accept.
const maxGarbage = 64 << 20

func (a Garbage) String() string {
	if a.Bytes == 0 {
		return "garbage"
	}
	return fmt.Sprintf("%d bytes of garbage", a.Bytes)
}

func (a Garbage) check(m Match) error {
	return cmp.Or(atMost("Do.Bytes", a.Bytes, maxGarbage), requireDirection(m, Sent))
}

func (a Garbage) handleSent(t *tap, f *Fault, of *observedFrame) error {
	n := cmp.Or(a.Bytes, len(of.frame))
	random := rand.NewChaCha8([32]byte{byte(f.script.seed), byte(f.id), byte(of.firings)})
	scrap := make([]byte, n)
	_, _ = random.Read(scrap) // never fails
	scrap[0] &= 0x7f          // 0xxxxxxx
	scrap[0] |= 0x40          // 01xxxxxx: not the start of any magic
	return t.s.Write(scrap)
}

// Damage inverts the last byte of a frame, such as the data in an answer to GET_FILE_FRAGMENT.
type Damage struct{ sendOnly }

func (Damage) String() string { return "damage" }

func (Damage) check(m Match) error { return requireDirection(m, Sent) }

func (Damage) handleSent(t *tap, _ *Fault, of *observedFrame) error {
	damaged := slices.Clone(of.frame)
	damaged[len(damaged)-1] ^= 0xff
	return t.passAs(of, damaged)
}

// Truncate sends the first bytes of a frame, and then closes the connection.
type Truncate struct {
	sendOnly
	// Bytes is the number of bytes to send, at most the whole frame. 0 means all but the last byte.
	Bytes int
}

func (a Truncate) String() string {
	if a.Bytes == 0 {
		return "truncate by a byte"
	}
	return fmt.Sprintf("truncate to %d bytes", a.Bytes)
}

func (a Truncate) check(m Match) error {
	return cmp.Or(notNegative("Do.Bytes", a.Bytes), requireDirection(m, Sent))
}

func (a Truncate) handleSent(t *tap, _ *Fault, of *observedFrame) error {
	n := cmp.Or(a.Bytes, len(of.frame)-1)
	if err := t.s.Write(of.frame[:min(n, len(of.frame))]); err != nil {
		return err
	}
	t.s.Finish()
	return nil
}

// HugeLength sends a frame whose header claims a huge body. The body itself is unchanged.
type HugeLength struct {
	sendOnly
	// Body is the claimed length in bytes; 0 means 4 GiB minus one.
	Body uint32
}

func (a HugeLength) String() string { return fmt.Sprintf("a body of %d bytes", a.body()) }

func (a HugeLength) body() uint32 { return cmp.Or(a.Body, math.MaxUint32) }

func (a HugeLength) check(m Match) error { return requireDirection(m, Sent) }

func (a HugeLength) handleSent(t *tap, _ *Fault, of *observedFrame) error {
	f := slices.Clone(of.frame)
	binary.BigEndian.PutUint32(f[8:], a.body())
	return t.passAs(of, f)
}

// Opaque replaces a frame's opaque.
type Opaque struct {
	To mcbp.Opaque
}

func (a Opaque) String() string { return fmt.Sprintf("opaque %v", a.To) }

func (a Opaque) check(Match) error { return nil }

func (a Opaque) handleReceived(t *tap, f *Fault, of *observedFrame) error {
	return a.handleSent(t, f, of)
}

func (a Opaque) handleSent(t *tap, _ *Fault, of *observedFrame) error {
	return t.passAs(of, withOpaque(of.frame, a.To))
}

func withOpaque(f mcbp.Frame, o mcbp.Opaque) mcbp.Frame {
	f = slices.Clone(f)
	copy(f[12:16], o[:])
	return f
}

// StaleOpaque replaces a frame's opaque with an outdated one. A stream message gets the opaque of
// the vbucket's previous stream. Any other frame gets the opaque of the previous frame with the
// same opcode. The rule does not fire until it has seen such an earlier opaque.
type StaleOpaque struct{}

func (StaleOpaque) String() string { return "stale opaque" }

func (StaleOpaque) check(Match) error { return nil }

func (StaleOpaque) applies(of *observedFrame, _ *Match) bool { return of.hasBefore }

func (a StaleOpaque) handleReceived(t *tap, f *Fault, of *observedFrame) error {
	return a.handleSent(t, f, of)
}

func (StaleOpaque) handleSent(t *tap, _ *Fault, of *observedFrame) error {
	return t.passAs(of, withOpaque(of.frame, of.before))
}

// errClosed ends a connection that a rule has closed.
var errClosed = errors.New("fault: closed by a rule")

// How is a way to close a connection.
type How uint8

const (
	// FIN closes the connection gracefully: the peer reads everything sent before, and then EOF.
	FIN How = iota
	// RST resets the connection: the peer reads an error, and may lose data that was sent before.
	RST
	// Half closes only the node's sending side: the peer reads EOF but may keep writing, and the
	// node keeps reading. Anything that the node sends afterwards is lost.
	Half
)

var howNames = [...]string{FIN: "FIN", RST: "RST", Half: "half"}

// String returns "FIN", "RST" or "half", for printing rules and recorded faults.
func (h How) String() string { return nameOf(howNames[:], h) }

// Close closes the connection instead of handling or sending the matching frame. With [Half], only
// the sending side is closed, and the node goes on handling the frames that it receives.
type Close struct {
	How How
}

func (c Close) String() string { return fmt.Sprintf("close (%v)", c.How) }

func (c Close) check(Match) error {
	if int(c.How) >= len(howNames) {
		return &RuleError{"Do.How", c.How, "unknown value"}
	}
	return nil
}

func (c Close) close(t *tap) error {
	switch c.How {
	case FIN:
		t.s.Finish()
	case RST:
		t.s.Reset()
		return errClosed
	case Half:
		t.s.HalfClose()
	}
	return nil
}

func (c Close) handleReceived(t *tap, _ *Fault, of *observedFrame) error {
	t.s.Settle()
	if err := c.close(t); err != nil || c.How == FIN {
		return err
	}
	return t.pass(of)
}

func (c Close) handleSent(t *tap, _ *Fault, _ *observedFrame) error { return c.close(t) }

// Cut resets every matching connection at once, and every new one as soon as it matches, until the
// rule is removed. The rule's Match must not have conditions on frames.
type Cut struct{}

func (Cut) String() string { return "cut" }

func (Cut) check(m Match) error { return m.checkNoFrames("Cut applies to connections, not to frames") }

func (Cut) adapt(m *Match) { m.Direction = Received }

func (Cut) handleReceived(t *tap, _ *Fault, _ *observedFrame) error {
	t.s.Reset()
	return errClosed
}

func (Cut) handleSent(t *tap, _ *Fault, of *observedFrame) error { return t.pass(of) }

// cut resets an existing connection if it matches.
func (f *Fault) cut(t *tap) bool {
	who := t.who.Load()
	if !f.match.fitsConnection(who) {
		return false
	}
	of := observedFrame{who: who}
	if f.strike(of.connection()) == 0 {
		return false
	}
	t.s.Reset()
	return true
}

// connection returns a [Strike] that identifies only the connection, and no frame. It is the record
// for a fault such as [Cut], which hits a whole connection without being triggered by a frame.
func (of *observedFrame) connection() Strike {
	return Strike{
		Node: of.who.node, Bucket: of.who.bucket, Connection: of.who.name, Peer: of.who.peer, Role: of.who.role, VBucket: -1,
	}
}

// EndStream makes a producer end a stream by sending a STREAM_END. The matching frame's vbucket
// determines which stream. The STREAM_END follows that frame, or precedes it if the Before field is
// set. No more messages of the stream are sent after the STREAM_END. The vbucket's state does not
// change.
//
// If the vbucket has no stream, nothing happens, but the rule still counts as having fired.
type EndStream struct {
	Reason mcbp.EndReason
	// Before makes the STREAM_END precede the matching frame instead of following it. If that frame
	// is a message of the ended stream, it is then not sent at all.
	Before bool
}

func (a EndStream) String() string {
	if a.Before {
		return fmt.Sprintf("end the stream before it (%v)", a.Reason)
	}
	return fmt.Sprintf("end the stream after it (%v)", a.Reason)
}

func (a EndStream) check(m Match) error {
	if m.Role != AnyRole && m.Role != Producer {
		return &RuleError{"Match.Role", m.Role, "only producers end streams"}
	}
	return nil
}

func (EndStream) adapt(m *Match) { m.Role = Producer }

func (EndStream) applies(of *observedFrame, _ *Match) bool { return of.vb >= 0 }

func (a EndStream) handleReceived(t *tap, _ *Fault, of *observedFrame) error {
	if a.Before {
		t.s.EndStream(uint16(of.vb), a.Reason)
		return t.pass(of)
	}
	err := t.pass(of)
	t.s.EndStream(uint16(of.vb), a.Reason)
	return err
}

func (a EndStream) handleSent(t *tap, _ *Fault, of *observedFrame) error {
	vb, f := uint16(of.vb), of.frame
	opaque, ok := t.s.DropStream(vb)
	if !ok && f.Opcode() == mcbp.OpDCPMutation { // a short stream is over before its changes are sent
		opaque, ok = f.Opaque(), true
	}
	if !ok {
		return t.pass(of)
	}
	t.memory.end(vb, opaque)
	end := mcbp.Frame(mcbp.StreamEnd{VBucket: vb, Opaque: opaque, Reason: a.Reason}.Append(nil))
	t.s.Sent(int64(mcbp.FlowControlCost(end)))
	if !a.Before {
		if err := t.pass(of); err != nil {
			return err
		}
		return t.s.Write(end)
	}
	if err := t.s.Write(end); err != nil {
		return err
	}
	if !f.IsResponse() && f.Opaque() == opaque {
		t.s.Sent(-int64(mcbp.FlowControlCost(f)))
		return nil
	}
	return t.pass(of)
}

// RefuseRollback makes a consumer refuse to roll back: when the producer answers a STREAM_REQ with
// a rollback, the consumer acts as if the producer had rejected the request, and fails the
// ADD_STREAM with Status.
type RefuseRollback struct {
	// Status is the status of the ADD_STREAM; 0 means an internal error.
	Status mcbp.Status
}

func (RefuseRollback) String() string { return "refuse to roll back" }

func (RefuseRollback) check(m Match) error {
	if m.Role != AnyRole && m.Role != Consumer {
		return &RuleError{"Match.Role", m.Role, "only consumers roll back"}
	}
	return requireDirection(m, Received)
}

func (RefuseRollback) adapt(m *Match) {
	m.Role = Consumer
	m.Direction = Received
	m.Frames = Answers
	m.Opcodes, m.Statuses = []mcbp.Opcode{mcbp.OpDCPStreamReq}, []mcbp.Status{mcbp.StatusRollback}
}

func (a RefuseRollback) handleReceived(t *tap, _ *Fault, of *observedFrame) error {
	return t.passAs(of, mcbp.Response(of.frame, cmp.Or(a.Status, mcbp.StatusInternalError)).Frame())
}

func (RefuseRollback) handleSent(t *tap, _ *Fault, of *observedFrame) error { return t.pass(of) }

// Seqnos makes a node report wrong seqnos. The offset in the By field is added to each seqno, and
// negative results become 0. This applies to the answers to GET_ALL_VB_SEQNOS, STAT and
// GET_FAILOVER_LOG, and to the failover log in the answer to a STREAM_REQ.
//
// If an answer covers many vbuckets, only the seqnos of the vbuckets that the rule selects are
// changed. If it covers none of them, the rule doesn't fire.
type Seqnos struct {
	By int64
}

func (a Seqnos) String() string { return fmt.Sprintf("seqnos %+d", a.By) }

func (a Seqnos) check(m Match) error {
	if a.By == 0 {
		return &RuleError{"Do.By", 0, "must not be 0"}
	}
	return requireDirection(m, Sent)
}

func (a Seqnos) adapt(m *Match) {
	m.Direction, m.Frames = Sent, Answers
	if m.Opcodes == nil {
		m.Opcodes = []mcbp.Opcode{
			mcbp.OpGetAllVBSeqnos, mcbp.OpStat, mcbp.OpGetFailoverLog, mcbp.OpDCPGetFailoverLog, mcbp.OpDCPStreamReq,
		}
	}
}

func (a Seqnos) applies(of *observedFrame, m *Match) bool { return a.falsify(of, m.VBuckets) != nil }

func (a Seqnos) handleReceived(t *tap, _ *Fault, of *observedFrame) error { return t.pass(of) }

func (a Seqnos) handleSent(t *tap, f *Fault, of *observedFrame) error {
	return t.passAs(of, a.falsify(of, f.match.VBuckets))
}

// falsify returns the falsified answer, or nil if there is nothing to change.
func (a Seqnos) falsify(of *observedFrame, vbs []uint16) mcbp.Frame {
	f := of.frame
	if f.Status() != mcbp.StatusSuccess {
		return nil
	}
	p := &mcbp.Packet{
		Magic: f.Magic(), Opcode: f.Opcode(), Datatype: f.Datatype(), Opaque: f.Opaque(), CAS: f.CAS(),
		FramingExtras: f.FramingExtras(), Extras: f.Extras(), Key: f.Key(),
	}
	about := func(vb int) bool { return vbs == nil || (vb >= 0 && slices.Contains(vbs, uint16(vb))) }
	changed := false
	switch f.Opcode() {
	case mcbp.OpGetAllVBSeqnos:
		all, err := mcbp.ParseVBSeqnos(f.Value())
		if err != nil {
			return nil
		}
		for i := range all {
			if about(int(all[i].VBucket)) {
				all[i].Seqno = a.shift(all[i].Seqno)
				changed = true
			}
		}
		p.Value = mcbp.AppendVBSeqnos(nil, all)
	case mcbp.OpStat:
		vb, seqno, ok := seqnoStat(string(f.Key()), string(f.Value()))
		if !ok || !about(vb) {
			return nil
		}
		p.Value, changed = strconv.AppendUint(nil, a.shift(seqno), 10), true
	default:
		log, err := mcbp.ParseFailoverLog(f.Value())
		if err != nil || !about(of.vb) {
			return nil
		}
		for i := range log {
			log[i].Seqno = a.shift(log[i].Seqno)
			changed = true
		}
		p.Value = mcbp.AppendFailoverLog(nil, log)
	}
	if !changed {
		return nil
	}
	return p.Frame()
}

func (a Seqnos) shift(seqno uint64) uint64 {
	if a.By < 0 && seqno < uint64(-a.By) {
		return 0
	}
	return seqno + uint64(a.By)
}

// seqnoStat parses a stat such as vb_7:high_seqno.
func seqnoStat(key, value string) (vb int, seqno uint64, ok bool) {
	number, name, _ := strings.Cut(strings.TrimPrefix(key, "vb_"), ":")
	if !strings.HasPrefix(key, "vb_") || !strings.Contains(name, "seqno") {
		return 0, 0, false
	}
	id, err := strconv.ParseUint(number, 10, 16)
	if err != nil {
		return 0, 0, false
	}
	seqno, err = strconv.ParseUint(value, 10, 64)
	return int(id), seqno, err == nil
}

// SlowDisk delays a node's disk accesses. The rule's Match may only name nodes and buckets.
type SlowDisk struct {
	// For is the delay of each access; 0 means until the rule is removed.
	For time.Duration
	// Kinds are the accesses to delay; nil means all.
	Kinds []kvnode.DiskKind
}

func (a SlowDisk) String() string {
	if a.For == 0 {
		return "a disk that hangs"
	}
	return fmt.Sprintf("a disk that is slower by %v", a.For)
}

func (a SlowDisk) fits(kind kvnode.DiskKind) bool {
	return a.Kinds == nil || slices.Contains(a.Kinds, kind)
}

func (a SlowDisk) check(m Match) error {
	return cmp.Or(notNegative("Do.For", a.For), m.checkDisk("SlowDisk"))
}

func (SlowDisk) handleReceived(t *tap, _ *Fault, of *observedFrame) error { return t.pass(of) }

func (SlowDisk) handleSent(t *tap, _ *Fault, of *observedFrame) error { return t.pass(of) }

// FullDisk makes a node's writes to disk fail for lack of space until the rule is removed. The
// unwritten data stays in memory. The rule's Match may only name nodes and buckets.
type FullDisk struct{}

func (FullDisk) String() string { return "a disk that is full" }

func (FullDisk) check(m Match) error { return m.checkDisk("FullDisk") }

func (FullDisk) handleReceived(t *tap, _ *Fault, of *observedFrame) error { return t.pass(of) }

func (FullDisk) handleSent(t *tap, _ *Fault, of *observedFrame) error { return t.pass(of) }

// onDisk reports whether an action is for accesses to the disk, not for frames.
func onDisk(a Action) bool {
	switch a.(type) {
	case SlowDisk, FullDisk:
		return true
	}
	return false
}

// checkDisk validates the Match of a rule that affects the disk. Such a rule may select nodes and
// buckets, but not connections or frames.
func (m Match) checkDisk(action string) error {
	why := action + " affects all connections"
	switch {
	case m.Connection != "":
		return &RuleError{"Match.Connection", m.Connection, why}
	case m.Peer != "":
		return &RuleError{"Match.Peer", m.Peer, why}
	case m.Role != AnyRole:
		return &RuleError{"Match.Role", m.Role, why}
	}
	return m.checkNoFrames(action + " affects all frames")
}

// Disk implements [kvnode.Faults].
func (s *Script) Disk(op kvnode.DiskOp, done <-chan struct{}) {
	for _, f := range s.rules.Load().faults {
		slow, ok := f.rule.Do.(SlowDisk)
		if ok && slow.fits(op.Kind) && f.strikeDisk(op) {
			f.wait(slow.For, done)
			return
		}
	}
}

// DiskError implements [kvnode.DiskErrors].
func (s *Script) DiskError(op kvnode.DiskOp) error {
	for _, f := range s.rules.Load().faults {
		if _, full := f.rule.Do.(FullDisk); full && f.strikeDisk(op) {
			return syscall.ENOSPC
		}
	}
	return nil
}

// strikeDisk reports whether the fault fires for the disk access op, and records it if so.
func (f *Fault) strikeDisk(op kvnode.DiskOp) bool {
	return matchesPattern(f.match.Node, op.Node) && matchesPattern(f.match.Bucket, op.Bucket) &&
		f.strike(Strike{Node: op.Node, Bucket: op.Bucket, VBucket: -1, Disk: op.Kind.String()}) > 0
}
