package wire

import (
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// packedCopies is a [workercmd.Copies] whose copies and streams are encoded as columns of varints.
// As JSON objects they would be ten times as large. The size matters because every bucket's copies
// are polled every two seconds, and several times in a failover. If Columns is absent, nothing is
// packed and the embedded value holds all the data.
type packedCopies struct {
	workercmd.Copies
	// Columns maps each column's name to its varints, one per row. As with JSON fields, unknown
	// columns are ignored, and a missing column is all zeros.
	Columns map[string][]byte `json:"columns,omitempty"`
	// Nodes and Topologies are tables that rows refer to, by their index plus 1. 0 means none.
	Nodes      []string     `json:"nodes,omitempty"`
	Topologies [][][]string `json:"topologies,omitempty"`
}

// row is a vbucket that has a copy, a stream, or both.
type row struct {
	workercmd.Copy
	vb                       uint16
	exists                   uint8
	topology, stream, wanted uint64
}

// column reads and writes one field of a row.
type column struct {
	get func(*row) uint64
	set func(*row, uint64)
}

func field[N ~uint8 | ~uint16 | ~uint32 | ~uint64 | ~int64](of func(*row) *N) column {
	return column{func(r *row) uint64 { return uint64(*of(r)) }, func(r *row, n uint64) { *of(r) = N(n) }}
}

var columns = map[string]column{
	"vb":            field(func(r *row) *uint16 { return &r.vb }),
	"exists":        field(func(r *row) *uint8 { return &r.exists }),
	"topology":      field(func(r *row) *uint64 { return &r.topology }),
	"stream":        field(func(r *row) *uint64 { return &r.stream }),
	"wanted":        field(func(r *row) *uint64 { return &r.wanted }),
	"state":         field(func(r *row) *mcbp.VBucketState { return &r.State }),
	"high_seqno":    field(func(r *row) *uint64 { return &r.HighSeqno }),
	"complete":      field(func(r *row) *uint64 { return &r.Complete }),
	"high_prepared": field(func(r *row) *uint64 { return &r.HighPrepared }),
	"completed":     field(func(r *row) *uint64 { return &r.Completed }),
	"visible":       field(func(r *row) *uint64 { return &r.Visible }),
	"persisted":     field(func(r *row) *uint64 { return &r.Persisted }),
	"uuid":          field(func(r *row) *uint64 { return &r.UUID }),
	"items":         field(func(r *row) *uint64 { return &r.Items }),
	"lag":           field(func(r *row) *time.Duration { return &r.Lag }),
}

// Pack returns the answer to a command in the form that [Request].Packed asks for. [DecodeValue]
// reads both forms.
func Pack(answer any) any {
	all, ok := answer.(workercmd.Copies)
	if !ok {
		return answer
	}
	p := packedCopies{Copies: all, Columns: map[string][]byte{}}
	p.Copies.Copies = nil
	p.Streams = nil
	p.Wanted = nil
	vbs := slices.Concat(slices.Collect(maps.Keys(all.Copies)),
		slices.Collect(maps.Keys(all.Streams)), slices.Collect(maps.Keys(all.Wanted)))
	slices.Sort(vbs) // so that the same answer has the same digest
	vbs = slices.Compact(vbs)
	rows := make([]row, len(vbs))
	nodes := map[string]uint64{}
	topologies := map[string]uint64{}
	for i, vb := range vbs {
		r := &rows[i]
		r.vb = vb
		if r.Copy, ok = all.Copies[vb]; ok {
			r.exists = 1
		}
		if len(r.Topology) > 0 {
			r.topology = intern(&p.Topologies, topologies, topologyKey(r.Topology), r.Topology)
		}
		if node, ok := all.Streams[vb]; ok {
			r.stream = intern(&p.Nodes, nodes, node, node)
		}
		if node, ok := all.Wanted[vb]; ok {
			r.wanted = intern(&p.Nodes, nodes, node, node)
		}
	}
	for name, c := range columns {
		numbers := make([]byte, 0, 2*len(rows))
		for i := range rows {
			numbers = binary.AppendUvarint(numbers, c.get(&rows[i]))
		}
		p.Columns[name] = numbers
	}
	return p
}

// intern adds a value to a table that rows refer to, unless it is there already, and returns the
// value's index plus 1. The map remembers that result for each value, under the given key.
func intern[T any](list *[]T, numbers map[string]uint64, key string, value T) uint64 {
	if numbers[key] == 0 {
		*list = append(*list, value)
		numbers[key] = uint64(len(*list))
	}
	return numbers[key]
}

// topologyKey joins chains into a map key. The key is unambiguous, because node names contain no
// white space.
func topologyKey(chains [][]string) (key string) {
	for _, chain := range chains {
		key += strings.Join(chain, " ") + "\n"
	}
	return key
}

var errColumns = errors.New("the agent's list of copies is malformed")

// rows decodes the columns into rows. It fails if the columns differ in length, or have more rows
// than the maximum number of vbuckets.
func (p packedCopies) rows() ([]row, error) {
	count := 0
	for _, b := range p.Columns["vb"] {
		if b < 0x80 { // the last byte of a varint
			count++
		}
	}
	if count > 1<<16 {
		return nil, errColumns
	}
	rows := make([]row, count)
	for name, numbers := range p.Columns {
		c, known := columns[name]
		if !known {
			continue
		}
		for i := range rows {
			n, size := binary.Uvarint(numbers)
			if size <= 0 {
				return nil, errColumns
			}
			c.set(&rows[i], n)
			numbers = numbers[size:]
		}
		if len(numbers) > 0 {
			return nil, errColumns
		}
	}
	return rows, nil
}

// unpack is the reverse of [Pack]. Copies with the same topology share it.
func (p packedCopies) unpack() (workercmd.Copies, error) {
	all := p.Copies
	if p.Columns == nil {
		return all, nil
	}
	rows, err := p.rows()
	if err != nil {
		return all, err
	}
	all.Copies = make(map[uint16]workercmd.Copy, len(rows))
	all.Streams = map[uint16]string{}
	all.Wanted = map[uint16]string{}
	for _, r := range rows {
		if r.topology > uint64(len(p.Topologies)) || max(r.stream, r.wanted) > uint64(len(p.Nodes)) {
			return workercmd.Copies{}, errColumns
		}
		if r.topology > 0 {
			r.Topology = p.Topologies[r.topology-1]
		}
		if r.exists > 0 {
			all.Copies[r.vb] = r.Copy
		}
		if r.stream > 0 {
			all.Streams[r.vb] = p.Nodes[r.stream-1]
		}
		if r.wanted > 0 {
			all.Wanted[r.vb] = p.Nodes[r.wanted-1]
		}
	}
	return all, nil
}
