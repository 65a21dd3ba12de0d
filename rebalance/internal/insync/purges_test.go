package insync

import (
	"math"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestAnUnknownPurgeSeqnoRulesOutOldCopiesUntilItIsBounded(t *testing.T) {
	chain := vbmap.Chain{"n0", "n1"}
	doc := store.BucketDoc{UUID: "61b75fdc7cdcf488dfc7c187ac32c4b4", Map: vbmap.Map{chain, chain, chain}}
	stored, err := os.ReadFile("testdata/records/purged.json") // vb 2 has no entry, as in release 0.8
	require.NoError(t, err)
	tracker, err := Load(doc, stored)
	require.NoError(t, err)
	limits := func(node string) (seqnos []uint64) {
		for vb := range uint16(3) {
			seqnos = append(seqnos, tracker.ResumesFrom(Key{vb, node}, chain))
		}
		return seqnos
	}
	assert.Equal(t, []uint64{40, 30, 0}, limits("n1"))
	assert.Equal(t, []uint64{40, math.MaxUint64, math.MaxUint64}, limits("away"))

	copies := func(state mcbp.VBucketState) map[uint16]workercmd.Copy {
		c := workercmd.Copy{State: state, HighSeqno: 70, Complete: 70}
		return map[uint16]workercmd.Copy{0: c, 1: c, 2: c}
	}
	answers := map[string]workercmd.Copies{
		"n0": {Admits: true, Copies: copies(mcbp.VBucketActive)},
		"n1": {Admits: true, Copies: copies(mcbp.VBucketReplica), Streams: map[uint16]string{0: "n0", 1: "n0", 2: "n0"}},
	}
	tracker.Observe(Poll{At: time.Now(), Map: doc.Map, Answers: answers})
	assert.Equal(t, []uint64{40, 70, 70}, limits("away"))

	tracker.Purged([]uint16{0, 1}, map[uint16]uint64{0: 50})                   // vb 1 couldn't be read
	tracker.Decided(time.Now(), 2, chain, vbmap.Chain{"moved", "n1"}, answers) // after an interrupted move
	stored, err = tracker.TakeRecord(doc.UUID)
	require.NoError(t, err)
	tracker, err = Load(doc, stored)
	require.NoError(t, err)
	assert.Equal(t, []uint64{50, math.MaxUint64, math.MaxUint64}, limits("away"))
}

// The second replica may have completed its backfill just before the active died.
func TestAPurgeSeqnoIsUnknownIfTheSourceOfABuildDies(t *testing.T) {
	before, after := vbmap.Chain{"n0", "n1", "n2"}, vbmap.Chain{"n1", "n2", ""}
	doc := store.BucketDoc{UUID: "61b75fdc7cdcf488dfc7c187ac32c4b4", Map: vbmap.Map{before, before, before}}
	stored, err := os.ReadFile("testdata/records/purged.json")
	require.NoError(t, err)
	for behind, want := range map[string]uint64{"n0": 40, "n2": math.MaxUint64} {
		tracker, err := Load(doc, stored)
		require.NoError(t, err)
		tracker.setGap(Key{0, behind}, Gap{Since: time.Now()})
		tracker.Decided(time.Now(), 0, before, after, nil)
		assert.Equal(t, want, tracker.ResumesFrom(Key{0, "away"}, after), behind)
	}
}
