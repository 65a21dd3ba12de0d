package dcp

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"math/big"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// Bugs that systems like this have had, by their number in test/arch/testdata/history.txt.

// streamEndEffect is the effect of a STREAM_END.
type streamEndEffect uint8

const (
	endPasses streamEndEffect = iota // and changes nothing
	endRemoves
	endCrashes
	endFails // the takeover
	endDropped
)

// No. 1: a STREAM_END in every state of the vbucket and at every point of its setup, with every
// possible opaque and reason.
func TestHistory_1_AStreamEndIsHandledAtEveryPointOfTheSetUp(t *testing.T) {
	const (
		earlier = 1 // the opaque of a stream of vb 7 that was closed
		own     = 2
		unseen  = 9
	)
	// begin brings the machine to where the end arrives; finish answers what is still open.
	type situation struct {
		begin  func(*script)
		finish func(*script)
		own    streamEndEffect
		// stray is the effect of a STREAM_END whose opaque was never seen for the vbucket.
		stray streamEndEffect
	}
	add := func(s *script) { s.call(opAdd, 7, 8) }
	requested := func(s *script) {
		add(s)
		s.streamReq(7, own)
	}
	accepted := func(s *script) {
		requested(s)
		s.reqAnswer(own, mcbp.StatusSuccess)
	}
	inBatch := func(s *script) {
		accepted(s)
		s.addAnswer(7, mcbp.StatusSuccess)
	}
	answerBoth := func(s *script) {
		s.addAnswer(7, mcbp.StatusSuccess)
		s.addAnswer(8, mcbp.StatusSuccess)
	}
	answerOther := func(s *script) { s.addAnswer(8, mcbp.StatusSuccess) }
	nothing := func(*script) {}
	takeover := func(s *script) { s.call(opTakeover, 7) }
	takeoverRequested := func(s *script) {
		takeover(s)
		s.streamReq(7, own)
	}
	state := func(s *script, state mcbp.VBucketState) {
		s.frame(relay.Producer, &mcbp.Packet{
			Opcode: mcbp.OpDCPSetVBucketState, VBucket: 7, Opaque: streamOpaque(own), Extras: []byte{byte(state)},
		})
		s.stateAnswer(own, mcbp.StatusSuccess)
	}
	complete := func(s *script) {
		s.addAnswer(7, mcbp.StatusSuccess)
		state(s, mcbp.VBucketActive)
	}
	for name, current := range map[string]situation{
		"idle":                             {nothing, nothing, endPasses, endPasses},
		"adding another":                   {func(s *script) { s.call(opAdd, 8) }, answerOther, endPasses, endPasses},
		"adding, before STREAM_REQ":        {add, answerBoth, endCrashes, endCrashes},
		"adding, before its answer":        {requested, answerBoth, endCrashes, endCrashes},
		"adding, before ADD_STREAM answer": {accepted, answerBoth, endCrashes, endCrashes},
		"added in this call":               {inBatch, answerOther, endRemoves, endPasses},
		"live":                             {func(s *script) { s.live(7, own) }, nothing, endRemoves, endPasses},
		"closing": {func(s *script) {
			s.live(7, own)
			s.call(opClose, 7)
		}, func(s *script) { s.answerClose(7, mcbp.StatusSuccess, mcbp.StatusKeyNotFound) }, endPasses, endPasses},
		"takeover, before STREAM_REQ": {takeover, func(s *script) {
			s.streamReq(7, own)
			complete(s)
		}, endCrashes, endCrashes},
		"takeover, before the answer": {takeoverRequested, complete, endCrashes, endCrashes},
		"takeover, before active": {func(s *script) {
			takeoverRequested(s)
			s.addAnswer(7, mcbp.StatusSuccess)
			state(s, mcbp.VBucketPending)
		}, func(s *script) { state(s, mcbp.VBucketActive) }, endFails, endPasses},
		"takeover, active, before the answer": {func(s *script) {
			takeoverRequested(s)
			state(s, mcbp.VBucketActive)
		}, func(s *script) { s.addAnswer(7, mcbp.StatusSuccess) }, endPasses, endPasses},
		"shutting": {func(s *script) {
			s.live(7, own)
			s.stop(99)
		}, func(s *script) { s.closeAnswer(relay.Consumer, 7, mcbp.StatusSuccess) }, endPasses, endPasses},
		"shut": {func(s *script) { s.stop(99) }, nothing, endDropped, endDropped},
	} {
		for opaque, want := range map[uint32]streamEndEffect{earlier: endPasses, own: current.own, unseen: current.stray} {
			if name == "shut" {
				want = endDropped
			}
			for _, code := range []mcbp.EndReason{0, 1, 2, 3, 4, 5, 6, 7, 8, 0x77} {
				t.Run(fmt.Sprintf("%s/opaque %d/code %d", name, opaque, code), func(t *testing.T) {
					s := newScript(t)
					s.live(7, earlier)
					s.call(opClose, 7)
					s.answerClose(7, mcbp.StatusSuccess, mcbp.StatusSuccess)
					before := len(s.answers)
					current.begin(s)
					live := s.m.streams()
					reported := len(s.answers) - before
					verdict := s.end(7, opaque, code)
					if want == endCrashes {
						assert.Equal(t, relay.Drop, verdict)
						end := s.crashedWithEndOf(7)
						assert.Equal(t, code, end.Reason)
						assert.Equal(t, streamOpaque(opaque), end.StreamOpaque)
						return // the process's death answers
					}
					require.NoError(t, s.crash)
					assert.Equal(t, want == endDropped, verdict == relay.Drop)
					switch want {
					case endRemoves:
						assert.Equal(t, []uint16{7}, live)
						assert.Empty(t, s.m.streams())
						assert.Equal(t, name == "live", len(s.ended) == 1, "published, unless a caller is going to be told")
					case endFails:
						var ended *StreamEndedError
						s.requireFailed(s.calls, 7, &ended)
						assert.Equal(t, code, ended.Reason)
					default:
						assert.Equal(t, live, s.m.streams())
						assert.Equal(t, reported, len(s.answers)-before)
						assert.Empty(t, s.ended)
					}
					current.finish(s)
					require.NoError(t, s.crash)
					assert.Len(t, s.answers, int(s.calls), "no caller is left unanswered")
					if name == "added in this call" && want == endRemoves {
						var ended *StreamEndedError
						s.requireFailed(s.calls, 7, &ended)
					}
				})
			}
		}
	}
}

