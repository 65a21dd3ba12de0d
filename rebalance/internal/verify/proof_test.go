package verify

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// busyVBucket has two equal copies, which clients change before and during every reading.
type busyVBucket struct {
	t       *rapid.T
	history []Document
	// isOneCopy means that both streams come from the same copy, which has purged up to purged.
	isOneCopy bool
	purged    uint64
}

// quietKey is written once, before all others.
const quietKey = "quiet"

func newBusyVBucket(t *rapid.T) *busyVBucket {
	b := &busyVBucket{t: t, history: []Document{{Key: quietKey, Seqno: 1, Expiration: 9000}}}
	b.write()
	return b
}

// write lets clients make some changes, and returns the high seqno.
func (b *busyVBucket) write() uint64 {
	for range rapid.IntRange(0, 5).Draw(b.t, "writes") {
		b.history = append(b.history, Document{
			Key: fmt.Sprint(rapid.IntRange(0, 7).Draw(b.t, "key")), Seqno: uint64(len(b.history) + 1),
			Expiration: 100 * rapid.Uint32Range(0, 9).Draw(b.t, "expiry"), Deleted: rapid.IntRange(0, 3).Draw(b.t, "deleted") == 3,
		})
	}
	return uint64(len(b.history))
}

// read returns two streams that do whatever the package's documentation allows. Both copies have
// caught up. The first stream's version of quietKey is passed to damage.
func (b *busyVBucket) read(damage func(Document) []Document) (first, second Documents) {
	caughtUp := uint64(len(b.history))
	high, purgedBefore := b.write(), b.purged
	stream := func() ([]Document, uint64) {
		end := rapid.Uint64Range(caughtUp, high).Draw(b.t, "end")
		last := rapid.Uint64Range(end, high).Draw(b.t, "last")
		disk := rapid.Uint64Range(purgedBefore, last).Draw(b.t, "disk")
		purged := rapid.Uint64Range(purgedBefore, disk).Draw(b.t, "purged")
		if b.isOneCopy {
			b.purged = max(b.purged, purged)
		}
		var sent []Document
		for _, d := range streamOf(b.history[:last], disk, purged) {
			if i := slices.IndexFunc(b.history[last:], func(later Document) bool { return later.Key == d.Key }); i >= 0 {
				d.Expiration = b.history[last:][i].Expiration
			}
			sent = append(sent, d)
		}
		return sent, end
	}
	a, endA := stream()
	r, endR := stream()
	return Documents{listed(append(damage(a[0]), a[1:]...)), endA}, Documents{listed(r), endR}
}

func intact(d Document) []Document { return []Document{d} }
func missing(Document) []Document  { return nil }

func TestTwoReadingsFindExactlyTheDamageWhileClientsWrite(t *testing.T) {
	for name, c := range map[string]struct {
		damage func(Document) []Document
		want   Result
	}{
		"none":    {intact, Result{}},
		"missing": {missing, Result{Differing: 1, OtherFields: true}},
		"expiry": {
			func(d Document) []Document { d.Expiration = 5000; return intact(d) },
			Result{Differing: 1, ActiveExpiresFirst: true, ActiveExpiry: 5000},
		},
	} {
		t.Run(name, rapid.MakeCheck(func(t *rapid.T) {
			b := newBusyVBucket(t)
			var got *Result
			for range 2 {
				active, replica := b.read(c.damage)
				result, err := Compare(active, replica, Expiries{}, got)
				require.NoError(t, err)
				got = &result
			}
			require.Equal(t, c.want, Result{
				Differing: got.Differing, OtherFields: got.OtherFields, ActiveExpiry: got.ActiveExpiry, ReplicaExpiry: got.ReplicaExpiry,
				ActiveExpiresFirst: got.ActiveExpiresFirst, ReplicaExpiresFirst: got.ReplicaExpiresFirst,
			})
		}))
	}
}

func TestATouchDuringTheLastReadingDoesNotBlameTheRightCopy(t *testing.T) {
	expiring := func(at uint32) Documents {
		return Documents{listed([]Document{{Key: "k", Seqno: 1, Expiration: at}}), 1}
	}
	first, err := Compare(expiring(900), expiring(500), Expiries{}, nil)
	require.NoError(t, err)
	second, err := Compare(expiring(100), expiring(500), Expiries{}, &first)
	require.NoError(t, err)
	assert.Zero(t, second.Differing, "the touch replaces the document in both copies")
	assert.Zero(t, second.ActiveExpiry)
}

func TestTheValueOfAnExpiredDocumentIsNotCompared(t *testing.T) {
	emptied, whole := Document{Key: "k", Seqno: 1, Expiration: 100}, Document{Key: "k", Seqno: 1, Expiration: 100, Value: 1}
	assert.Len(t, differences(t, emptied, whole, Expiries{Now: time.Unix(50, 0)}), 1)
	assert.Empty(t, differences(t, emptied, whole, Expiries{Now: time.Unix(100, 0)}))
}

func TestTwoReadingsFindExactlyTheSkippedDocuments(t *testing.T) {
	for want, damage := range []func(Document) []Document{intact, missing} {
		rapid.Check(t, func(t *rapid.T) {
			b := newBusyVBucket(t)
			b.isOneCopy = true
			var got *Result
			for range 2 {
				docs, keys := b.read(damage)
				result, err := CheckKeys(docs, keys, got)
				require.NoError(t, err)
				got = &result
			}
			require.Equal(t, want, got.Differing)
		})
	}
}

func TestDocumentsOfDroppedAndFlushedCollectionsAreLeftOut(t *testing.T) {
	collections, err := ParseCollections(3, map[string]string{
		"vb_3:manifest:uid": "2", "vb_3:0x8:start_seqno": "1", "vb_3:0xa:name": "carts", "vb_3:0xa:start_seqno": "5",
	})
	require.NoError(t, err)
	docs := []Document{{Key: "\x08dropped", Seqno: 2}, {Key: "\x0aflushed", Seqno: 4}, {Key: "\x0alive", Seqno: 6}}
	result, err := Compare(Documents{listed(docs), 9}.In(collections), Documents{listed(nil), 9}, Expiries{}, nil)
	require.NoError(t, err)
	assert.Equal(t, []Difference{{Active: docs[2]}}, result.Sample)

	_, err = ParseCollections(3, nil)
	assert.Error(t, err, "otherwise all copies would be equal")
}
