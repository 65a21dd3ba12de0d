package engine

import (
	"encoding/binary"
	"errors"

	"github.com/shearpin/shearpin/rebalance/internal/verify"
)

// page is a part of a copy's documents. Reader identifies the reader in the request for the next
// page, and is 0 on the last page.
type page struct {
	Reader    uint64     `json:"reader,omitempty"`
	Documents []document `json:"documents,omitempty"`
	// Packed replaces Documents if the manager asks for the packed form. Encoding and decoding JSON
	// objects costs the manager and the agent as much CPU time as reading the copy costs the
	// engine. In the packed form, each document consists of [packedFields] varints, followed by its
	// key. The last varint is the length of the key.
	Packed []byte `json:"packed,omitempty"`
}

// document is a [verify.Document] with a binary key.
type document struct {
	Key     []byte `json:"k"`
	Deleted bool   `json:"d,omitempty"`
	Seqno   uint64 `json:"s"`
	CAS     uint64 `json:"c,omitempty"`
	Rev     uint64 `json:"r,omitempty"`
	Flags   uint32 `json:"f,omitempty"`
	Expires uint32 `json:"e,omitempty"`
	Value   uint64 `json:"v,omitempty"`
}

const packedFields = 8

var errPage = errors.New("the agent's list of documents is malformed")

func (p *page) add(d verify.Document, packs bool) {
	if !packs {
		p.Documents = append(p.Documents, document{
			Key: []byte(d.Key), Deleted: d.Deleted, Seqno: d.Seqno, CAS: d.CAS,
			Rev: d.Rev, Flags: d.Flags, Expires: d.Expiration, Value: d.Value,
		})
		return
	}
	var deleted uint64
	if d.Deleted {
		deleted = 1
	}
	fields := [packedFields]uint64{deleted, d.Seqno, d.CAS, d.Rev, uint64(d.Flags), uint64(d.Expiration), d.Value, uint64(len(d.Key))}
	for _, n := range fields {
		p.Packed = binary.AppendUvarint(p.Packed, n)
	}
	p.Packed = append(p.Packed, d.Key...)
}

// documents decodes the page's documents, from either the field Documents or the field Packed.
func (p *page) documents() ([]verify.Document, error) {
	all := make([]verify.Document, 0, pageSize)
	for _, d := range p.Documents {
		all = append(all, verify.Document{
			Key: string(d.Key), Deleted: d.Deleted, Seqno: d.Seqno, CAS: d.CAS,
			Rev: d.Rev, Flags: d.Flags, Expiration: d.Expires, Value: d.Value,
		})
	}
	for rest := p.Packed; len(rest) > 0; {
		var f [packedFields]uint64
		for i := range f {
			n, size := binary.Uvarint(rest)
			if size <= 0 {
				return nil, errPage
			}
			f[i], rest = n, rest[size:]
		}
		keyLength := f[packedFields-1]
		if keyLength > uint64(len(rest)) || len(all) == pageSize {
			return nil, errPage
		}
		all = append(all, verify.Document{
			Key: string(rest[:keyLength]), Deleted: f[0] != 0, Seqno: f[1], CAS: f[2],
			Rev: f[3], Flags: uint32(f[4]), Expiration: uint32(f[5]), Value: f[6],
		})
		rest = rest[keyLength:]
	}
	return all, nil
}
