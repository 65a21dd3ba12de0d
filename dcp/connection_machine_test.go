package dcp

import (
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
	"github.com/shearpin/shearpin/test/long"
)

// script plays the two engines and a caller for one machine, and records the effects.
type script struct {
	t        *testing.T
	m        *consumerMachine
	now      time.Time
	sent     map[relay.Side][]mcbp.Frame
	answers  map[callID]map[uint16]error
	ended    []streamEndedEffect
	watched  []uint16
	shut     []callID
	crash    error
	calls    callID
	seen     map[uint16]uint64
	stuck    map[relay.Side]bool
	reported func(replicationEffect)
	// states are the states that the machine has reported.
	states map[uint16]streamState
}

func newScript(t *testing.T) *script {
	t.Helper()
	s := &script{
		t: t, m: newConsumerMachine(Limits{}), now: time.Unix(0, 0),
		sent: map[relay.Side][]mcbp.Frame{}, answers: map[callID]map[uint16]error{},
		seen: map[uint16]uint64{}, stuck: map[relay.Side]bool{},
		states: map[uint16]streamState{},
	}
	s.m.changed = func(vb uint16, from, to streamState) {
		require.Equal(s.t, s.states[vb], from)
		require.NotEqual(s.t, from, to)
		s.states[vb] = to
	}
	s.m.handleOpened(s.now)
	s.perform()
	return s
}

func (s *script) perform() {
	for _, e := range s.m.takeEffects() {
		if s.reported != nil {
			s.reported(e)
		}
		require.NoError(s.t, s.crash, "nothing may follow a crash")
		switch e := e.(type) {
		case injectEffect:
			s.sent[e.To] = append(s.sent[e.To], e.Frame)
		case answerEffect:
			_, twice := s.answers[e.Call]
			require.False(s.t, twice, "call %d answered twice", e.Call)
			s.answers[e.Call] = maps.Clone(e.Errs)
		case streamEndedEffect:
			s.ended = append(s.ended, e)
		case watchEffect:
			s.watched = e.VBs
		case shutDoneEffect:
			s.shut = append(s.shut, e.Call)
		case crashEffect:
			s.crash = e.Reason
		}
	}
	for vb, v := range s.m.vbs {
		if v.state != s.states[vb] {
			require.Failf(s.t, "a change of state is not told", "vb %d is %v", vb, v.state)
		}
	}
}

func (s *script) call(kind opKind, vbs ...uint16) callID {
	changes := make([]streamChange, len(vbs))
	for i, vb := range vbs {
		changes[i] = streamChange{VB: vb, Kind: kind}
	}
	return s.request(changes...)
}

func (s *script) request(changes ...streamChange) callID {
	s.calls++
	s.m.request(s.calls, changes, s.now)
	s.perform()
	return s.calls
}

func (s *script) frame(from relay.Side, p *mcbp.Packet) relay.Verdict {
	v := s.m.handleFrame(from, p.Frame(), s.now)
	s.perform()
	return v
}

// last returns the newest frame with that opcode and vbucket that was sent to a side.
func (s *script) last(to relay.Side, op mcbp.Opcode, vb uint16) mcbp.Frame {
	for _, f := range slices.Backward(s.sent[to]) {
		if f.Opcode() == op && f.VBucket() == vb {
			return f
		}
	}
	require.Failf(s.t, "not sent", "%v for vb %d to %v", op, vb, to)
	return nil
}

// Stream opaques are little-endian counters, as engines on x86 send them.
func streamOpaque(n uint32) (o mcbp.Opaque) {
	binary.LittleEndian.PutUint32(o[:], n)
	return o
}

// answerTo returns an engine's answer. A successful ADD_STREAM names the stream.
func answerTo(request mcbp.Frame, status mcbp.Status) *mcbp.Packet {
	p := mcbp.Response(request, status)
	if p.Opcode == mcbp.OpDCPAddStream && status == mcbp.StatusSuccess {
		p.Extras = []byte{0, 0, 0, 1}
	}
	return p
}

