package verify

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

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
		if d.Seqno > disk || last[d.Key] == d.Seqno && (!d.Deleted || d.Seqno > purged) {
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
		copied := func(name string) (sent []Document, purged uint64) {
			disk := rapid.Uint64Range(0, end).Draw(t, name+" on disk")
			purged = rapid.Uint64Range(0, disk).Draw(t, name+" purged")
			return streamOf(history, disk, purged), purged
		}
		active, purgedActive := copied("active")
		replica, purgedReplica := copied("replica")
		compare := func() []Difference {
			found, count, err := Compare(Documents{listed(active), end, purgedActive}, Documents{listed(replica), end, purgedReplica})
			require.NoError(t, err)
			require.GreaterOrEqual(t, count, max(len(active), len(replica)))
			return found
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
			require.Contains(t, compare(), Difference{Key: wrong.Key, Active: wrong.Seqno})
		} else {
			replica[at].CAS++
			require.Equal(t, []Difference{{Key: wrong.Key, Active: wrong.Seqno, Replica: wrong.Seqno}}, compare())
		}
	})
}

func TestDeletionMissingFromReplicaIsDetected(t *testing.T) {
	active := []Document{{Key: "k", Seqno: 2, Deleted: true}}
	replica := []Document{{Key: "k", Seqno: 1}}
	found, _, err := Compare(Documents{listed(active), 2, 0}, Documents{listed(replica), 2, 0})
	require.NoError(t, err)
	assert.Len(t, found, 1)
	assert.Equal(t, found, Persistent(found, found))
	assert.Empty(t, Persistent(found, []Difference{{Key: "k", Replica: 3}}), "it was only being written")

	active = append(active, Document{Key: "new", Seqno: 3})
	found, _, err = Compare(Documents{listed(active), 3, 0}, Documents{listed(replica), 1, 0})
	require.NoError(t, err)
	assert.Empty(t, found, "the replica is only behind")
}

func TestInterruptedStreamIsInconclusive(t *testing.T) {
	broken := func(yield func(Document, error) bool) { yield(Document{}, errors.New("cut")) }
	_, _, err := Compare(Documents{All: listed(nil)}, Documents{All: broken})
	require.ErrorContains(t, err, "cut")
	_, _, err = Compare(Documents{All: broken}, Documents{All: listed(nil)})
	require.ErrorContains(t, err, "cut")
}

func TestExpiryTimesMayDifferByASecond(t *testing.T) {
	copyWith := func(expiration uint32) Documents {
		return Documents{All: listed([]Document{{Key: "k", Seqno: 1, Expiration: expiration}}), End: 1}
	}
	for expirations, differences := range map[[2]uint32]int{{100, 101}: 0, {101, 100}: 0, {100, 102}: 1, {0, 1}: 1} {
		found, _, err := Compare(copyWith(expirations[0]), copyWith(expirations[1]))
		require.NoError(t, err)
		assert.Len(t, found, differences, "%v", expirations)
	}
}

func TestComparisonIgnoresRevisionRaisedByAbortedDurableDelete(t *testing.T) {
	copyWith := func(d Document) Documents {
		d.Key, d.Seqno = "k", 1
		return Documents{All: listed([]Document{d}), End: 3}
	}
	for replica, differences := range map[Document]int{{Rev: 1}: 0, {Rev: 5}: 0, {Rev: 1, CAS: 1}: 1, {Rev: 1, Value: 1}: 1} {
		found, _, err := Compare(copyWith(Document{Rev: 2}), copyWith(replica))
		require.NoError(t, err)
		assert.Len(t, found, differences, "%+v", replica)
	}
}
