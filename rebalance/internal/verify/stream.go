package verify

import (
	"hash/crc64"
	"iter"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// values is the CRC table for values. Checksums must be the same in every process, because
// different processes may read the two copies.
var values = crc64.MakeTable(crc64.ECMA)

// DocumentsIn yields the documents in the frames of a stream.
func DocumentsIn(frames iter.Seq2[mcbp.Frame, error]) iter.Seq2[Document, error] {
	return func(yield func(Document, error) bool) {
		for f, err := range frames {
			var d Document
			found := false
			if err == nil {
				d, found, err = documentIn(f)
			}
			if ((err != nil || found) && !yield(d, err)) || err != nil {
				return
			}
		}
	}
}

// documentIn returns the document in a frame of a stream, if it has one.
func documentIn(f mcbp.Frame) (d Document, found bool, err error) {
	switch f.Opcode() {
	case mcbp.OpDCPMutation:
		m, err := mcbp.ParseMutation(f)
		d = Document{
			Key: string(m.Key), Seqno: m.BySeqno, CAS: m.CAS, Rev: m.RevSeqno, Flags: m.Flags, Expiration: m.Expiration,
			Value: crc64.Checksum(m.Value, values),
		}
		return d, true, err
	case mcbp.OpDCPDeletion, mcbp.OpDCPExpiration:
		m, err := mcbp.ParseDeletion(f)
		d = Document{
			Key: string(m.Key), Seqno: m.BySeqno, CAS: m.CAS, Rev: m.RevSeqno, Deleted: true, Value: crc64.Checksum(m.Value, values),
		}
		return d, true, err
	}
	return d, false, nil
}