// answerOf answers a request that may never have been sent.
func answerOf(op mcbp.Opcode, opaque mcbp.Opaque, status mcbp.Status) *mcbp.Packet {
	return answerTo((&mcbp.Packet{Opcode: op, Opaque: opaque}).Frame(), status)
}

func (s *script) addAnswer(vb uint16, status mcbp.Status) relay.Verdict {
	add := s.last(relay.Consumer, mcbp.OpDCPAddStream, vb)
	return s.frame(relay.Consumer, answerTo(add, status))
}

func (s *script) streamReq(vb uint16, n uint32) relay.Verdict {
	return s.frame(relay.Consumer, &mcbp.Packet{
		Opcode: mcbp.OpDCPStreamReq, VBucket: vb, Opaque: streamOpaque(n), Extras: make([]byte, 48),
	})
}

func (s *script) reqAnswer(n uint32, status mcbp.Status) {
	s.frame(relay.Producer, &mcbp.Packet{
		Magic: mcbp.MagicResponse, Opcode: mcbp.OpDCPStreamReq, Opaque: streamOpaque(n), Status: status,
	})
}

func (s *script) end(vb uint16, n uint32, reason mcbp.EndReason) relay.Verdict {
	extras := binary.BigEndian.AppendUint32(nil, uint32(reason))
	return s.frame(relay.Producer, &mcbp.Packet{Opcode: mcbp.OpDCPStreamEnd, VBucket: vb, Opaque: streamOpaque(n), Extras: extras})
}

func (s *script) closeAnswer(from relay.Side, vb uint16, status mcbp.Status) relay.Verdict {
	return s.frame(from, answerTo(s.last(from, mcbp.OpDCPCloseStream, vb), status))
}

// state is the producer's SET_VBUCKET_STATE for vbucket 3.
func (s *script) state(n uint32, state mcbp.VBucketState) relay.Verdict {
	return s.frame(relay.Producer, &mcbp.Packet{
		Opcode: mcbp.OpDCPSetVBucketState, VBucket: 3, Opaque: streamOpaque(n), Extras: []byte{byte(state)},
	})
}

func (s *script) stateAnswer(n uint32, status mcbp.Status) relay.Verdict {
	return s.frame(relay.Consumer, &mcbp.Packet{
		Magic: mcbp.MagicResponse, Opcode: mcbp.OpDCPSetVBucketState, Opaque: streamOpaque(n), Status: status,
	})
}

// live opens a stream.
func (s *script) live(vb uint16, n uint32) {
	id := s.call(opAdd, vb)
	s.streamReq(vb, n)
	s.reqAnswer(n, mcbp.StatusSuccess)
	s.addAnswer(vb, mcbp.StatusSuccess)
	require.Contains(s.t, s.answers, id)
	require.Empty(s.t, s.answers[id])
}

func (s *script) pass(d time.Duration) {
	s.now = s.now.Add(d)
	s.m.tick(s.now, s)
	s.perform()
}

func (s *script) progress(vb uint16) uint64 { return s.seen[vb] }

func (s *script) hasUnwritten(side relay.Side) bool { return s.stuck[side] }

func (s *script) requireUnanswered(id callID) { assert.NotContains(s.t, s.answers, id) }

func (s *script) requireFailed(id callID, vb uint16, target any) {
	require.Contains(s.t, s.answers, id)
	require.Error(s.t, s.answers[id][vb])
	assert.ErrorAs(s.t, s.answers[id][vb], target)
}

func (s *script) ok(id callID) {
	require.Contains(s.t, s.answers, id)
	assert.Empty(s.t, s.answers[id])
}

// answerClose answers a close on both sides.
func (s *script) answerClose(vb uint16, consumer, producer mcbp.Status) {
	s.closeAnswer(relay.Consumer, vb, consumer)
	s.closeAnswer(relay.Producer, vb, producer)
}

func (s *script) stop(id callID) {
	s.m.shut(id, s.now)
	s.perform()
}

func (s *script) crashedWithEndOf(vb uint16) UnexpectedStreamEnd {
	s.t.Helper()
	var end *UnexpectedStreamEnd
	require.ErrorAs(s.t, s.crash, &end)
	assert.Equal(s.t, vb, end.VB)
	return *end
}

