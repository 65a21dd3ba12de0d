package verify

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/test/long"
	_ "github.com/shearpin/shearpin/test/seeds" // seeds rapid
)

func listed(docs []Document) iter.Seq2[Document, error] {
	return func(yield func(Document, error) bool) {
		for _, d := range docs {
			if !yield(d, nil) {
				return
			}
		}
	}
}

// streamOf returns the documents that a copy streams for a history. Up to some seqno they come from
// disk, deduplicated and without purged deletions; after that, every change is sent.
func streamOf(history []Document, disk, purged uint64) (sent []Document) {
	last := map[string]uint64{}
	for _, d := range history {
		if d.Seqno <= disk {
			last[d.Key] = d.Seqno
		}
	}
	for _, d := range history {
		if d.Seqno > disk || (last[d.Key] == d.Seqno && (!d.Deleted || d.Seqno > purged)) {
			sent = append(sent, d)
		}
	}
	return sent
}

// Copies of one history are equal, however much each has deduplicated or purged. A missing,
// different or extra document is found.
func TestComparisonIgnoresDeduplicationAndPurging(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var history []Document
		for i := range rapid.IntRange(1, 40).Draw(t, "writes") {
			key := fmt.Sprint(rapid.IntRange(0, 9).Draw(t, "key"))
			history = append(history, Document{
				Key: key, Seqno: uint64(i + 1), CAS: uint64(i + 1), Deleted: rapid.IntRange(0, 3).Draw(t, "deleted") == 0,
			})
		}
		end := uint64(len(history))
		copied := func(name string) []Document {
			disk := rapid.Uint64Range(0, end).Draw(t, name+" on disk")
			purged := rapid.Uint64Range(0, disk).Draw(t, name+" purged")
			return streamOf(history, disk, purged)
		}
		active := copied("active")
		replica := copied("replica")
		compare := func() []Difference {
			result, err := Compare(Documents{listed(active), end}, Documents{listed(replica), end}, Expiries{}, nil)
			require.NoError(t, err)
			require.GreaterOrEqual(t, result.Read, max(len(active), len(replica)))
			return result.Sample
		}
		require.Empty(t, compare())

		last := map[string]Document{}
		for _, d := range history {
			last[d.Key] = d
		}
		at := slices.IndexFunc(replica, func(d Document) bool { return !d.Deleted && last[d.Key].Seqno == d.Seqno })
		if at < 0 {
			return // every document has been deleted
		}
		wrong := replica[at]
		if rapid.Bool().Draw(t, "missing") {
			replica = slices.DeleteFunc(slices.Clone(replica), func(d Document) bool { return d.Key == wrong.Key })
			require.Contains(t, compare(), Difference{Active: wrong})
		} else {
			replica[at].CAS++
			require.Equal(t, []Difference{{wrong, replica[at]}}, compare())
		}
	})
}

// differences compares two copies that have the same high seqno, and one document each.
func differences(t *testing.T, active, replica Document, expiries Expiries) []Difference {
	t.Helper()
	result, err := Compare(Documents{listed([]Document{active}), 9}, Documents{listed([]Document{replica}), 9}, expiries, nil)
	require.NoError(t, err)
	return result.Sample
}

func TestDeletionMissingFromReplicaIsDetected(t *testing.T) {
	deletion, old := Document{Key: "k", Seqno: 2, Deleted: true}, Document{Key: "k", Seqno: 1}
	found := differences(t, deletion, old, Expiries{})
	assert.Equal(t, []Difference{{deletion, old}}, found)

	active := []Document{deletion, {Key: "new", Seqno: 3}}
	result, err := Compare(Documents{listed(active), 3}, Documents{listed([]Document{old}), 1}, Expiries{}, nil)
	require.NoError(t, err)
	assert.Empty(t, result.Sample, "the replica is only behind")
}

func TestInterruptedStreamIsInconclusive(t *testing.T) {
	broken := func(yield func(Document, error) bool) { yield(Document{}, errors.New("cut")) }
	_, err := Compare(Documents{All: listed(nil)}, Documents{All: broken}, Expiries{}, nil)
	require.ErrorContains(t, err, "cut")
	_, err = Compare(Documents{All: broken}, Documents{All: listed(nil)}, Expiries{}, nil)
	require.ErrorContains(t, err, "cut")
}

func TestACopyThatDiffersEverywhereIsReportedWithBoundedMemory(t *testing.T) {
	long.Only(t)
	many := func(yield func(Document, error) bool) {
		for i := range uint64(maxOpen + 1) {
			if !yield(Document{Key: fmt.Sprint(i), Seqno: i + 1}, nil) {
				return
			}
		}
	}
	result, err := Compare(Documents{many, maxOpen + 1}, Documents{listed(nil), maxOpen + 1}, Expiries{}, nil)
	require.NoError(t, err)
	assert.True(t, result.Truncated)
	assert.Equal(t, maxOpen, result.Differing)
	assert.Len(t, result.Sample, maxSample)
}

