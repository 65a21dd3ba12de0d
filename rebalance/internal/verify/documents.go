package verify

import (
	"cmp"
	"iter"
)

// Document is the latest version of a document in one copy of a vbucket, or its deletion.
type Document struct {
	// Key begins with the number of the collection, as in [mcbp.SplitCollection].
	Key     string
	Deleted bool
	Seqno   uint64

	// CAS is the document's CAS, and Rev is its revision number. [Compare] ignores Rev, but the
	// agents' packed pages have a slot for it, which release 1.4 expects.
	//
	// Rev can't be compared because it can differ between healthy copies: preparing a durable
	// delete raises it in the active's memory, and it stays raised if the delete is aborted.
	CAS, Rev          uint64
	Flags, Expiration uint32
	// Value is a hash of the document's value, or the hash of an empty value if values are not
	// compared.
	Value uint64
}

// Exists reports whether d is a document, rather than a deletion or the zero value.
func (d Document) Exists() bool { return d.Seqno != 0 && !d.Deleted }

// Difference describes a document that differs between the active and the replica of a vbucket.
type Difference struct {
	// Active and Replica are the document as each of the two copies has it. A field is zero if its
	// copy doesn't have the document. It may also be zero if its copy only has an older version
	// than the other copy.
	Active, Replica Document
}

// Key returns the document's key.
func (d Difference) Key() string { return cmp.Or(d.Active.Key, d.Replica.Key) }

func (d Difference) seqno() uint64 { return max(d.Active.Seqno, d.Replica.Seqno) }

// Documents is a stream of the documents in one copy of a vbucket, in the order of their seqnos.
// The same key can appear more than once, with its later version further on in the stream.
type Documents struct {
	All iter.Seq2[Document, error]
	// End is the copy's high seqno at the time when it was read. If the other copy in a comparison
	// has a change with a higher seqno, that is no difference: the change may simply not have
	// reached this copy yet.
	End uint64
}

// Compare returns the documents that differ between an active and its replica.
//
// One call isn't conclusive while clients are writing, because the two copies are read at different
// moments. Use it in three steps:
//
//   - Call Compare with nil as the last argument.
//   - Wait for the replica to catch up.
//   - Call Compare again on new streams, with the first result as the last argument. It now returns
//     only the differences that both calls have found, and those are real.
//
// A tombstone doesn't count as a difference if the other copy has no entry for that key. Each copy
// purges tombstones on its own schedule, and a new copy may not know what was purged before it was
// built.
func Compare(active, replica Documents, expiries Expiries, earlier *Result) (result Result, err error) {
	nextActive, stopActive := iter.Pull2(active.All)
	defer stopActive()
	nextReplica, stopReplica := iter.Pull2(replica.All)
	defer stopReplica()
	a, err, moreA := nextActive()
	if err != nil {
		return result, err
	}
	r, err, moreR := nextReplica()
	found := newTally(earlier)
	for err == nil && (moreA || moreR) {
		result.Read++
		a.Rev, r.Rev = 0, 0
		both := moreA && moreR && a.Seqno == r.Seqno && a.Key == r.Key
		fromActive := both || (moreA && (!moreR || a.Seqno < r.Seqno))
		switch {
		case both:
			found.take(a.Key)
			if expiries.mayHaveExpired(a) {
				a.Value, r.Value = 0, 0
			}
			if d := (Difference{a, r}); a != r && !expiries.explain(d) {
				found.add(markOf(d), d)
			}
		case fromActive:
			if was, d := found.take(a.Key); a.Seqno <= replica.End && (a.Exists() || was.inReplica) {
				m := mark{seqno: a.Seqno, inActive: a.Exists(), inReplica: was.inReplica, lacking: replicaSide}
				found.add(m, Difference{a, d.Replica})
			}
		default:
			if was, d := found.take(r.Key); r.Seqno <= active.End && (r.Exists() || was.inActive) {
				m := mark{seqno: r.Seqno, inActive: was.inActive, inReplica: r.Exists(), lacking: activeSide}
				found.add(m, Difference{d.Active, r})
			}
		}
		if fromActive {
			a, err, moreA = nextActive()
		}
		if err == nil && (both || !fromActive) {
			r, err, moreR = nextReplica()
		}
	}
	if err != nil {
		return result, err
	}
	return found.result(result.Read), nil
}