func TestAStreamEndWithAnUnknownOpaqueCrashesAPendingAdd(t *testing.T) {
	s := newScript(t)
	s.call(opAdd, 17)
	s.streamReq(17, 5)
	s.end(17, 9, mcbp.EndStateChanged)
	var end *UnexpectedStreamEnd
	require.ErrorAs(t, s.crash, &end)
	assert.Equal(t, streamOpaque(9), end.StreamOpaque)
}

func TestResponseWithWrongOpcodeCrashesWithUnknownOpaque(t *testing.T) {
	s := newScript(t)
	s.call(opAdd, 1)
	add := s.last(relay.Consumer, mcbp.OpDCPAddStream, 1)
	s.frame(relay.Producer, &mcbp.Packet{Magic: mcbp.MagicResponse, Opcode: mcbp.OpDCPCloseStream, Opaque: add.Opaque()})
	var unknown *UnknownOpaque
	require.ErrorAs(t, s.crash, &unknown)
}

func TestTheReplyMatchesTheStreamState(t *testing.T) {
	s := newScript(t)
	id := s.call(opAdd, 1, 2)
	s.streamReq(1, 1)
	s.streamReq(2, 2)
	s.addAnswer(1, mcbp.StatusSuccess)
	s.end(1, 1, mcbp.EndStateChanged)
	require.NoError(t, s.crash)
	s.requireUnanswered(id)
	s.addAnswer(2, mcbp.StatusSuccess)
	var ended *StreamEndedError
	s.requireFailed(id, 1, &ended)
	assert.Equal(t, mcbp.EndStateChanged, ended.Reason)
	assert.NotContains(t, s.answers[id], uint16(2))
	assert.Empty(t, s.ended, "the caller has been told")
	assert.Equal(t, []uint16{2}, s.m.streams())
}

func TestStaleStreamEndDoesNotCrashTheConnection(t *testing.T) {
	s := newScript(t)
	s.live(7, 1)
	closing := s.call(opClose, 7)
	s.closeAnswer(relay.Consumer, 7, mcbp.StatusSuccess)
	s.closeAnswer(relay.Producer, 7, mcbp.StatusSuccess)
	s.ok(closing)
	taking := s.call(opTakeover, 7)
	assert.Equal(t, relay.Pass, s.end(7, 1, mcbp.EndClosed), "before the new STREAM_REQ")
	s.streamReq(7, 2)
	assert.Equal(t, relay.Pass, s.end(7, 1, mcbp.EndClosed), "after it")
	require.NoError(t, s.crash)
	s.requireUnanswered(taking)
	assert.EqualValues(t, 2, s.m.counts.StaleEnds)
	assert.Empty(t, s.ended)
}

func TestRollbackRepeatsTheStreamRequest(t *testing.T) {
	limits := Limits{}.withDefaults()
	s := newScript(t)
	id := s.call(opAdd, 7)
	s.streamReq(7, 1)
	s.reqAnswer(1, mcbp.StatusRollback)
	s.pass(limits.AddAfterRollback - time.Second)
	require.NoError(t, s.crash)
	s.streamReq(7, 1)
	s.reqAnswer(1, mcbp.StatusSuccess)
	s.addAnswer(7, mcbp.StatusSuccess)
	s.ok(id)

	t.Run("also with another opaque", func(t *testing.T) {
		s := newScript(t)
		s.call(opAdd, 7)
		s.streamReq(7, 1)
		s.reqAnswer(1, mcbp.StatusRollback)
		s.streamReq(7, 2)
		s.end(7, 1, mcbp.EndRollback)
		require.NoError(t, s.crash, "the first request's stream is past")
		s.end(7, 2, mcbp.EndRollback)
		require.Error(t, s.crash)
	})
}

