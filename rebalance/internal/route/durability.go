package route

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file tells which requests may wait for a replica.

// effective returns the kind that a request has under the bucket's minimum durability.
func (m *Map) effective(kind Kind) Kind {
	switch {
	case kind != PlainWrite, m.minDurability == "none":
		return kind
	case m.minDurability == "":
		return Write
	}
	return DurableWrite
}

// hasMinimum reports whether the bucket is known to have a minimum durability.
func (m *Map) hasMinimum() bool { return m.effective(PlainWrite) == DurableWrite }

// firstWaiting returns the index of the first request that may be durable, or -1. All must have the
// same command. If the minimum durability is unknown, a plain batch counts as one such request,
// because it would otherwise take a round trip for each document.
func (m *Map) firstWaiting(requests []mcbp.Packet) int {
	switch {
	case !supportsDurability(requests[0].Opcode):
		return -1
	case m.hasMinimum():
		return 0
	}
	first := slices.IndexFunc(requests, asksForDurability)
	if first < 0 && m.minDurability == "" {
		return len(requests) - 1
	}
	return first
}

// spread returns the indexes of a node's batch in groups that are sent in parallel, because each
// durable write takes a round trip. A vbucket's requests stay together and in order. The result is
// nil if there are too few durable writes to be worth more connections.
func (m *Map) spread(batch []mcbp.Packet) [][]int {
	const writesPerLane = 2
	durable := 0
	for _, request := range batch {
		if m.hasMinimum() || asksForDurability(request) {
			durable++
		}
	}
	if durable <= writesPerLane {
		return nil
	}
	groups := make([][]int, min(parallelWrites, (durable+writesPerLane-1)/writesPerLane))
	groupOf := map[uint16]int{}
	for i, request := range batch {
		group, ok := groupOf[request.VBucket]
		if !ok {
			group = len(groupOf) % len(groups)
			groupOf[request.VBucket] = group
		}
		groups[group] = append(groups[group], i)
	}
	return groups[:min(len(groups), len(groupOf))]
}

func asksForDurability(request mcbp.Packet) bool {
	for extras := request.FramingExtras; len(extras) > 0; {
		info, rest, err := mcbp.NextFrameInfo(extras)
		if err != nil {
			return false // the node refuses the request
		}
		if info.ID == mcbp.FrameInfoDurability {
			return true
		}
		extras = rest
	}
	return false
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
