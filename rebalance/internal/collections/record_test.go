package collections

import (
	"context"
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTheStoredFormatIsKept(t *testing.T) {
	text, err := os.ReadFile("testdata/record1.json")
	require.NoError(t, err)
	r, err := ParseRecord(text)
	require.NoError(t, err)
	assert.JSONEq(t, string(text), string(r.stored()))
	assert.Equal(t, map[uint32]int64{9: 0}, r.Limits())
	assert.EqualError(t, r.Conflict, "the ID 9 belongs to _default.carts on n0, but to _default.items on n1")
	assert.NotContains(t, string(r.Text()), "sharing")
	r.Conflict = nil
	assert.True(t, r.IsOn("n0"))
	assert.False(t, r.IsOn("n1"))
}

func TestTheFieldsOfRelease13AreKept(t *testing.T) {
	text, err := os.ReadFile("testdata/record1_direct.json")
	require.NoError(t, err)
	r, err := ParseRecord(text)
	require.NoError(t, err)
	assert.JSONEq(t, string(text), string(r.stored()))
	assert.Equal(t, uidRange{After: 2, UpTo: 4}, r.direct)
	assert.Equal(t, map[Key]change{
		{Name: "_default.carts", ID: 8}:  {uid: 5},
		{Name: "_default.items", ID: 11}: {uid: 4, created: 4, isDirect: true},
	}, r.changed)
}

func TestTheRecordIsBoundedWhileAServerIsDown(t *testing.T) {
	w := worldOf(Default(0), Default(0))
	w.engines[1].isDown = true
	replace := func(round int) error {
		change := Restore{Drop: []string{fmt.Sprint("s", round-1)}}
		for i := range 1000 {
			change.Add = append(change.Add, Addition{Name: fmt.Sprintf("s%d.c%d", round, i)})
		}
		_, err := Change(context.Background(), w, func(m *Manifest) error {
			_, err := change.Apply(m)
			return err
		}, unguarded)
		return err
	}
	for round := range 3 {
		require.ErrorIs(t, replace(round), ErrIncomplete)
	}
	require.ErrorContains(t, replace(3), "a node has missed more than 2500 changes")
	w.engines[1].isDown = false
	require.NoError(t, replace(3))
	assert.Empty(t, w.record().changed)
}

func unguarded(_ Manifest, commit func() error) error { return commit() }