// No. 4: pending adds, pending closes or a silent producer must not delay a stop, and
// no stream may be left.
func TestHistory_4_PendingRequestsDoNotDelayAStop(t *testing.T) {
	t.Run("closes under way", func(t *testing.T) {
		s := newScript(t)
		for vb := range uint16(6) {
			s.live(vb, uint32(vb)+1)
		}
		s.call(opClose, 0, 1, 2)
		s.stop(99)
		for vb := range uint16(6) {
			assert.Empty(t, s.shut)
			s.closeAnswer(relay.Consumer, vb, mcbp.StatusSuccess)
		}
		assert.Equal(t, []callID{99}, s.shut)
		assert.Empty(t, s.m.streams())
		assert.False(t, s.m.isAwaitingAnswer())
	})
	t.Run("adds under way", func(t *testing.T) {
		withScriptedCluster(t, nil, func(s *scriptedCluster) {
			s.up(0, 1)
			adding := s.apply(2, 3)
			s.c.read()
			s.c.read()
			require.NoError(t, s.manager.Shut(s.ctx))
			require.ErrorIs(t, next(s, adding), ErrShut)
			s.bothClosed()
		})
	})
}

// No. 5: a dead node that never answers a close must not delay work with healthy nodes.
func TestHistory_5_ADeadNodeDoesNotDelayHealthyOnes(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		closing := s.apply(-1)
		s.c.write(answerTo(s.c.read(), mcbp.StatusSuccess)) // n0 reads and never answers
		others := s.in(func() error { return s.manager.Apply(s.ctx, 1, "", map[uint16]string{1: "n2"}) })
		c, p := next(s, s.nodes["n1"].opened), next(s, s.nodes["n2"].opened)
		since := time.Now()
		c.write(answerTo(c.read(), mcbp.StatusSuccess))
		require.NoError(t, next(s, others))
		assert.Zero(t, time.Since(since))
		var timeout *CloseStreamTimeout
		require.ErrorAs(t, next(s, closing), &timeout)
		s.bothClosed()
		assert.Empty(t, p.receivedFrames())
	})
}

