package backup

import (
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	_ "github.com/shearpin/shearpin/test/seeds"
)

func TestTheNextBackupIsPlannedFromItsBase(t *testing.T) {
	now, reached := time.Unix(1e9, 0), position{UUID: 7, Seqno: 9}
	backup := func(id, parent string, age time.Duration) *index {
		return &index{ID: id, Parent: parent, UUID: "u", Started: now.Add(-age), VBuckets: []vbucket{{reached, true, []file{{}}}}}
	}
	base := chain{{index: backup("a", "", 5*time.Hour)}, {index: backup("b", "a", time.Hour)}}
	same := identity{"u", 1}
	for name, c := range map[string]struct {
		planInputs
		want string
	}{
		"the first":              {planInputs{bucket: same}, "full"},
		"a later one":            {planInputs{bucket: same, base: base}, "after b"},
		"full on request":        {planInputs{bucket: same, base: base, full: true}, "full"},
		"the full one is recent": {planInputs{bucket: same, base: base, fullAfter: 6 * time.Hour}, "after b"},
		"the full one is old":    {planInputs{bucket: same, base: base, fullAfter: 5 * time.Hour}, "full"},
		"the full one is in the future": {
			planInputs{bucket: same, base: chain{{index: backup("a", "", -time.Hour)}}, fullAfter: 5 * time.Hour}, "full",
		},
		"another bucket of the same name": {planInputs{bucket: identity{"v", 1}, base: base, unfinished: backup("c", "", 0)}, "full"},
		"another number of vbuckets":      {planInputs{bucket: identity{"u", 2}, base: base}, "full"},
		"an interrupted increment":        {planInputs{bucket: same, base: base, unfinished: backup("c", "b", 0)}, "continue c"},
		"an interrupted full one":         {planInputs{bucket: same, base: base, unfinished: backup("c", "", 0)}, "continue c"},
		"an increment is not full":        {planInputs{bucket: same, base: base, unfinished: backup("c", "b", 0), full: true}, "full"},
		"its base is damaged":             {planInputs{bucket: same, unfinished: backup("c", "b", 0)}, "full"},
		"its base is another":             {planInputs{bucket: same, base: base, unfinished: backup("c", "x", 0)}, "after b"},
	} {
		c.now = now
		x, got, first := c.plan(), "full", fromScratch()
		switch {
		case x.ID != "":
			got, first = "continue "+x.ID, c.unfinished.VBuckets[0]
		case x.Parent != "":
			got, first = "after "+x.Parent, vbucket{position: reached}
		}
		assert.Equal(t, c.want, got, name)
		assert.Equal(t, first, x.VBuckets[0], name)
		assert.Equal(t, c.bucket, x.identity(), name)
	}
}

func TestALargeVBucketNeedsTwoPassesToFindFinalVersions(t *testing.T) {
	const changes, keys = 30_000, 20_000
	temporary := t.TempDir()
	t.Setenv("TMPDIR", temporary)
	readings, next := 0, uint64(changes-keys)
	replay := func(each func(mcbp.Frame) error) (err error) {
		readings++
		for at := 0; at < changes && err == nil; at++ {
			err = each((&mcbp.Packet{Key: fmt.Append(nil, at%keys), CAS: uint64(at)}).Frame())
		}
		return err
	}
	var got []uint64
	require.NoError(t, finalVersions(replay, changes, 3000, func(f mcbp.Frame) error { got = append(got, f.CAS()); return nil }))
	assert.Equal(t, 2, readings)
	require.Len(t, got, keys)
	for i, cas := range got {
		require.Equal(t, next+uint64(i), cas)
	}
	left, err := os.ReadDir(temporary)
	require.NoError(t, err)
	assert.Empty(t, left)
}

func TestWhichBackupsHaveTheDocumentsOfAnEmptiedVBucket(t *testing.T) {
	// A backup is the UUID of the vbucket's history, followed by ! if its loss was unacknowledged,
	// and ? if it is of another bucket. The vbucket's failover log has 8 and 9.
	for backups, want := range map[string][]int{
		"1 2":         {1},
		"1 2 8! 9!":   {1},
		"1 2 8 9":     {1},
		"1 2 3! 9!":   {1, 2},
		"1 2! 3 4! 9": {2, 3},
		"1 2? 9!":     {0},
		"1? 9!":       nil,
		"8 9":         nil,
	} {
		var entries []entry
		for text := range strings.FieldsSeq(backups) {
			x := &index{Finished: time.Unix(1, 0), VBuckets: []vbucket{{UUID: uint64(text[0] - '0')}}}
			if strings.HasSuffix(text, "!") {
				x.Emptied = []uint16{0}
			} else if strings.HasSuffix(text, "?") {
				x.UUID = "other"
			}
			entries = append(entries, entry{index: x})
		}
		assert.Equal(t, want, beforeLoss(entries, identity{"", 1}, 0, []mcbp.FailoverEntry{{UUID: 9}, {UUID: 8}}), backups)
	}
}

