package verify

import (
	"cmp"
	"errors"
	"iter"
	"maps"
	"slices"
	"strings"
)

// Document is the latest version of a document in one copy of a vbucket, or its deletion.
type Document struct {
	// Key begins with the number of the collection, as in [mcbp.SplitCollection].
	Key     string
	Deleted bool
	Seqno   uint64

	// Rev is only read for managers of earlier releases, which compare it.
	CAS, Rev          uint64
	Flags, Expiration uint32
	// Value is a hash of the document's value, or the hash of an empty value if values are not
	// compared.
	Value uint64
}

// same reports whether d and other are equal, ignoring two differences that healthy
// copies can have.
//
// When an engine prepares a durable delete, it raises the revision of the existing document in the
// active's memory, and an abort doesn't undo that. Backfills read from memory, so new replicas may
// inherit that revision, while the active loses it in a restart. Either copy can be ahead.
//
// In a collection with maxTTL, each engine computes the expiry by its own clock, so expiry times
// may differ by a second.
func (d Document) same(other Document) bool {
	other.Rev = d.Rev
	if d.Expiration != 0 && other.Expiration != 0 && max(d.Expiration, other.Expiration)-min(d.Expiration, other.Expiration) == 1 {
		other.Expiration = d.Expiration
	}
	return d == other
}

// Difference is a document that is not the same in both copies.
type Difference struct {
	Key string
	// Active and Replica are the document's seqnos in the two copies, or 0 for a copy that lacks
	// the document. If the seqnos are equal, the content or metadata differs.
	Active, Replica uint64
}

// Documents are the documents of one copy, in the order of their seqnos. A document can appear
// again in a later version.
type Documents struct {
	All iter.Seq2[Document, error]
	// End is the copy's last seqno when it was read. Later changes in the other copy may simply not
	// have arrived yet.
	End uint64
	// Purged is the highest seqno of a deletion that the copy has purged.
	Purged uint64
}

// maxOpen limits how many documents from one copy may be waiting for their counterpart in the
// other, to bound memory use.
const maxOpen = 200_000

// ErrTooMany means that too many documents differed at the same time to tell which
// differences are real.
var ErrTooMany = errors.New("too many documents differ, or they change too fast to be compared")

// unmatched is a version that has been read from only one of the copies so far.
type unmatched struct {
	Document
	replica bool
}

func (u unmatched) difference() Difference {
	if u.replica {
		return Difference{Key: u.Key, Replica: u.Seqno}
	}
	return Difference{Key: u.Key, Active: u.Seqno}
}

// Compare compares two copies, document by document, and returns the differences and the number of
// documents seen. While clients write, some differences arise only because the copies are read at
// different moments: those that remain in a second comparison are real.
func Compare(active, replica Documents) (found []Difference, count int, err error) {
	nextActive, stopActive := iter.Pull2(active.All)
	defer stopActive()
	nextReplica, stopReplica := iter.Pull2(replica.All)
	defer stopReplica()
	a, err, moreA := nextActive()
	if err != nil {
		return nil, 0, err
	}
	r, err, moreR := nextReplica()
	open := map[string]unmatched{}
	wrong := map[string]Difference{}
	for err == nil && (moreA || moreR) && len(open)+len(wrong) <= maxOpen {
		count++
		both := moreA && moreR && a.Seqno == r.Seqno
		fromActive := both || moreA && (!moreR || a.Seqno < r.Seqno)
		switch {
		case both && a.same(r):
			delete(open, a.Key)
			delete(wrong, a.Key)
		case both && a.Key == r.Key:
			delete(open, a.Key)
			wrong[a.Key] = Difference{Key: a.Key, Active: a.Seqno, Replica: r.Seqno}
		case both: // different keys have the same seqno
			wrong[a.Key] = Difference{Key: a.Key, Active: a.Seqno}
			wrong[r.Key] = Difference{Key: r.Key, Replica: r.Seqno}
		default:
			only, end := unmatched{a, false}, replica.End
			if !fromActive {
				only, end = unmatched{r, true}, active.End
			}
			older, known := open[only.Key]
			delete(wrong, only.Key)
			delete(open, only.Key)
			if only.Seqno > end {
				break
			}
			open[only.Key] = only
			if only.Deleted && known && !older.Deleted && older.replica != only.replica {
				wrong[only.Key] = older.difference() // the other copy still has it
			}
		}
		if fromActive {
			if a, err, moreA = nextActive(); err != nil {
				break
			}
		}
		if both || !fromActive {
			r, err, moreR = nextReplica()
		}
	}
	if err == nil && len(open)+len(wrong) > maxOpen {
		err = ErrTooMany
	}
	if err != nil {
		return nil, count, err
	}
	for key, u := range open {
		other := replica.Purged
		if u.replica {
			other = active.Purged
		}
		if !u.Deleted || u.Seqno > other { // otherwise the other copy has purged the deletion
			wrong[key] = u.difference()
		}
	}
	found = slices.SortedFunc(maps.Values(wrong), func(a, b Difference) int {
		return cmp.Or(cmp.Compare(max(a.Active, a.Replica), max(b.Active, b.Replica)), strings.Compare(a.Key, b.Key))
	})
	return found, count, nil
}

// Persistent returns the differences that are in both lists.
func Persistent(before, now []Difference) (both []Difference) {
	for _, d := range now {
		if slices.Contains(before, d) {
			both = append(both, d)
		}
	}
	return both
}
