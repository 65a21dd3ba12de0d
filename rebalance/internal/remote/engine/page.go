package engine

import (
	"encoding/binary"
	"errors"

	"github.com/shearpin/shearpin/rebalance/internal/verify"
)

// page is a part of a copy's documents. Reader identifies the reader in the request for the next
// page, and is 0 on the last page.
type page struct {
	Reader uint64 `json:"reader,omitempty"`
	// Packed has the documents. JSON objects would cost the manager and the agent as much CPU time
	// as reading the copy costs the engine. Each document consists of [packedFields] varints,
	// followed by its key. The last varint is the length of the key.
	Packed []byte `json:"packed,omitempty"`
}

const packedFields = 8

var errPage = errors.New("the agent's list of documents is malformed")

func (p *page) add(d verify.Document) {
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

// documents decodes the page's documents.
func (p *page) documents() ([]verify.Document, error) {
	all := make([]verify.Document, 0, min(pageSize, len(p.Packed)/packedFields))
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
