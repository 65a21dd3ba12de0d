//go:build !race

package dcp_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

// The four most important mistakes are all about misinterpreting the end of a stream. They are
// simulated here by showing the shipped machine another end than the real one, or none. To the
// machine that is the same as deciding wrongly, and it needs no hook. Package test/mistakes makes
// the same mistakes, and others, inside the machine; it has to compile each, so only .ci/soak does.

// misreading is a mistake: the end that the machine sees instead of the real one; nil means none.
type misreading func(v dcp.RawVBucket, end mcbp.Frame) mcbp.Frame

// own reports whether an end belongs to the vbucket's current stream or add.
func own(v dcp.RawVBucket, end mcbp.Frame) bool { return v.Known && v.Stream == end.Opaque() }

// asOwn is the end with the opaque of the current stream.
func asOwn(v dcp.RawVBucket, end mcbp.Frame) mcbp.Frame {
	if !v.Known {
		return end
	}
	other := slices.Clone(end)
	copy(other[12:16], v.Stream[:])
	return other
}

// withoutRule3 ignores an end that comes before the answer to its ADD_STREAM.
func withoutRule3(v dcp.RawVBucket, end mcbp.Frame) mcbp.Frame {
	if v.State == "adding" && own(v, end) {
		return nil
	}
	return end
}

// byTheOpaqueOfTheAdd compares the end of a stream being added with the opaque of our ADD_STREAM,
// as ns_server does. Engines number streams by themselves, so the two are never equal.
func byTheOpaqueOfTheAdd(v dcp.RawVBucket, end mcbp.Frame) mcbp.Frame {
	if (v.State == "adding" || v.State == "takeover") && !v.Answered && !v.Active {
		return nil
	}
	return end
}

// byVBucketAlone takes every end for that of the current stream.
func byVBucketAlone(v dcp.RawVBucket, end mcbp.Frame) mcbp.Frame { return asOwn(v, end) }

// ofTheTakeover takes the late end of a closed stream for the end of the following takeover.
func ofTheTakeover(v dcp.RawVBucket, end mcbp.Frame) mcbp.Frame {
	if v.State == "takeover" && v.Answered {
		return asOwn(v, end)
	}
	return end
}

// misread runs the exploration that must find the mistake, with one vbucket and every order of the
// engines' frames.
func misread(t *testing.T, by misreading, asks string) *search {
	t.Helper()
	i := slices.IndexFunc(small, func(cfg config) bool { return cfg.name == "overtake" })
	require.GreaterOrEqual(t, i, 0)
	cfg := small[i]
	cfg.misread, cfg.asks = by, asks
	return explore(&cfg, nil)
}

// TestExploration finds nothing there when ends are read as they are.
func TestMisreadStreamEndsAreDetected(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for _, tt := range []struct {
		name  string
		by    misreading
		finds invariant
		story []string // words that it must contain
	}{
		{
			"rule 3 is taken out: the hang", withoutRule3, invHang,
			[]string{"forgets its answer"},
		},
		{
			"compared with the opaque of our ADD_STREAM: the ghost stream", byTheOpaqueOfTheAdd, invStreams,
			[]string{"will answer for the dead stream"},
		},
		{
			"matched by vbucket alone: the false crash", byVBucketAlone, invStale,
			[]string{"will end the stream later", "STREAM_END (closed) before ADD_STREAM was answered"},
		},
		{
			"a closed stream's late end taken for the takeover's: the false takeover failure", ofTheTakeover, invCause,
			[]string{"will end the stream later", "take over vb 0"},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			s := misread(t, tt.by, invariantNames[tt.finds])
			require.NotNil(t, s.found, "not found")
			assert.Equal(t, tt.finds, s.found.invariant)
			for _, words := range tt.story {
				assert.Contains(t, s.verdict(), words)
			}
			t.Logf("after %d states: %s", len(s.nodes), s.verdict())
		})
	}
}