func TestFinalVersionsDoNotDependOnMemoryLimit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		keys := rapid.SliceOfN(rapid.IntRange(0, 40), 0, 200).Draw(t, "keys")
		want, got := map[string]uint64{}, map[string]uint64{}
		replay := func(each func(mcbp.Frame) error) error {
			for at, key := range keys {
				f := (&mcbp.Packet{Key: fmt.Append(nil, key), CAS: uint64(at)}).Frame()
				want[string(f.Key())] = f.CAS()
				require.NoError(t, each(f))
			}
			return nil
		}
		require.NoError(t, finalVersions(replay, len(keys), rapid.IntRange(5, 250).Draw(t, "keys in memory"), func(f mcbp.Frame) error {
			require.NotContains(t, got, string(f.Key()))
			got[string(f.Key())] = f.CAS()
			return nil
		}))
		require.Equal(t, want, got)
	})
}

// Another client writes the key between any two requests. No request may be one that would replace
// its document.
func TestRestoreNeverOverwritesConcurrentlyCreatedDocument(t *testing.T) {
	w := &write{key: []byte("\x00k"), rev: 3, cas: 100, step: opAddWithMeta}
	answer := func(status mcbp.Status, deleted uint32, cas uint64) outcome {
		extras := binary.BigEndian.AppendUint64(append(binary.BigEndian.AppendUint32(nil, deleted), make([]byte, 8)...), 8)
		result, err := w.handleAnswer((&mcbp.Packet{Magic: mcbp.MagicResponse, Status: status, Extras: extras, CAS: cas}).Frame(), Policy{})
		require.NotErrorAs(t, err, new(permanentError))
		return result
	}
	assert.Len(t, w.request().Extras, 24, "no option skips conflict resolution")
	assert.NotEqual(t, w.cas, binary.BigEndian.Uint64(w.request().Extras[16:]))
	assert.Equal(t, undecided, answer(mcbp.StatusKeyExists, 0, 0))
	assert.Equal(t, undecided, answer(mcbp.StatusSuccess, 1, 555))
	assert.Equal(t, []any{opSetWithMeta, uint64(555), uint64(9)}, []any{w.step, w.request().CAS, w.rev})
	assert.Equal(t, undecided, answer(mcbp.StatusTemporaryFailure, 0, 0))
	assert.EqualValues(t, 555, w.request().CAS)
	assert.Equal(t, undecided, answer(mcbp.StatusKeyExists, 0, 0))
	assert.Equal(t, opAddWithMeta, w.step)
	assert.Equal(t, undecided, answer(mcbp.StatusKeyExists, 0, 0))
	assert.Equal(t, exists, answer(mcbp.StatusSuccess, 0, 556))

	_, err := w.handleAnswer((&mcbp.Packet{Magic: mcbp.MagicResponse, Status: mcbp.StatusBucketDiskSpaceTooLow}).Frame(), Policy{})
	assert.ErrorAs(t, err, new(permanentError))
}

func TestARestoredWriteIsConfirmedOnlyIfItsHistoryIsPersisted(t *testing.T) {
	observation := func(uuid, persisted, high uint64) mcbp.Frame {
		value := make([]byte, 3)
		for _, word := range []uint64{uuid, persisted, high} {
			value = binary.BigEndian.AppendUint64(value, word)
		}
		return (&mcbp.Packet{Magic: mcbp.MagicResponse, Value: value}).Frame()
	}
	r := &receipt{uuid: 7}
	assert.ErrorContains(t, r.handleObservation(observation(7, 4, 5), true, false), "4 of 5")
	assert.NoError(t, r.handleObservation(observation(7, 5, 9), true, false), "later writes don't count")
	assert.Error(t, r.handleObservation(observation(7, 0, 5), false, false))
	assert.NoError(t, r.handleObservation(observation(7, 0, 5), false, true), "an ephemeral bucket")
	assert.ErrorContains(t, r.handleObservation(observation(6, 9, 9), false, false), "not in sync")
	assert.ErrorIs(t, r.handleObservation(observation(8, 9, 9), true, false), errFailedOver)
}

func TestABackupFromTheFutureMayBeOlderThanThePurgeAge(t *testing.T) {
	config := stat.Set{"ep_persistent_metadata_purge_age": "86400"}
	assert.False(t, mayPurgeWithin(config, time.Hour))
	assert.True(t, mayPurgeWithin(config, -time.Hour))
}
