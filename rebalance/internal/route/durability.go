package route

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file works out which requests may wait inside an engine, and for which nodes.

// groupOf returns the [group] of a write to a vbucket, which decides with which other writes it may
// share a connection. isForwarded means that the write goes to the node that a rebalance is moving
// the vbucket to, instead of to the map's active.
//
// A write that asks for no durability is still treated as durable if it may block inside the
// engine. That happens in two cases:
//   - The bucket has a minimum durability, which makes every write durable.
//   - The write is forwarded. The receiving node holds requests back until its takeover is
//     complete.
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

// hasMinimum reports whether the bucket makes every write durable.
func (m *Map) hasMinimum() bool { return m.minDurability != "" && m.minDurability != "none" }

// firstDurable returns the index of the first durable request, or -1.
func (m *Map) firstDurable(requests []mcbp.Packet) int {
	return slices.IndexFunc(requests, m.isDurable)
}

// isDurable reports whether a request asks for durability, or gets it from the bucket's minimum.
func (m *Map) isDurable(request mcbp.Packet) bool {
	for extras := request.FramingExtras; len(extras) > 0; {
		info, rest, err := mcbp.NextFrameInfo(extras)
		if err != nil || info.ID == mcbp.FrameInfoDurability {
			// A request with malformed framing extras doesn't count as durable. The node refuses
			// it, so it never waits for replicas.
			return err == nil
		}
		extras = rest
	}
	return m.hasMinimum() && supportsDurability(request.Opcode)
}

// reads are the commands that are known to change nothing, so that they need no lock.
var reads = []mcbp.Opcode{
	mcbp.OpGet, mcbp.OpGetK, mcbp.OpGetMeta, mcbp.OpSubdocGet, mcbp.OpSubdocExists, mcbp.OpSubdocGetCount, mcbp.OpSubdocMultiLookup,
}

// supportsDurability reports whether a bucket's minimum durability applies to a command.
func supportsDurability(op mcbp.Opcode) bool {
	switch op {
	case mcbp.OpSet, mcbp.OpAdd, mcbp.OpReplace, mcbp.OpDelete, mcbp.OpIncrement, mcbp.OpDecrement, mcbp.OpAppend, mcbp.OpPrepend,
		mcbp.OpTouch, mcbp.OpGetAndTouch, mcbp.OpSubdocMultiMutation, mcbp.OpSubdocReplaceBody:
		return true
	default:
		return op >= mcbp.OpSubdocDictAdd && op <= mcbp.OpSubdocCounter
	}
}
