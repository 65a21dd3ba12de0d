package route

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file tells which requests may wait inside an engine.

// groupOf returns the group of a call to vb. One that is forwarded to the node that vb is moving to
// waits there during the takeover.
func (m *Map) groupOf(kind Kind, vb uint16, isForwarded bool) group {
	if kind == PlainWrite && (isForwarded || m.hasMinimum()) {
		kind = DurableWrite
	}
	switch {
	case kind == PlainWrite:
		return group{kind: kind}
	case isForwarded:
		return group{kind, [2]string{m.next(vb)}}
	}
	return group{kind, [2]string{m.at(m.chains, vb, 1), m.at(m.chains, vb, 2)}}
}

func (m *Map) hasMinimum() bool { return m.minDurability != "" && m.minDurability != "none" }

func (m *Map) firstDurable(requests []mcbp.Packet) int {
	return slices.IndexFunc(requests, m.isDurable)
}

func (m *Map) isDurable(request mcbp.Packet) bool {
	for extras := request.FramingExtras; len(extras) > 0; {
		info, rest, err := mcbp.NextFrameInfo(extras)
		if err != nil || info.ID == mcbp.FrameInfoDurability {
			return err == nil // the node refuses a malformed request
		}
		extras = rest
	}
	return m.hasMinimum() && supportsDurability(request.Opcode)
}

var reads = []mcbp.Opcode{
	mcbp.OpGet, mcbp.OpGetK, mcbp.OpGetMeta, mcbp.OpSubdocGet, mcbp.OpSubdocExists, mcbp.OpSubdocGetCount, mcbp.OpSubdocMultiLookup,
}

func supportsDurability(op mcbp.Opcode) bool {
	switch op {
	case mcbp.OpSet, mcbp.OpAdd, mcbp.OpReplace, mcbp.OpDelete, mcbp.OpIncrement, mcbp.OpDecrement, mcbp.OpAppend, mcbp.OpPrepend,
		mcbp.OpTouch, mcbp.OpGetAndTouch, mcbp.OpSubdocMultiMutation, mcbp.OpSubdocReplaceBody:
		return true
	default:
		return op >= mcbp.OpSubdocDictAdd && op <= mcbp.OpSubdocCounter
	}
}
