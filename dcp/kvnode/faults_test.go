package kvnode_test

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// armedPair is a pair of nodes that share an armed plan, with one vbucket replicated already and
// another as the fault's target.
type armedPair struct {
	*pair
	plan *fault.Plan
	log  *syncBuffer
}

const struck, spared = 17, 16

func faultyPair(t *testing.T, kind fault.Kind) *armedPair {
	t.Helper()
	p := &armedPair{log: &syncBuffer{}}
	p.plan = fault.New(fault.Options{
		Kind: kind, VB: struck, Log: slog.New(slog.NewJSONHandler(p.log, nil)),
	})
	const another = 1000
	p.pair = pairWith(t, hooked(p.plan), spared, struck, another)
	p.r.open(spared, 0)
	p.plan.Arm()
	p.r.open(another, 0) // it must pass: it is not the target
	return p
}

func hooked(plan *fault.Plan) func(*kvnode.Options) {
	return func(o *kvnode.Options) { o.Hooks = plan.For(o.Name) }
}

// record waits until the fault has struck, and checks what all faults have in common.
func (p *armedPair) record(t *testing.T, add mcbp.Opaque) fault.Record {
	t.Helper()
	select {
	case <-p.plan.Happened():
	case <-time.After(testTimeout):
		require.FailNow(t, "the fault did not strike")
	}
	r, ok := p.plan.Record()
	require.True(t, ok)
	assert.EqualValues(t, struck, r.VB)
	assert.Equal(t, "n0", r.Producer)
	assert.Equal(t, "n1", r.Consumer)
	assert.Equal(t, testLink, r.Connection)
	assert.Equal(t, add, r.AddOpaque)
	assert.WithinDuration(t, time.Now(), r.At, time.Minute)

	lines := bytes.Split(bytes.TrimSpace([]byte(p.log.String())), []byte("\n"))
	require.Len(t, lines, 1, "it strikes once")
	var logged map[string]any
	require.NoError(t, json.Unmarshal(lines[0], &logged))
	assert.Equal(t, "fault_injected", logged["msg"])
	assert.Equal(t, "node", logged["part"])
	assert.Equal(t, r.Kind.String(), logged["kind"])
	assert.InDelta(t, struck, logged["vb"], 0)
	assert.Equal(t, "n0", logged["producer"])
	assert.Equal(t, "n1", logged["consumer"])
	assert.Equal(t, add.String(), logged["add_opaque"])
	if r.Requested {
		assert.Equal(t, r.StreamOpaque.String(), logged["stream_opaque"])
	} else {
		assert.Equal(t, "-", logged["stream_opaque"])
	}
	return r
}

// recovers checks that everything works after the replication is rebuilt, and that the fault does
// not strike again.
func (p *armedPair) recovers(t *testing.T) {
	t.Helper()
	p.r.close()
	p.r = join(t, p.n0, p.n1, testLink)
	p.r.open(struck, 0)
	p.a.set(struck, "k", "v")
	p.same(t, struck)
}

// awaitSettled waits until both ends have handled everything relayed so far, and returns what they
// sent. It does two rounds, because what one end sends meanwhile must reach the other.
func (p *armedPair) awaitSettled(t *testing.T, at int) []relayedFrame {
	t.Helper()
	for i := range byte(2) {
		for _, role := range []kvnode.Role{kvnode.RoleProducer, kvnode.RoleConsumer} {
			probe := mcbp.Opaque{probeMark, byte(role), i}
			p.r.inject(role, (&mcbp.Packet{Opcode: mcbp.OpDCPNoop, Opaque: probe}).Frame())
			p.r.await("settling", at, func(s relayedFrame) bool { return s.from == role && s.frame.Opaque() == probe })
		}
	}
	return p.r.frames(at)
}

func answersTo(opaque mcbp.Opaque, frames []relayedFrame) (answers []mcbp.Frame) {
	for _, s := range frames {
		if s.from == kvnode.RoleConsumer && s.frame.IsResponse() && s.frame.Opaque() == opaque {
			answers = append(answers, s.frame)
		}
	}
	return answers
}

