package wire

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/test/support/wiretest"
)

// someCopies has a value in every field, so that a new field without a column fails the tests.
func someCopies() (all workercmd.Copies) {
	wiretest.Fill(&all)
	all.Copies[0] = workercmd.Copy{}
	all.Copies[1000] = workercmd.Copy{Topology: [][]string{{"n1", ""}, {"n2"}}, UUID: 1<<64 - 1}
	all.Copies[1001] = workercmd.Copy{
		Topology: [][]string{{"n1"}, {"", "n2"}}, HighSeqno: 1, Complete: 2,
		HighPrepared: 3, Completed: 4, Visible: 5, Persisted: 6, Items: 7,
	}
	all.Streams[1001], all.Wanted[65535] = "n2", "n3"
	return all
}

func TestCopiesDecodeFromPackedAndUnpackedForms(t *testing.T) {
	none := workercmd.Copies{Copies: map[uint16]workercmd.Copy{}, Streams: map[uint16]string{}, Wanted: map[uint16]string{}}
	for _, want := range []workercmd.Copies{someCopies(), none} {
		for _, form := range []any{want, Pack(want)} {
			text, err := json.Marshal(form)
			require.NoError(t, err)
			got, err := DecodeValue(workercmd.Query{}, text)
			require.NoError(t, err)
			assert.Equal(t, want, got)
		}
	}
}

func TestMalformedColumnsAreRefused(t *testing.T) {
	for name, malformed := range map[string]map[string][]byte{
		"too short":        {"vb": {1, 2}, "uuid": {1}},
		"too long":         {"vb": {1}, "uuid": {1, 2}},
		"cut off":          {"vb": {1, 0x80}},
		"too many rows":    {"vb": make([]byte, 1<<16+1)},
		"unknown node":     {"vb": {1}, "wanted": {1}},
		"unknown topology": {"vb": {1}, "topology": {1}},
	} {
		_, err := packedCopies{Columns: malformed}.unpack()
		require.ErrorIs(t, err, errColumns, name)
	}
	all, err := packedCopies{Columns: map[string][]byte{"vb": {7}, "exists": {1}, "of_a_later_release": {1, 2}}}.unpack()
	require.NoError(t, err)
	assert.Equal(t, map[uint16]workercmd.Copy{7: {}}, all.Copies)
}
