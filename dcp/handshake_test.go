package dcp

import (
	"encoding/binary"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Handshakes: the rows s of the recording. dcp/kv tests each step; these tests show what a failure
// means for a replication.
//
// Nearly all differ in the same way: our connection process exists before its socket, so a failed
// handshake kills nothing. It is retried, and a call that waits for the replication is told why it
// isn't up.

// Differs: both ends connect at the same time, and the agent's name differs.
//
// Rows: handshake.succeeds
func TestBothEndsLogInAndOpenTheirConnection(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		s.up(0)
		for node, end := range map[string]struct {
			role  string
			flags uint32
			value string
		}{
			"n1": {RoleConsumer, 0x124, `{"consumer_name":"n1"}`},
			"n0": {RoleProducer, 0x125, ""},
		} {
			var asked []mcbp.Frame
			for _, f := range s.nodes[node].receivedFrames() {
				switch f.Opcode() {
				case mcbp.OpSASLListMechs, mcbp.OpDCPAddStream, mcbp.OpDCPStreamReq:
				default:
					asked = append(asked, f)
				}
			}
			require.Len(t, asked, 4, node)
			assert.Equal(t, mcbp.OpSASLAuth, asked[0].Opcode())
			assert.Equal(t, "PLAIN", string(asked[0].Key()))
			assert.Equal(t, "\x00manager\x00secret", string(asked[0].Value()))
			assert.Equal(t, mcbp.OpHello, asked[1].Opcode())
			assert.Equal(t, "shearpin:proxy-"+end.role+"/replication:n0->n1:orders", string(asked[1].Key()))
			assert.Equal(t, mcbp.OpSelectBucket, asked[2].Opcode())
			assert.Equal(t, "orders", string(asked[2].Key()))
			var features []uint16
			for v := asked[1].Value(); len(v) > 1; v = v[2:] {
				features = append(features, binary.BigEndian.Uint16(v))
			}
			assert.ElementsMatch(t, []uint16{0x07, 0x06, 0x12, 0x0a, 0x0b}, features)
			open := asked[3]
			assert.Equal(t, mcbp.OpDCPOpen, open.Opcode())
			assert.Equal(t, "replication:n0->n1:orders", string(open.Key()))
			assert.Equal(t, binary.BigEndian.AppendUint32(make([]byte, 4), end.flags), open.Extras())
			assert.Equal(t, end.value, string(open.Value()))
			assert.Equal(t, end.value != "", open.Datatype() == mcbp.DatatypeJSON)
			for _, f := range asked {
				assert.Zero(t, f.VBucket())
			}
		}
	})
}

// handshakeFails breaks one answer in a node's handshake. Nothing dies, the call fails in time with
// the step and the cause, and once the fault is gone the replication comes up by itself.
func handshakeFails(t *testing.T, node string, op mcbp.Opcode, r reply, step string, cause func(error)) {
	t.Helper()
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		n := s.nodes[node]
		n.on(op, r)
		err := next(s, s.apply(0))
		var (
			unconnected *NotConnectedError
			failed      *kv.ConnectError
		)
		require.ErrorAs(t, err, &unconnected)
		require.ErrorAs(t, err, &failed)
		assert.Equal(t, node, failed.Node)
		assert.Equal(t, step, failed.Step)
		cause(failed)
		s.quiet()
		assert.Equal(t, "connecting", s.status().State)
		n.on(op, nil)
		s.up(1)
		s.quiet()
	})
}

// without grants all features but one.
func without(refused mcbp.Feature) reply {
	return func(f mcbp.Frame) *mcbp.Packet {
		answer := answerTo(f, mcbp.StatusSuccess)
		for v := f.Value(); len(v) > 1; v = v[2:] {
			if binary.BigEndian.Uint16(v) != uint16(refused) {
				answer.Value = append(answer.Value, v[:2]...)
			}
		}
		return answer
	}
}

// Differs: nothing dies.
//
// Rows: handshake.feature_missing
func TestAMissingFeatureFailsTheHandshake(t *testing.T) {
	handshakeFails(t, "n1", mcbp.OpHello, without(mcbp.FeatureXattr), kv.StepHello, func(err error) {
		var missing *kv.FeatureError
		require.ErrorAs(t, err, &missing)
		assert.Equal(t, []mcbp.Feature{mcbp.FeatureXattr}, missing.Missing)
	})
}

// Differs if only the consumer refuses: the producer's connection is closed and reopened without
// the feature.
//
// Rows: handshake.snappy_missing
func TestSnappyIsOnlyUsedIfBothEndsAgree(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		for _, n := range s.nodes {
			n.on(mcbp.OpHello, without(mcbp.FeatureSnappy))
		}
		s.up(0)
		s.quiet()
	})
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		asking, once := make(chan struct{}), new(sync.Once)
		s.nodes["n1"].on(mcbp.OpHello, func(f mcbp.Frame) *mcbp.Packet {
			<-asking // the producer's end does not know yet
			return without(mcbp.FeatureSnappy)(f)
		})
		s.nodes["n0"].on(mcbp.OpHello, func(f mcbp.Frame) *mcbp.Packet {
			once.Do(func() { close(asking) })
			virtually(time.Second) // the consumer's end is first
			answer := answerTo(f, mcbp.StatusSuccess)
			answer.Value = f.Value()
			return answer
		})
		done := s.apply(0)
		s.c = next(s, s.nodes["n1"].opened)
		next(s, s.nodes["n0"].opened).rest()
		s.p = next(s, s.nodes["n0"].opened)
		add := s.c.read()
		s.request(add.VBucket(), 1)
		s.c.write(answerTo(add, mcbp.StatusSuccess))
		require.NoError(t, next(s, done))
		s.quiet()
		var asked []int
		for _, f := range s.nodes["n0"].receivedFrames() {
			if f.Opcode() == mcbp.OpHello {
				asked = append(asked, len(f.Value())/2)
			}
		}
		assert.Equal(t, []int{5, 4}, asked)
	})
}

// Differs: a producer that never answers costs one attempt after another. Meanwhile, the consumer's
// frames wait in its socket.
//
// Rows: handshake.open_unanswered
func TestAnUnansweredOpenTimesOutAndIsRetried(t *testing.T) {
	withScriptedCluster(t, nil, func(s *scriptedCluster) {
		n := s.nodes["n0"]
		n.on(mcbp.OpDCPOpen, silent)
		done := s.apply(0)
		s.c = next(s, s.nodes["n1"].opened)
		go s.c.write(noop(1))
		require.ErrorContains(t, next(s, done), "dcp_open: context deadline exceeded")
		assert.Empty(t, s.c.receivedFrames(), "nothing is added before both ends are there")
		s.quiet()
		n.on(mcbp.OpDCPOpen, nil)
		s.p = next(s, n.opened)
		assert.Equal(t, noop(1).Frame(), s.p.read())
	})
}