func TestFaultEarlyStreamEnd(t *testing.T) {
	p := faultyPair(t, fault.EarlyStreamEnd)
	at := p.r.position()
	add := p.r.add(struck, 0)
	end, _ := p.r.await("early end", at, isRequest(mcbp.OpDCPStreamEnd, struck))
	r := p.record(t, add)
	assert.True(t, r.Requested)
	assert.Equal(t, mcbp.StreamEnd{VBucket: struck, Opaque: r.StreamOpaque, Reason: mcbp.EndStateChanged}.Append(nil), []byte(end))
	assert.Empty(t, answersTo(add, p.awaitSettled(t, at)), "the ADD_STREAM is never answered")
	assert.Equal(t, "active", p.stateOn(p.a, struck), "the state is as it was")
	p.a.set(spared, "k", "v")
	p.same(t, spared)
	p.recovers(t)
}

func TestFaultLateAnswer(t *testing.T) {
	p := faultyPair(t, fault.LateAnswer)
	at := p.r.position()
	p.r.hold(true)
	add := p.r.add(struck, 0)
	p.r.await("early end", at, isRequest(mcbp.OpDCPStreamEnd, struck))
	r := p.record(t, add)
	assert.Empty(t, answersTo(add, p.r.frames(at)), "not before the end has reached the consumer")
	p.r.hold(false)
	answer := p.r.answer(kvnode.RoleConsumer, add)
	assert.Equal(t, mcbp.StatusSuccess, answer.Status())
	assert.Equal(t, r.StreamOpaque[0], answer.Extras()[3])
	p.recovers(t)
}

func TestFaultNoAddResponse(t *testing.T) {
	p := faultyPair(t, fault.NoAddResponse)
	at := p.r.position()
	add := p.r.add(struck, 0)
	r := p.record(t, add)
	assert.False(t, r.Requested)
	for _, s := range p.awaitSettled(t, at) {
		assert.NotEqual(t, mcbp.OpDCPStreamReq, s.frame.Opcode())
		assert.NotEqual(t, mcbp.OpDCPAddStream, s.frame.Opcode())
	}
	p.recovers(t)
}

func TestFaultUnknownOpaque(t *testing.T) {
	p := faultyPair(t, fault.UnknownOpaque)
	at := p.r.position()
	add := p.r.add(struck, 0)
	r := p.record(t, add)
	assert.Equal(t, mcbp.Opaque{0xff, 0x7e, 0x7e, 0xff}, r.MadeUp)
	answer := p.r.answer(kvnode.RoleConsumer, r.MadeUp)
	assert.Equal(t, mcbp.OpDCPAddStream, answer.Opcode())
	assert.Equal(t, mcbp.StatusSuccess, answer.Status())
	assert.Empty(t, answersTo(add, p.awaitSettled(t, at)))
	p.recovers(t)
}

func TestFaultDropOneEnd(t *testing.T) {
	for kind, end := range map[fault.Kind]kvnode.Role{fault.DropConsumer: kvnode.RoleConsumer, fault.DropProducer: kvnode.RoleProducer} {
		p := faultyPair(t, kind)
		at := p.r.position()
		add := p.r.add(struck, 0)
		r := p.record(t, add)
		assert.Equal(t, end == kvnode.RoleProducer, r.Requested)
		p.r.awaitEnd(end)
		assert.Empty(t, answersTo(add, p.r.frames(at)))
		p.recovers(t)
	}
}

func TestFaultAddError(t *testing.T) {
	p := faultyPair(t, fault.AddError)
	add := p.r.add(struck, 0)
	answer := p.r.answer(kvnode.RoleConsumer, add)
	assert.Equal(t, mcbp.StatusNotMyVBucket, answer.Status())
	p.record(t, add)
	p.r.open(struck, 0)
	p.a.set(struck, "k", "v")
	p.same(t, struck)
}