// No. 6: which side is told to close, and when.
func TestHistory_6_AStopDoesNotWaitForTheProducer(t *testing.T) {
	for name, tc := range map[string]struct {
		end              func(*scriptedCluster)
		consumer, atOnce bool
		producer         bool
	}{
		"a change":     {end: func(s *scriptedCluster) { s.apply(-1) }, consumer: true, producer: true},
		"a move":       {end: func(s *scriptedCluster) { s.takeover(0) }, consumer: true, producer: true},
		"planned stop": {end: func(s *scriptedCluster) { s.in(func() error { return s.manager.Shut(s.ctx) }) }, consumer: true},
		"fence":        {end: func(s *scriptedCluster) { s.in(func() error { return s.manager.Fence(s.ctx, 0, "n0") }) }, atOnce: true},
		"stop":         {end: func(s *scriptedCluster) { assert.NoError(s.t, s.manager.Stop(s.ctx)) }, atOnce: true},
		"crash":        {end: func(s *scriptedCluster) { s.p.bytes(make([]byte, mcbp.HeaderLen)) }, atOnce: true},
	} {
		t.Run(name, func(t *testing.T) {
			withScriptedCluster(t, nil, func(s *scriptedCluster) {
				s.up(0)
				tc.end(s)
				if tc.atOnce {
					toConsumer, toProducer := s.bothClosed()
					assert.Empty(t, toConsumer)
					assert.Empty(t, toProducer)
					return
				}
				closes := func(frames []mcbp.Frame) bool { return len(frames) == 1 && frames[0].Opcode() == mcbp.OpDCPCloseStream }
				assert.Equal(t, tc.consumer, closes(s.c.receivedFrames()))
				assert.Equal(t, tc.producer, closes(s.p.receivedFrames()))
			})
		})
	}
}

// No. 7: every way to stop has a time limit, and then kills.
func TestHistory_7_EveryStopHasATimeout(t *testing.T) {
	for name, end := range map[string]func(*scriptedCluster) error{
		"planned": func(s *scriptedCluster) error { return s.manager.Shut(s.ctx) },
		"fence":   func(s *scriptedCluster) error { return s.manager.Fence(s.ctx, 0, "n0") },
		"stop":    func(s *scriptedCluster) error { return s.manager.Stop(s.ctx) },
	} {
		t.Run(name, func(t *testing.T) {
			withScriptedCluster(t, nil, func(s *scriptedCluster) {
				s.up(0)
				since := time.Now()
				_ = end(s)
				assert.LessOrEqual(t, time.Since(since), 2*Limits{}.withDefaults().Close)
				s.bothClosed()
			})
		})
	}
}

// No. 8: a caller also learns of it when TLS breaks. The rows socket.* and shutdown.* cover the
// other ways in which a connection can end.
func TestHistory_8_CallersLearnOfABrokenTLSConnection(t *testing.T) { brokenTLS(t, RoleConsumer) }

func brokenTLS(t *testing.T, role string) {
	t.Helper()
	withScriptedCluster(t, func(s *scriptedCluster) { s.tls = selfSigned(t) }, func(s *scriptedCluster) {
		done := s.apply(0)
		s.replication()
		s.c.read()
		bad, other := s.c, s.p
		if role == RoleProducer {
			bad, other = s.p, s.c
		}
		_, err := bad.raw.Write([]byte("no TLS record at all"))
		require.NoError(t, err)
		var crash *CrashError
		require.ErrorAs(t, next(s, done), &crash)
		assert.Equal(t, role, crash.Role)
		other.rest()
	})
}