func TestAnyConfirmationCompletesStreamClose(t *testing.T) {
	for _, status := range []mcbp.Status{mcbp.StatusSuccess, mcbp.StatusKeyNotFound, mcbp.StatusStreamNotFound} {
		s := newScript(t)
		s.live(7, 1)
		id := s.call(opClose, 7)
		assert.NotEqual(t, s.last(relay.Consumer, mcbp.OpDCPCloseStream, 7).Opaque(),
			s.last(relay.Producer, mcbp.OpDCPCloseStream, 7).Opaque())
		assert.Equal(t, relay.Drop, s.closeAnswer(relay.Producer, 7, status))
		s.requireUnanswered(id)
		s.end(7, 1, mcbp.EndClosed)
		s.requireUnanswered(id)
		assert.Equal(t, relay.Drop, s.closeAnswer(relay.Consumer, 7, status))
		s.ok(id)
		assert.Empty(t, s.ended)
	}
}

func TestProgressExtendsTheAddStreamTimeout(t *testing.T) {
	limit := Limits{}.withDefaults().Add
	s := newScript(t)
	s.call(opAdd, 7)
	for range 5 {
		s.seen[7]++
		s.pass(limit - time.Second)
		require.NoError(t, s.crash)
	}
	s.pass(limit)
	require.Error(t, s.crash)

	t.Run("but not for ever", func(t *testing.T) {
		s := newScript(t)
		s.call(opAdd, 7)
		s.streamReq(7, 1)
		s.reqAnswer(1, mcbp.StatusSuccess)
		for range maxAddFactor {
			s.seen[7]++
			s.pass(limit - time.Second)
		}
		s.seen[7]++
		s.pass(limit)
		var timeout *AddStreamTimeout
		require.ErrorAs(t, s.crash, &timeout)
		assert.Contains(t, timeout.Error(), "stream_opaque=01000000")
	})
}

func TestDeadlinesRunFromTheLastByteWritten(t *testing.T) {
	limits := Limits{}.withDefaults()
	s := newScript(t)
	s.live(1, 1)
	s.call(opClose, 1)
	s.call(opAdd, 2)
	s.stuck[relay.Consumer] = true
	s.pass(2 * limits.Add)
	s.stuck[relay.Consumer] = false
	s.pass(limits.Add - 1)
	require.NoError(t, s.crash)
	s.pass(1)
	require.Error(t, s.crash)

	t.Run("on both sockets for a close", func(t *testing.T) {
		s := newScript(t)
		s.live(1, 1)
		s.call(opClose, 1)
		s.stuck[relay.Producer] = true
		s.pass(2 * limits.Close)
		require.NoError(t, s.crash)
	})
}

// A producer that comes back with less data than its replicas would have them rolled back.
func TestAStreamThatForbidsRollbackIsRefusedIfItNeedsOne(t *testing.T) {
	s := newScript(t)
	call := s.request(streamChange{VB: 7, Kind: opResume})
	s.streamReq(7, 1)
	rollback := mcbp.StreamRequestAnswer{Opaque: streamOpaque(1), Status: mcbp.StatusRollback, Rollback: 973}
	verdict := s.m.handleFrame(relay.Producer, mcbp.Frame(rollback.Append(nil)), s.now)
	s.perform()
	assert.Equal(t, relay.Drop, verdict, "the consumer never hears of it")
	sent := s.sent[relay.Consumer]
	refusal := sent[len(sent)-1]
	assert.True(t, refusal.IsResponse())
	assert.Equal(t, streamOpaque(1), refusal.Opaque())
	assert.Equal(t, mcbp.StatusTemporaryFailure, refusal.Status())
	assert.NotContains(t, s.answers, call)

	s.addAnswer(7, mcbp.StatusTemporaryFailure)
	assert.Equal(t, map[uint16]error{7: &RollbackRefused{VB: 7, Seqno: 973}}, s.answers[call])
	assert.Empty(t, s.m.streams())

	allowed := s.call(opAdd, 7)
	s.streamReq(7, 2)
	s.reqAnswer(2, mcbp.StatusRollback)
	s.streamReq(7, 2)
	s.reqAnswer(2, mcbp.StatusSuccess)
	s.addAnswer(7, mcbp.StatusSuccess)
	assert.Nil(t, s.answers[allowed])
	assert.Equal(t, []uint16{7}, s.m.streams())
}