func TestFaultStaleStreamEnd(t *testing.T) {
	p := faultyPair(t, fault.StaleStreamEnd)
	p.r.open(struck, 0)
	p.a.set(struck, "k", "v")
	p.same(t, struck)
	request, _ := p.r.await("STREAM_REQ", 0, isRequest(mcbp.OpDCPStreamReq, struck))
	at := p.r.position()
	p.r.shutStream(struck)
	for _, s := range p.awaitSettled(t, at) {
		require.NotEqual(t, mcbp.OpDCPStreamEnd, s.frame.Opcode(), "it is kept back")
	}
	_, fired := p.plan.Record()
	require.False(t, fired)

	at = p.r.position()
	add := p.r.add(struck, mcbp.StreamFlagTakeover)
	end, after := p.r.await("stale end", at, isRequest(mcbp.OpDCPStreamEnd, struck))
	assert.Equal(t, mcbp.StreamEnd{VBucket: struck, Opaque: request.Opaque(), Reason: mcbp.EndClosed}.Append(nil), []byte(end))
	assert.Empty(t, answersTo(add, p.r.frames(0)[:after]), "it comes while the takeover's ADD_STREAM is under way")
	r := p.record(t, add)
	assert.Equal(t, request.Opaque(), r.StreamOpaque)

	assert.Equal(t, mcbp.StatusSuccess, p.r.answer(kvnode.RoleConsumer, add).Status())
	eventually(t, "the takeover is not disturbed", func() bool { return p.stateOn(p.b, struck) == "active" })
	ends := 0
	for _, s := range p.awaitSettled(t, at) {
		if isRequest(mcbp.OpDCPStreamEnd, struck)(s) {
			ends++
		}
	}
	assert.Equal(t, 2, ends, "the stale one and the takeover's own")
}

// If a closed stream is added again as a replica, its end is released; the fault waits for a
// takeover.
func TestFaultStaleStreamEndWaitsForATakeover(t *testing.T) {
	p := faultyPair(t, fault.StaleStreamEnd)
	p.r.open(struck, 0)
	p.r.shutStream(struck)
	at := p.r.position()
	p.r.open(struck, 0)
	p.r.await("the end that was kept back", at, isRequest(mcbp.OpDCPStreamEnd, struck))
	_, fired := p.plan.Record()
	require.False(t, fired)
	p.r.shutStream(struck)
	p.record(t, p.r.add(struck, mcbp.StreamFlagTakeover))
}

// Set-ups that fail for other reasons do not use up the fault.
func TestFaultWaitsForASetupThatWouldSucceed(t *testing.T) {
	for _, kind := range []fault.Kind{fault.EarlyStreamEnd, fault.LateAnswer, fault.UnknownOpaque} {
		p := faultyPair(t, kind)
		p.a.setVBucket(struck, mcbp.VBucketDead)
		refused := p.r.answer(kvnode.RoleConsumer, p.r.add(struck, 0))
		require.Equal(t, mcbp.StatusNotMyVBucket, refused.Status(), "%v", kind)
		_, fired := p.plan.Record()
		require.False(t, fired, "%v", kind)
		p.a.setVBucket(struck, mcbp.VBucketActive)
		p.record(t, p.r.add(struck, 0))
	}
	p := faultyPair(t, fault.NoAddResponse)
	p.b.setVBucket(struck, mcbp.VBucketActive)
	require.Equal(t, mcbp.StatusNotMyVBucket, p.r.answer(kvnode.RoleConsumer, p.r.add(struck, 0)).Status())
	p.b.setVBucket(struck, mcbp.VBucketReplica)
	p.record(t, p.r.add(struck, 0))
}

// If the target's connection is reopened, the fault strikes on the new one.
func TestFaultOutlivesItsConnection(t *testing.T) {
	p := faultyPair(t, fault.UnknownOpaque)
	p.r.hold(true) // the answer to the STREAM_REQ never reaches the consumer, so there is nothing to fake
	p.r.add(struck, 0)
	p.r.await("STREAM_REQ", 0, isRequest(mcbp.OpDCPStreamReq, struck))
	p.r.close()
	p.r = join(t, p.n0, p.n1, testLink)
	p.r.next = 99 // use other opaques than the first one
	p.record(t, p.r.add(struck, 0))
}

// A plan that is not armed changes nothing.
func TestAnUnarmedPlanHasNoEffect(t *testing.T) {
	for _, kind := range fault.Kinds() {
		plan := fault.New(fault.Options{Kind: kind, VB: fault.AnyVBucket})
		p := pairWith(t, hooked(plan), 7)
		p.r.open(7, 0)
		p.a.set(7, "k", "v")
		p.same(t, 7)
		p.r.shutStream(7)
		p.r.await("end", 0, isRequest(mcbp.OpDCPStreamEnd, 7))
		p.r.open(7, mcbp.StreamFlagTakeover)
		eventually(t, "taken over", func() bool { return p.stateOn(p.b, 7) == "active" })
		_, fired := plan.Record()
		assert.False(t, fired, "%v", kind)
	}
}