func selfSigned(t *testing.T) *tls.Config {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: time.Unix(0, 0), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	return &tls.Config{
		Certificates:       []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
		InsecureSkipVerify: true, // who the peer is does not matter here
		MinVersion:         tls.VersionTLS12,
	}
}

// waysToHang are nodes that never finish a handshake, by the step where they stop.
var waysToHang = map[string]struct {
	step string
	tls  bool
	hang func(*scriptedNode)
}{
	"no answer to SYN":           {kv.StepDial, false, func(n *scriptedNode) { n.hanging = true }},
	"accepts, no TLS":            {kv.StepTLS, true, func(n *scriptedNode) { n.mute = true }},
	"accepts, reads nothing":     {kv.StepSASL, false, func(n *scriptedNode) { n.mute = true }},
	"silent at SASL_LIST_MECHS":  {kv.StepSASL, false, func(n *scriptedNode) { n.replies[mcbp.OpSASLListMechs] = silent }},
	"silent at SASL_AUTH":        {kv.StepSASL, false, func(n *scriptedNode) { n.replies[mcbp.OpSASLAuth] = silent }},
	"silent at SELECT_BUCKET":    {kv.StepSelectBucket, false, func(n *scriptedNode) { n.replies[mcbp.OpSelectBucket] = silent }},
	"silent at HELLO":            {kv.StepHello, false, func(n *scriptedNode) { n.replies[mcbp.OpHello] = silent }},
	"silent at DCP_OPEN":         {kv.StepDCPOpen, false, func(n *scriptedNode) { n.replies[mcbp.OpDCPOpen] = silent }},
	"a byte now and then":        {kv.StepSASL, false, func(n *scriptedNode) { n.trickle = time.Second }},
	"a byte now and then, TLS":   {kv.StepSASL, true, func(n *scriptedNode) { n.trickle = time.Second }},
	"silent at HELLO, after TLS": {kv.StepHello, true, func(n *scriptedNode) { n.replies[mcbp.OpHello] = silent }},
}

func withOneHangingNode(t *testing.T, node string, story func(s *scriptedCluster, step string)) {
	t.Helper()
	for name, way := range waysToHang {
		t.Run(name, func(t *testing.T) {
			withScriptedCluster(t, func(s *scriptedCluster) {
				if way.tls {
					s.tls = selfSigned(t)
				}
			}, func(s *scriptedCluster) {
				n := s.nodes[node]
				n.mu.Lock()
				way.hang(n)
				n.mu.Unlock()
				story(s, way.step)
			})
		})
	}
}

// No. 9: a node that hangs while connecting must not delay anybody else.
func TestHistory_9_AHangingHandshakeDelaysNoOtherReplication(t *testing.T) {
	withOneHangingNode(t, "n0", func(s *scriptedCluster, step string) {
		stuck := s.apply(0)
		next(s, s.nodes["n1"].opened)
		since := time.Now()
		healthy := s.in(func() error { return s.manager.Apply(s.ctx, 1, "", map[uint16]string{1: "n2"}) })
		c := next(s, s.nodes["n1"].opened)
		next(s, s.nodes["n2"].opened)
		c.write(answerTo(c.read(), mcbp.StatusSuccess))
		require.NoError(s.t, next(s, healthy), "the supervisor starts replications, and they work")
		status, err := s.manager.Status(s.ctx)
		require.NoError(s.t, err)
		assert.Len(s.t, status.Links, 2)
		assert.Zero(s.t, time.Since(since), "nobody has waited")
		var failed *kv.ConnectError
		require.ErrorAs(s.t, next(s, stuck), &failed)
		assert.Equal(s.t, step, failed.Step)
		assert.LessOrEqual(s.t, time.Since(since), 2*Limits{}.withDefaults().Join)
		s.quiet()
	})
}