// The copies are compared after a refusal. If the producer is killed after that, it comes back with
// less data than it had at the comparison.
func TestARollbackIsAllowedOnlyOverTheConnectionThatRefusedIt(t *testing.T) {
	s := newScript(t)
	for _, allowed := range []bool{false, true} {
		call := s.request(streamChange{VB: 7, Kind: opRollBack})
		s.streamReq(7, 1)
		rollback := mcbp.StreamRequestAnswer{Opaque: streamOpaque(1), Status: mcbp.StatusRollback, Rollback: 973}
		verdict := s.m.handleFrame(relay.Producer, mcbp.Frame(rollback.Append(nil)), s.now)
		s.perform()
		if !allowed {
			assert.Equal(t, relay.Drop, verdict)
			s.addAnswer(7, mcbp.StatusTemporaryFailure)
			assert.Equal(t, map[uint16]error{7: &RollbackRefused{VB: 7, Seqno: 973}}, s.answers[call])
			continue
		}
		assert.Equal(t, relay.Pass, verdict)
		s.streamReq(7, 1)
		s.reqAnswer(1, mcbp.StatusSuccess)
		s.addAnswer(7, mcbp.StatusSuccess)
		assert.Nil(t, s.answers[call])
	}
}

// The producer was killed after its replica had caught up, and would make the replica roll back
// before the takeover.
func TestATakeoverThatForbidsRollbackNeverRollsBack(t *testing.T) {
	s := newScript(t)
	call := s.request(streamChange{VB: 7, Kind: opClose}, streamChange{VB: 7, Kind: opResumeTakeover})
	s.streamReq(7, 1)
	rollback := mcbp.StreamRequestAnswer{Opaque: streamOpaque(1), Status: mcbp.StatusRollback, Rollback: 973}
	assert.Equal(t, relay.Drop, s.m.handleFrame(relay.Producer, mcbp.Frame(rollback.Append(nil)), s.now))
	s.perform()
	s.addAnswer(7, mcbp.StatusTemporaryFailure)
	assert.Equal(t, map[uint16]error{7: &RollbackRefused{VB: 7, Seqno: 973}}, s.answers[call])
}

func TestRepeatedRollbacksDoNotCountAsProgress(t *testing.T) {
	limits := Limits{}.withDefaults()
	s := newScript(t)
	s.call(opAdd, 7)
	for range maxRollbacks {
		s.streamReq(7, 1)
		s.reqAnswer(1, mcbp.StatusRollback)
		s.pass(limits.AddAfterRollback - 1)
		require.NoError(t, s.crash)
	}
	for range 3 {
		s.streamReq(7, 1)
		s.reqAnswer(1, mcbp.StatusRollback)
		if s.crash == nil {
			s.pass(limits.AddAfterRollback / 2)
		}
	}
	var timeout *AddStreamTimeout
	require.ErrorAs(t, s.crash, &timeout)
}

func TestShut(t *testing.T) {
	t.Run("closes live streams at the consumer only", func(t *testing.T) {
		s := newScript(t)
		s.live(1, 1)
		s.live(2, 2)
		s.m.shut(99, s.now)
		s.perform()
		assert.Empty(t, s.shut)
		assert.Empty(t, s.sent[relay.Producer])
		s.closeAnswer(relay.Consumer, 1, mcbp.StatusSuccess)
		s.closeAnswer(relay.Consumer, 2, mcbp.StatusStreamNotFound)
		assert.Equal(t, []callID{99}, s.shut)
		id := s.call(opAdd, 3)
		require.ErrorIs(t, s.answers[id][3], ErrShut)
	})
	t.Run("with an add under way is done at once and answers its caller", func(t *testing.T) {
		s := newScript(t)
		id := s.call(opAdd, 1)
		s.m.shut(99, s.now)
		s.perform()
		assert.Equal(t, []callID{99}, s.shut)
		require.ErrorIs(t, s.answers[id][1], ErrShut)
		assert.Equal(t, relay.Drop, s.addAnswer(1, mcbp.StatusSuccess))
	})
	t.Run("twice answers both", func(t *testing.T) {
		s := newScript(t)
		s.live(1, 1)
		s.m.shut(98, s.now)
		s.m.shut(99, s.now)
		s.perform()
		s.closeAnswer(relay.Consumer, 1, mcbp.StatusSuccess)
		assert.Equal(t, []callID{98, 99}, s.shut)
	})
	t.Run("an unknown opaque while shutting is only counted", func(t *testing.T) {
		s := newScript(t)
		s.live(1, 1)
		s.m.shut(99, s.now)
		s.frame(relay.Consumer, answerOf(mcbp.OpDCPAddStream, mcbp.Opaque{1}, mcbp.StatusSuccess))
		require.NoError(t, s.crash)
	})
}

