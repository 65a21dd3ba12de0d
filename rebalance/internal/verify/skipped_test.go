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
		want       []uint64
	}{
		"nothing is missing":     {at(1, 2, 3), at(1, 2, 3), nil},
		"a version was replaced": {at(1, 2, 3), at(1, 3, 4), nil},
		"the first is missing":   {at(2, 3, 4), at(1, 2, 3), []uint64{1}},
		"the last is missing":    {at(1, 2), at(1, 2, 3), []uint64{3}},
	} {
		var skipped []uint64
		require.NoError(t, MatchKeys(c.docs.All, c.keys.All, 3, func(key Document, isSkipped bool) {
			if isSkipped {
				skipped = append(skipped, key.Seqno)
			}
		}))
		assert.Equal(t, c.want, skipped, name)
	}
}