// No. 9, when the hanging node is the consumer of all replications.
func TestHistory_9_CallsTimeOutIfTheConsumersHandshakeHangs(t *testing.T) {
	withOneHangingNode(t, "n1", func(s *scriptedCluster, step string) {
		limits := Limits{}.withDefaults()
		since := time.Now()
		stuck := map[string]<-chan error{
			"Apply":    s.apply(0),
			"Takeover": s.takeover(1),
			"Fence":    s.in(func() error { return s.manager.Fence(s.ctx, 2, "n2") }),
		}
		synctest.Wait()
		require.NoError(s.t, s.manager.Want(s.ctx, 1, map[uint16]string{3: "n2"}))
		status, err := s.manager.Status(s.ctx)
		require.NoError(s.t, err)
		assert.Len(s.t, status.Links, 2)
		assert.Zero(s.t, time.Since(since), "nobody has waited")
		for name, answer := range stuck {
			var failed *kv.ConnectError
			require.ErrorAs(s.t, next(s, answer), &failed, name)
			assert.Equal(s.t, step, failed.Step, name)
		}
		require.NoError(s.t, s.manager.Prepare(s.ctx, 2), "no engine was told of the takeover")
		assert.LessOrEqual(s.t, time.Since(since), 3*limits.Join)
		s.quiet()
	})
}

// No. 9: a stop does not wait for a handshake either.
func TestHistory_9_AStopDoesNotWaitForAHandshake(t *testing.T) {
	for _, node := range []string{"n0", "n1"} {
		for name, stop := range map[string]func(*scriptedCluster) error{
			"Shut": func(s *scriptedCluster) error { return s.manager.Shut(s.ctx) },
			"Stop": func(s *scriptedCluster) error { return s.manager.Stop(s.ctx) },
		} {
			t.Run(name+" while "+node+" hangs", func(t *testing.T) {
				withOneHangingNode(t, node, func(s *scriptedCluster, _ string) {
					stuck := s.apply(0)
					synctest.Wait()
					since := time.Now()
					require.NoError(s.t, stop(s))
					require.Error(s.t, next(s, stuck))
					assert.Zero(s.t, time.Since(since))
					for _, n := range s.nodes {
						n.forsaken()
					}
				})
			})
		}
	}
}

// No. 10: the status is available while a takeover is stuck.
func TestHistory_10_TheStatusAnswersWhileATakeoverHangs(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		s.takeover(3)
		s.c.read()
		since := time.Now()
		assert.Equal(t, []uint16{0}, s.status().Streams)
		assert.Zero(t, time.Since(since))
	})
}

// No. 11: whichever of several replications fails, the error names the vbucket and the node.
func TestHistory_11_ErrorsNameTheVBucketAndTheNode(t *testing.T) {
	producers := []string{"n1", "n2", "n3"}
	for bad := range producers {
		h := newManagerHarness(t)
		changes := map[uint16]string{}
		for i, producer := range producers {
			changes[uint16(i)] = producer
		}
		id := h.apply(1, "", changes)
		for i, producer := range producers {
			var err error
			if i == bad {
				err = h.m.replicationOf(replicationKey{producer: producer}).wrap(ErrSocketClosed)
			}
			h.replicatorAnswer(nil, err)
		}
		var (
			failed      *ApplyError
			replication *ReplicationError
		)
		require.ErrorAs(t, h.answer(id), &failed)
		require.Len(t, failed.ByVB, 1)
		require.ErrorAs(t, failed.ByVB[uint16(bad)], &replication)
		assert.Equal(t, producers[bad], replication.Producer)
	}
}