func TestOurOpaquesNeverCollideWithEngineOpaques(t *testing.T) {
	long.Only(t)
	table := newOpaqueTable[sentRequest]()
	now := time.Unix(0, 0)
	for range maxOutstanding {
		o, ok := table.issue(sentRequest{}, now)
		require.True(t, ok)
		require.EqualValues(t, 0xff, o[0])
		require.EqualValues(t, 0xff, o[3])
	}
	_, ok := table.issue(sentRequest{}, now)
	require.False(t, ok, "more than %d outstanding queue", maxOutstanding)
	first := encodeOpaque(1)
	table.retire(first, now)
	_, fate := table.lookup(first)
	assert.Equal(t, opaqueRetired, fate)
	_, fate = table.lookup(encodeOpaque(maxOutstanding + 5))
	assert.Equal(t, opaqueNeverIssued, fate)
	for range 1<<16 - maxOutstanding {
		o, ok := table.issue(sentRequest{}, now.Add(time.Second))
		require.True(t, ok)
		require.NotEqual(t, first, o, "a retired value rests for a minute")
		table.retire(o, now.Add(time.Second))
	}
	_, ok = table.issue(sentRequest{}, now.Add(time.Second))
	require.False(t, ok, "every value is outstanding or rests")
	o, ok := table.issue(sentRequest{}, now.Add(opaqueCooldown))
	require.True(t, ok)
	require.Equal(t, first, o)
}

func TestStarvedOperationsResumeWhenOpaquesAreFreed(t *testing.T) {
	long.Only(t)
	s := newScript(t)
	all := make([]uint16, maxOutstanding+1)
	for i := range all {
		all[i] = uint16(i)
	}
	id := s.call(opAdd, all...)
	require.Len(t, s.sent[relay.Consumer], maxOutstanding)
	s.addAnswer(0, mcbp.StatusNotMyVBucket)
	require.Len(t, s.sent[relay.Consumer], maxOutstanding+1)
	s.requireUnanswered(id)
}

// A close needs two opaques. If only one opaque is free, a close must not take it, or several
// closes could deadlock.
func TestAQueuedCloseAllocatesNoOpaques(t *testing.T) {
	s := newScript(t)
	s.live(7, 1) // its first opaque is free again a second before the others
	s.now = s.now.Add(time.Second)
	for o, ok := s.m.opaques.issue(sentRequest{}, s.now); ok; o, ok = s.m.opaques.issue(sentRequest{}, s.now) {
		s.m.opaques.retire(o, s.now)
	}
	closing := s.call(opClose, 7)
	s.pass(opaqueCooldown - time.Second)
	assert.Empty(t, s.sent[relay.Producer])
	s.call(opAdd, 8)
	assert.EqualValues(t, 8, s.last(relay.Consumer, mcbp.OpDCPAddStream, 8).VBucket(), "one is enough for it")
	s.pass(time.Second)
	s.answerClose(7, mcbp.StatusSuccess, mcbp.StatusSuccess)
	s.ok(closing)
}

