package mcbp

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// sparseCollection returns a table without ttlValid and maxTtl: engines leave out default values.
func sparseCollection() []byte {
	return []byte{
		20, 0, 0, 0, // the table's offset
		16, 0, 12, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 8, 0, // the vtable
		16, 0, 0, 0, 0, 1, 0, 0, 4, 0, 0, 0, // the table, with the ID 256
		1, 0, 0, 0, 'c', 0, 0, 0, // the name
	}
}

func createdBy(value []byte) (CreatedCollection, bool) {
	return (&SystemEvent{Event: EventCollectionBegin, Version: EventFlatBuffers, Value: value}).CreatedCollection()
}

func TestExemptingACollectionChangesNoOtherField(t *testing.T) {
	value := sparseCollection()
	created, ok := createdBy(value)
	require.True(t, ok)
	require.False(t, created.HasMaxTTL)
	created.Exempt()

	want := sparseCollection()
	want[14] = 5 // ttlValid is the second byte of the ID
	assert.Equal(t, want, value)
	created, _ = createdBy(value)
	assert.EqualValues(t, 256, created.ID)
	assert.True(t, created.HasMaxTTL)
	assert.Zero(t, created.MaxTTL)
}

func TestDamagedCollectionEventIsNotReadOutOfBounds(t *testing.T) {
	const endOfID = 28
	for at := range endOfID {
		_, ok := createdBy(slices.Clip(sparseCollection()[:at]))
		assert.False(t, ok, "%d bytes", at)
		for b := range 256 {
			value := sparseCollection()
			value[at] = byte(b)
			require.NotPanics(t, func() {
				if created, ok := createdBy(value); ok {
					created.Exempt()
				}
			})
		}
	}
}
