package engine

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/verify"
)

var everyField = verify.Document{
	Key: "\x00\xffkey", Deleted: true, Seqno: 1, CAS: math.MaxUint64, Rev: 3, Flags: 4, Expiration: 5, Value: 6,
}

func TestAPageKeepsEveryField(t *testing.T) {
	var p page
	want := []verify.Document{everyField, {Key: "other", Seqno: 2}}
	for _, d := range want {
		p.add(d)
	}
	got, err := p.documents()
	require.NoError(t, err)
	assert.Equal(t, want, got)
}

func TestAPackedPageThatIsCutOrTooLongIsRefused(t *testing.T) {
	var p page
	p.add(everyField)
	for length := 1; length < len(p.Packed); length++ {
		_, err := (&page{Packed: p.Packed[:length]}).documents()
		require.ErrorIs(t, err, errPage, length)
	}
	_, err := (&page{Packed: slices.Repeat(p.Packed, pageSize+1)}).documents()
	require.ErrorIs(t, err, errPage)
}