// No. 12: peers that don't read can't keep a process or its sockets alive.
func TestHistory_12_PeersThatDoNotReadCannotPreventAnExit(t *testing.T) {
	deaf := func(s *scriptedCluster) {
		for _, n := range s.nodes {
			n.deaf = true
		}
	}
	for name, end := range map[string]func(*scriptedCluster){
		"stop": func(s *scriptedCluster) { assert.NoError(s.t, s.manager.Stop(s.ctx)) },
		"kill": func(s *scriptedCluster) { s.process("consumer connection").Kill() },
	} {
		t.Run(name, func(t *testing.T) {
			withScriptedCluster(t, deaf, func(s *scriptedCluster) {
				done := s.apply(0)
				s.replication()
				go s.p.write(noop(1)) // and the consumer does not take it
				synctest.Wait()
				since := time.Now()
				end(s)
				require.Error(t, next(s, done))
				synctest.Wait()
				for _, p := range []*peer{s.c, s.p} {
					assert.ErrorIs(t, p.conn.SetDeadline(time.Time{}), io.ErrClosedPipe)
				}
				assert.Zero(t, time.Since(since), "before any timeout")
			})
		})
	}
}

// No. 33: a producer that can't read its own data has a reason code for that. It is a failure like
// any other.
func TestHistory_33_AFailedBackfillIsNotIgnored(t *testing.T) {
	s := newScript(t)
	s.live(1, 1)
	s.call(opAdd, 2)
	s.streamReq(2, 2)
	s.end(1, 1, mcbp.EndBackfillFailed)
	require.Len(t, s.ended, 1)
	assert.Equal(t, mcbp.EndBackfillFailed, s.ended[0].Reason)
	s.end(2, 2, mcbp.EndBackfillFailed)
	assert.Equal(t, mcbp.EndBackfillFailed, s.crashedWithEndOf(2).Reason)
}

// No. 35: flow control is between the two engines.
func TestHistory_35_FlowControlIsRelayedUnchanged(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		for range 3 {
			ack := &mcbp.Packet{Opcode: mcbp.OpDCPBufferAck, Opaque: streamOpaque(7), Extras: []byte{0, 0, 16, 0}}
			s.c.write(ack)
			assert.Equal(t, ack.Frame(), s.p.read())
		}
		s.apply(-1)
		s.c.write(answerTo(s.c.read(), mcbp.StatusSuccess))
		s.p.write(answerTo(s.p.read(), mcbp.StatusSuccess))
		s.p.write(&mcbp.Packet{Opcode: mcbp.OpDCPMutation, Extras: make([]byte, 31)})
		assert.Equal(t, mcbp.OpDCPMutation, s.c.read().Opcode(), "also of a stream that is closed: its bytes have to be acknowledged")
	})
}

// No. 36: a vbucket that can't be streamed does no harm to the connection.
func TestHistory_36_OneRefusedVBucketDoesNotCloseTheConnection(t *testing.T) {
	for _, status := range []mcbp.Status{mcbp.StatusNotMyVBucket, mcbp.StatusKeyExists, mcbp.StatusKeyNotFound} {
		withScriptedCluster(t, nil, func(s *scriptedCluster) {
			s.up(0)
			done := s.apply(1)
			s.c.write(answerTo(s.c.read(), status))
			require.ErrorIs(t, next(s, done), status)
			s.quiet()
			assert.Equal(t, []uint16{0}, s.status().Streams)
		})
	}
}

// No. 37: a late answer can't match a newer request, because its opaque is not reused for a while.
func TestHistory_37_ALateAnswerCannotMatchANewerRequest(t *testing.T) {
	s := newScript(t)
	s.call(opAdd, 7)
	late := answerTo(s.last(relay.Consumer, mcbp.OpDCPAddStream, 7), mcbp.StatusSuccess)
	s.addAnswer(7, mcbp.StatusNotMyVBucket)
	again := s.call(opAdd, 7)
	assert.Equal(t, relay.Drop, s.frame(relay.Consumer, late))
	s.requireUnanswered(again)
	require.NoError(t, s.crash)
	assert.Empty(t, s.m.streams())
}
