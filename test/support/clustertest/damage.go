package clustertest

import (
	"bytes"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

const opSetWithMeta mcbp.Opcode = 0xa2

// MakeUnreadable makes an embedded node behave as if a value were damaged on its disk, until the
// document is written, deleted or replicated to the node again. Streams fail at the document, or
// with skips leave it out, as engines before 7.6.4 do.
//
// The value must be JSON: its datatype tells the streams that read it from those that only have
// keys.
func MakeUnreadable(t testing.TB, faults *fault.Script, node, key string, skips bool) {
	var isReplaced atomic.Bool
	isDamaged := func(f mcbp.Frame) bool { return !isReplaced.Load() && bytes.HasSuffix(f.Key(), []byte(key)) }
	add := func(way fault.Direction, where func(mcbp.Frame) bool, do fault.Action, opcodes ...mcbp.Opcode) {
		_, err := faults.Add(fault.Rule{Match: fault.Match{Node: node, Direction: way, Opcodes: opcodes, Where: where}, Do: do})
		require.NoError(t, err)
	}
	var inStreams fault.Action = fault.EndStream{Reason: mcbp.EndBackfillFailed, Before: true}
	if skips {
		inStreams = fault.Drop{}
	}
	add(fault.Sent, func(f mcbp.Frame) bool { return isDamaged(f) && f.Datatype() != 0 }, inStreams, mcbp.OpDCPMutation)
	add(fault.Received, func(f mcbp.Frame) bool {
		if isDamaged(f) && f.Opcode() != mcbp.OpGet {
			isReplaced.Store(true)
		}
		return isDamaged(f)
	}, fault.Answer{Status: mcbp.StatusTemporaryFailure},
		mcbp.OpGet, mcbp.OpSet, opSetWithMeta, mcbp.OpDelete, mcbp.OpDCPMutation, mcbp.OpDCPDeletion)
}
