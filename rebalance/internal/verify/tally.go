package verify

import (
	"cmp"
	"hash/maphash"
	"maps"
	"slices"
	"strings"
)

// A comparison must remember each difference until it ends, because a later version of the document
// may resolve it. To bound memory, it keeps a few bytes for each, and details only for a sample.

const (
	// maxOpen limits how many documents may differ, or be waiting for their counterpart in the
	// other copy. It applies to each kind, so that one kind can't hide another.
	maxOpen = 200_000
	// maxSample limits [Result].Sample.
	maxSample = 1000
)

// Result is the outcome of [Compare].
type Result struct {
	// Read is the number of documents seen.
	Read int
	// Differing is the number of documents that differ.
	Differing int
	// Truncated means that there may be more, even if Differing is 0.
	Truncated bool
	// Sample has some of the differences, sorted by seqno. Under heavy writes, it may have none.
	Sample []Difference

	// ActiveExpiresFirst and ReplicaExpiresFirst say which copies have the earlier expiry of some
	// document, and OtherFields whether anything else may differ. They cover all documents, even if
	// the result is truncated.
	ActiveExpiresFirst, ReplicaExpiresFirst, OtherFields bool
	// ActiveExpiry and ReplicaExpiry are the first of those earlier expiries, in Unix time, or 0.
	ActiveExpiry, ReplicaExpiry int64

	// open has the differences by the hash of their key.
	open map[uint64]mark
	// incomplete means that open lacks some differences in other fields.
	incomplete bool
	// end is a seqno that both copies had reached.
	end uint64
}

type kind uint8

const (
	otherFields kind = iota
	activeExpiresFirst
	replicaExpiresFirst
	kinds
)

// mark is the outline of a [Difference].
type mark struct {
	seqno               uint64
	kind                kind
	inActive, inReplica bool
}

func markOf(d Difference) mark {
	m := mark{seqno: d.seqno(), inActive: d.Active.Exists(), inReplica: d.Replica.Exists()}
	switch {
	case !d.OnlyInExpiry():
		m.kind = otherFields
	case d.Active.Expiry() < d.Replica.Expiry():
		m.kind = activeExpiresFirst
	default:
		m.kind = replicaExpiresFirst
	}
	return m
}

var keySeed = maphash.MakeSeed()

// tally has the differences that a comparison has seen so far.
type tally struct {
	// earlier is the comparison that this one checks, if any.
	earlier *Result

	open        map[uint64]mark
	sample      map[uint64]Difference
	counts      [kinds]int
	overflowed  [kinds]bool
	firstExpiry [kinds]int64
}

// take removes and returns what is known about a document's earlier versions.
func (t *tally) take(key string) (mark, Difference) {
	hash := maphash.String(keySeed, key)
	m, isOpen := t.open[hash]
	d := t.sample[hash]
	if isOpen {
		t.counts[m.kind]--
		delete(t.open, hash)
		delete(t.sample, hash)
	}
	return m, d
}

func (t *tally) add(m mark, d Difference) {
	hash := maphash.String(keySeed, d.Key())
	if !t.isSuspect(hash, m) {
		return
	}
	expiry := min(d.Active.Expiry(), d.Replica.Expiry())
	t.firstExpiry[m.kind] = min(expiry, cmp.Or(t.firstExpiry[m.kind], expiry))
	if t.counts[m.kind] == maxOpen {
		t.overflowed[m.kind] = true
		return
	}
	t.counts[m.kind]++
	t.open[hash] = m
	if len(t.sample) < maxSample {
		t.sample[hash] = d
	}
}

// isSuspect reports whether a difference may be, or lead to, one that the earlier comparison saw.
func (t *tally) isSuspect(hash uint64, m mark) bool {
	switch {
	case t.earlier == nil:
		return true
	case m.kind == otherFields:
		return m.seqno <= t.earlier.open[hash].seqno
	}
	return m.seqno <= t.earlier.end // a version's expiry never changes
}

func (t *tally) result(read int, end uint64) Result {
	if t.earlier != nil {
		read += t.earlier.Read
		t.overflowed[otherFields] = t.overflowed[otherFields] || t.earlier.incomplete
	}
	has := func(k kind) bool { return t.counts[k] > 0 || t.overflowed[k] }
	for k := range kinds {
		if !has(k) { // later versions have resolved them all
			t.firstExpiry[k] = 0
		}
	}
	return Result{
		Read:                read,
		Differing:           len(t.open),
		Truncated:           slices.Contains(t.overflowed[:], true),
		Sample:              slices.SortedFunc(maps.Values(t.sample), bySeqno),
		ActiveExpiresFirst:  has(activeExpiresFirst),
		ReplicaExpiresFirst: has(replicaExpiresFirst),
		OtherFields:         has(otherFields),
		ActiveExpiry:        t.firstExpiry[activeExpiresFirst],
		ReplicaExpiry:       t.firstExpiry[replicaExpiresFirst],
		open:                t.open,
		incomplete:          t.overflowed[otherFields],
		end:                 end,
	}
}

func bySeqno(a, b Difference) int {
	return cmp.Or(cmp.Compare(a.seqno(), b.seqno()), strings.Compare(a.Key(), b.Key()))
}
