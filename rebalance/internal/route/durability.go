package route

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file tells which requests may wait inside an engine.

// effective returns the kind that a request has during a move, or under a minimum durability.
func (m *Map) effective(kind Kind, isForwarded bool) Kind {
	switch {
	case kind != Read && isForwarded:
		return forwarded
	case kind != PlainWrite, m.minDurability == "none":
		return kind
	case m.minDurability == "":
		return Write
	}
	return DurableWrite
}

// spread returns the indexes of a node's batch in groups that are sent in parallel, or nil if it
// has no durable writes. A vbucket's requests stay together and in order. Each group needs only one
// replica, so that a dead one doesn't hold up the keys of the others.
func (m *Map) spread(batch []mcbp.Packet) map[int][]int {
	const writesPerLane = 2
	durable := 0
	for _, request := range batch {
		if m.isDurable(request) {
			durable++
		}
	}
	if durable == 0 {
		return nil
	}
	byVBucket := groupBy(batch, func(request mcbp.Packet) uint16 { return request.VBucket })
	size := max((len(batch)+parallelWrites-1)/parallelWrites, writesPerLane*len(batch)/durable)
	groups, filling := map[int][]int{}, map[string]int{}
	for _, vb := range slices.Sorted(maps.Keys(byVBucket)) {
		group, ok := filling[m.replica(vb)]
		if !ok || len(groups[group])+len(byVBucket[vb])/2 >= size {
			group = len(groups)
		}
		groups[group], filling[m.replica(vb)] = append(groups[group], byVBucket[vb]...), group
	}
	return groups
}

func (m *Map) isDurable(request mcbp.Packet) bool {
	for extras := request.FramingExtras; len(extras) > 0; {
		info, rest, err := mcbp.NextFrameInfo(extras)
		if err != nil || info.ID == mcbp.FrameInfoDurability {
			return err == nil // the node refuses a malformed request
		}
		extras = rest
	}
	return m.effective(PlainWrite, false) == DurableWrite && supportsDurability(request.Opcode)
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
