package verify

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOnlyAKeyWithoutItsDocumentCountsAsSkipped(t *testing.T) {
	at := func(seqnos ...uint64) Documents {
		return Documents{All: func(yield func(Document, error) bool) {
			for _, seqno := range seqnos {
				if !yield(Document{Seqno: seqno}, nil) {
					return
				}
			}
		}}
	}
	for name, c := range map[string]struct {
		docs, keys Documents
		want       bool
	}{
		"nothing is missing":     {at(1, 2, 3), at(1, 2, 3), false},
		"a version was replaced": {at(1, 2, 3), at(1, 3, 4), false},
		"the first is missing":   {at(2, 3, 4), at(1, 2, 3), true},
		"the last is missing":    {at(1, 2), at(1, 2, 3), true},
	} {
		skips, err := Skips(c.docs, c.keys, 3)
		require.NoError(t, err)
		assert.Equal(t, c.want, skips, name)
	}
}