func TestEveryKindOfDifferenceIsSeenAfterTooManyExpiries(t *testing.T) {
	long.Only(t)
	const end = maxOpen + 2
	copyWith := func(expiry uint32, last Document) Documents {
		last.Key, last.Seqno = "last", end
		return Documents{End: end, All: func(yield func(Document, error) bool) {
			for i := range uint64(end - 1) {
				if !yield(Document{Key: fmt.Sprint(i), Seqno: i + 1, Expiration: expiry}, nil) {
					return
				}
			}
			yield(last, nil)
		}}
	}
	for _, last := range []Document{{}, {Expiration: 60}, {Flags: 1}} {
		var earlier *Result
		for range 2 {
			result, err := Compare(copyWith(0, last), copyWith(60, Document{}), Expiries{}, earlier)
			require.NoError(t, err)
			assert.True(t, result.Truncated)
			assert.True(t, result.ReplicaExpiresFirst)
			assert.Equal(t, last.Expiration != 0, result.ActiveExpiresFirst)
			assert.Equal(t, last.Flags != 0, result.OtherFields)
			earlier = &result
		}
	}
}

func TestASecondComparisonOnlyKeepsDifferencesThatTheFirstHasSeen(t *testing.T) {
	old, deletion := Document{Key: "k", Seqno: 1}, Document{Key: "k", Seqno: 2, Deleted: true}
	compare := func(earlier *Result, written Document) Result {
		active := Documents{listed([]Document{deletion, written}), 9}
		result, err := Compare(active, Documents{listed([]Document{old}), 9}, Expiries{}, earlier)
		require.NoError(t, err)
		return result
	}
	first := compare(nil, Document{Key: "busy", Seqno: 3})
	require.Equal(t, 2, first.Differing)
	for _, key := range []string{"busy", "new"} {
		second := compare(&first, Document{Key: key, Seqno: 4})
		assert.Equal(t, 1, second.Differing)
		assert.Equal(t, []Difference{{deletion, old}}, second.Sample)
	}
}

func TestExpiriesOnlyDifferIfNeitherClocksNorLimitsExplainIt(t *testing.T) {
	const written, now = 1000, 1050
	for name, c := range map[string]struct {
		earlier, later uint32
		skew           time.Duration
		limits         maxttl.Limits
		differs        bool
	}{
		"rounding":                   {earlier: 1100, later: 1101},
		"a slow clock":               {earlier: 1100, later: 1110, skew: 10 * time.Second},
		"equal clocks":               {earlier: 1100, later: 1110, differs: true},
		"both have expired":          {earlier: 1010, later: 1020},
		"one has expired":            {earlier: 1010, differs: true},
		"the limit was removed":      {earlier: 1100, differs: true},
		"the limit is in force":      {earlier: 1120, limits: maxttl.Limits{Bucket: 100}},
		"an engine was stalled":      {earlier: 1093, later: 1100, limits: maxttl.Limits{Bucket: 100}},
		"the limit was raised":       {earlier: 1100, later: 1200, limits: maxttl.Limits{Bucket: 200}, differs: true},
		"the collection's limit":     {earlier: 1100, limits: maxttl.Limits{Bucket: 200, Collections: map[uint32]int64{8: 100}}},
		"another collection's limit": {earlier: 1100, limits: maxttl.Limits{Collections: map[uint32]int64{9: 100}}, differs: true},
		"the collection is now exempt": {
			earlier: 1100, limits: maxttl.Limits{Bucket: 100, Collections: map[uint32]int64{8: 0}}, differs: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			original := Document{Key: "\x08k", Seqno: 1, CAS: written * 1e9, Expiration: c.later}
			shortened := original
			shortened.Expiration = c.earlier
			expiries := Expiries{Now: time.Unix(now, 0), Skew: c.skew, Limits: c.limits}
			assert.Equal(t, c.differs, differences(t, original, shortened, expiries) != nil)
			assert.Equal(t, c.differs, differences(t, shortened, original, expiries) != nil)
			shortened.Flags++
			assert.Len(t, differences(t, original, shortened, expiries), 1)
		})
	}
}

func TestComparisonIgnoresRevisionRaisedByAbortedDurableDelete(t *testing.T) {
	for replica, want := range map[Document]int{{Rev: 1}: 0, {Rev: 5}: 0, {Rev: 1, CAS: 1}: 1, {Rev: 1, Value: 1}: 1} {
		replica.Key = "k"
		replica.Seqno = 1
		assert.Len(t, differences(t, Document{Key: "k", Seqno: 1, Rev: 2}, replica, Expiries{}), want, "%+v", replica)
	}
}
