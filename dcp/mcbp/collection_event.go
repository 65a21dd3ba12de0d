package mcbp

import (
	"encoding/binary"
	"slices"
)

// CreatedCollection is a view of a SYSTEM_EVENT that creates a collection. It aliases the frame.
type CreatedCollection struct {
	ID uint32
	// MaxTTL is in seconds, and 0 means that no limit applies. It is only valid with HasMaxTTL;
	// otherwise the collection has the bucket's limit.
	MaxTTL    uint32
	HasMaxTTL bool

	// slots is the event's FlatBuffers vtable without its header. For each field, it has the
	// field's offset in the table, or 0 if the field has its default value.
	slots []byte
	// nonZero is the offset of some non-zero byte in the event's FlatBuffers table.
	// [CreatedCollection.Exempt] points a boolean field's slot at this byte, which makes the field
	// true without growing the frame.
	nonZero uint16
}

// The numbers of fields in the engines' table Collections.VB.Collection.
const (
	fieldCollectionID = 2
	fieldTTLValid     = 3
	fieldMaxTTL       = 4
)

// CreatedCollection decodes an event that creates a collection other than the default one. ok is
// false for other events, and if the value is not a valid FlatBuffers table.
func (m *SystemEvent) CreatedCollection() (c CreatedCollection, ok bool) {
	if m.Event != EventCollectionBegin || m.Version != EventFlatBuffers {
		return c, false
	}
	ok = true
	read := func(at, n int64) []byte {
		if at < 0 || at+n > int64(len(m.Value)) {
			ok = false
			return make([]byte, n)
		}
		return m.Value[at : at+n]
	}
	const vtableHeader, slotsLen = 4, 2 * (fieldMaxTTL + 1)
	order := binary.LittleEndian
	table := int64(order.Uint32(read(0, 4)))
	vtable := table - int64(int32(order.Uint32(read(table, 4))))
	if order.Uint16(read(vtable, 2)) < vtableHeader+slotsLen { // the slot of the name comes later, and is never left out
		return c, false
	}
	c.slots = read(vtable+vtableHeader, slotsLen)
	offset := func(field int) uint16 { return order.Uint16(c.slots[2*field:]) }
	value := func(field int, n int64) []byte {
		if offset(field) == 0 {
			return make([]byte, n)
		}
		return read(table+int64(offset(field)), n)
	}
	id := value(fieldCollectionID, 4)
	c.ID = order.Uint32(id)
	c.HasMaxTTL = value(fieldTTLValid, 1)[0] != 0
	c.MaxTTL = order.Uint32(value(fieldMaxTTL, 4))
	c.nonZero = offset(fieldCollectionID) + uint16(slices.IndexFunc(id, func(b byte) bool { return b != 0 }))
	return c, ok && c.ID != 0
}

// Exempt changes the frame so that no maximum TTL applies to the collection, not even the bucket's.
//
// That means setting the FlatBuffers field ttlValid to true and the maximum TTL to 0. The table may
// have no room for ttlValid, and the frame can't grow, or the consumer would acknowledge more bytes
// than the producer has sent. So Exempt points ttlValid at a non-zero byte of the collection ID.
// FlatBuffers allows fields to overlap, and reads any non-zero byte as true.
func (c CreatedCollection) Exempt() {
	binary.LittleEndian.PutUint16(c.slots[2*fieldTTLValid:], c.nonZero)
	binary.LittleEndian.PutUint16(c.slots[2*fieldMaxTTL:], 0)
}
