package nodeagent

import (
	"encoding/json"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

func TestLargeValueIsOmittedIfManagerAlreadyHasIt(t *testing.T) {
	answer := func(size int) *wire.Answer { return &wire.Answer{Value: make(json.RawMessage, size)} }
	first, again, other, small := answer(minDigested), answer(minDigested), answer(minDigested+1), answer(minDigested-1)
	shorten(first, &wire.Request{})
	shorten(again, &wire.Request{Known: first.Digest})
	shorten(other, &wire.Request{Known: first.Digest})
	shorten(small, &wire.Request{})
	assert.Len(t, first.Value, minDigested)
	assert.Equal(t, &wire.Answer{Digest: first.Digest, Unchanged: true}, again)
	assert.Len(t, other.Value, minDigested+1)
	assert.Equal(t, answer(minDigested-1), small)
}

func TestOversizedValueIsOmitted(t *testing.T) {
	fits, tooLarge := &wire.Answer{Value: json.RawMessage("12")}, &wire.Answer{Value: json.RawMessage("123")}
	shorten(fits, &wire.Request{MaxValue: 2})
	shorten(tooLarge, &wire.Request{MaxValue: 2})
	assert.Equal(t, &wire.Answer{Value: json.RawMessage("12")}, fits)
	assert.Equal(t, &wire.Answer{Digest: digest([]byte("123"))}, tooLarge)
}

func TestARepeatedAnswerIsEncodedOnce(t *testing.T) {
	var e encodings
	running := []string{"orders", "users"}
	encode := func(bucket string, copies workercmd.Copies) encodedAnswer {
		entry, err := e.of(bucket, copies, func() []string { return running })
		require.NoError(t, err)
		return entry
	}
	copies := workercmd.Copies{Copies: map[uint16]workercmd.Copy{7: {HighSeqno: 1}}}
	first := encode("orders", copies)
	assert.Same(t, &first.value[0], &encode("orders", copies).value[0])
	copies.Admits = true
	assert.NotEqual(t, first.digest, encode("orders", copies).digest)

	running = running[1:]
	encode("users", copies)
	assert.Equal(t, []string{"users"}, slices.Sorted(maps.Keys(e.last)), "a stopped bucket is forgotten")
}
