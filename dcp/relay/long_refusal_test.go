package relay_test

import (
	"context"
	"fmt"
	"net"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// Engines send the map of the whole cluster with every NOT_MY_VBUCKET: megabytes in a
// large cluster.
func TestRefusalWithClusterMapIsDecidedFromHeaderAlone(t *testing.T) {
	refusal := func(op mcbp.Opcode, body int) mcbp.Frame {
		return (&mcbp.Packet{
			Magic: mcbp.MagicResponse, Opcode: op, Status: mcbp.StatusNotMyVBucket, Opaque: mcbp.Opaque{1, 2, 3, 4},
			Datatype: mcbp.DatatypeJSON, Value: make([]byte, body),
		}).Frame()
	}
	for dialName, dial := range map[string]func(testing.TB) (near, far net.Conn){"pipe": pipe, "tcp": tcp} {
		for _, body := range []int{relay.MaxAskBody, relay.MaxAskBody + 1, 3 << 20} {
			t.Run(fmt.Sprintf("%s/%d", dialName, body), func(t *testing.T) {
				var got []mcbp.Frame
				g := start(t, dial, relay.Config{Decider: deciderFunc(
					func(_ context.Context, _ relay.Side, frames []mcbp.Frame, verdicts []relay.Verdict) error {
						for i, f := range frames {
							got = append(got, append(mcbp.Frame(nil), f...))
							if f.Opcode() == mcbp.OpDCPAddStream {
								verdicts[i] = relay.Drop
							}
						}
						return nil
					})})
				added, requested := refusal(mcbp.OpDCPAddStream, body), refusal(mcbp.OpDCPStreamReq, body)
				g.writeAsync(relay.Producer, join(noop(1), added, noop(2), requested, streamEnd(1, 1), noop(3)))
				g.expect(relay.Consumer, join(noop(1), noop(2), requested, streamEnd(1, 1), noop(3)))
				if assert.Len(t, got, 3) {
					for i, whole := range []mcbp.Frame{added, requested} {
						assert.Equal(t, whole.Opcode(), got[i].Opcode())
						assert.Equal(t, whole.Status(), got[i].Status())
						assert.Equal(t, whole.Opaque(), got[i].Opaque())
						assert.LessOrEqual(t, len(got[i]), mcbp.HeaderLen+relay.MaxAskBody)
						_, err := mcbp.CheckLayout(got[i])
						assert.NoError(t, err)
					}
				}
			})
		}
	}
}
