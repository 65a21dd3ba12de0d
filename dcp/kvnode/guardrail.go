package kvnode

import (
	"encoding/binary"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// A manager can make a bucket refuse clients' writes with a status of its choice. As in real
// engines, such a guardrail lets reads, deletes and replication pass, and isn't stored.

// guardrails has the statuses that the node accepts for a guardrail, with their descriptions in
// `STAT bucket_details`.
var guardrails = map[mcbp.Status]string{
	mcbp.StatusSuccess: "Success", mcbp.StatusBucketDiskSpaceTooLow: "Disk space is too low",
}

func (c *conn) setGuardrail(f mcbp.Frame) *mcbp.Packet {
	status := mcbp.Status(binary.BigEndian.Uint16(f.Extras()))
	b := c.node.bucket(string(f.Key()))
	switch {
	case guardrails[status] == "" || c.node.opts.Version == Version72:
		return c.answer(f, mcbp.StatusInvalid)
	case b == nil:
		return c.answer(f, mcbp.StatusKeyNotFound)
	}
	b.ingress.Store(uint32(status))
	return c.answer(f, mcbp.StatusSuccess)
}

// guardrail returns the status with which the bucket refuses writes, or mcbp.StatusSuccess.
func (b *bucket) guardrail() mcbp.Status { return mcbp.Status(b.ingress.Load()) }

// writesData reports whether a guardrail refuses op.
func writesData(op mcbp.Opcode) bool {
	switch nonQuietOpcode(op) {
	case mcbp.OpSet, mcbp.OpAdd, mcbp.OpReplace, mcbp.OpAppend, mcbp.OpPrepend, mcbp.OpIncrement, mcbp.OpDecrement,
		mcbp.OpTouch, mcbp.OpGetAndTouch, opSetWithMeta, opAddWithMeta:
		return true
	}
	return changesParts(op) && op != mcbp.OpSubdocDelete
}