// Only the connection knows whether a stream is gone after a refused close.
func TestRefusedCloseReportsWhetherStreamStillExists(t *testing.T) {
	for name, tc := range map[string]struct {
		consumer, producer mcbp.Status
		end, gone          bool
	}{
		"consumer refuses":      {mcbp.StatusBusy, mcbp.StatusSuccess, false, true},
		"producer refuses":      {mcbp.StatusSuccess, mcbp.StatusBusy, false, true},
		"both refuse":           {mcbp.StatusBusy, mcbp.StatusBusy, false, false},
		"both, but it ended":    {mcbp.StatusBusy, mcbp.StatusBusy, true, true},
		"consumer's is no more": {mcbp.StatusStreamNotFound, mcbp.StatusBusy, false, true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t)
			s.live(7, 1)
			id := s.call(opClose, 7)
			if tc.end {
				s.end(7, 1, mcbp.EndStateChanged)
			}
			s.answerClose(7, tc.consumer, tc.producer)
			var refused *StreamStatusError
			s.requireFailed(id, 7, &refused)
			assert.Equal(t, tc.gone, refused.Gone)
			assert.Equal(t, tc.gone, len(s.m.streams()) == 0)
		})
	}
}

func TestErrorMessagesAndWrapping(t *testing.T) {
	inner := &UnexpectedStreamEnd{
		VB: 17, AddOpaque: mcbp.Opaque{0xff, 0, 0x11, 0xff}, StreamOpaque: streamOpaque(1), Reason: mcbp.EndStateChanged,
	}
	err := Replication{Bucket: "orders", Producer: "n0", Consumer: "n3"}.wrap(&CrashError{Role: RoleConsumer, Err: inner})
	assert.Equal(t,
		"replication n0→n3/0: consumer connection crashed: unexpected_stream_end: STREAM_END (state changed) before ADD_STREAM "+
			"was answered: vb=17 add_opaque=ff0011ff stream_opaque=01000000 code=2", err.Error())
	assert.Equal(t, []uint16{17}, NamedVBuckets(err))
	var crash *CrashError
	require.ErrorAs(t, err, &crash)
	assert.Equal(t, "unknown_opaque: consumer answered a DCP_ADD_STREAM that was never sent: "+
		"vb=- add_opaque=ff7e7eff stream_opaque=- (being added: vb 3,4)",
		(&UnknownOpaque{
			Opcode: mcbp.OpDCPAddStream, Opaque: mcbp.Opaque{0xff, 0x7e, 0x7e, 0xff}, Role: RoleConsumer, VBs: []uint16{3, 4},
		}).Error())
	require.ErrorIs(t, &SocketClosedError{Err: io.EOF}, ErrSocketClosed)
	require.ErrorIs(t, &SocketClosedError{Err: io.EOF}, io.EOF)
	joined := &ApplyError{ByVB: map[uint16]error{2: errors.New("b"), 1: ErrShut}}
	require.ErrorIs(t, joined, ErrShut)
	assert.Contains(t, joined.Error(), "2 vbuckets failed")
}

func TestProducersCheckConsumerLivenessAtMostOncePerSecond(t *testing.T) {
	for text, want := range map[string]string{"0.100000": "1", "0.5": "1", "1": "", "20": "", "": "", "soon": ""} {
		m := newScript(t).m
		m.takeEffects()
		verdict := m.handleFrame(relay.Consumer,
			mcbp.Control{Opaque: streamOpaque(3), Key: "set_noop_interval", Value: text}.Append(nil), time.Time{})
		if want == "" {
			assert.Equal(t, relay.Pass, verdict, text)
			assert.Empty(t, m.takeEffects(), text)
			continue
		}
		assert.Equal(t, relay.Drop, verdict, text)
		frame := mcbp.Frame(mcbp.Control{Opaque: streamOpaque(3), Key: "set_noop_interval", Value: want}.Append(nil))
		assert.Equal(t, []replicationEffect{injectEffect{To: relay.Producer, Frame: frame}}, m.takeEffects(), text)
	}
	assert.Equal(t, relay.Pass,
		newScript(t).m.handleFrame(relay.Consumer, mcbp.Control{Key: "enable_noop", Value: "true"}.Append(nil), time.Time{}))
}
