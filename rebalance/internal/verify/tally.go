package verify

import (
	"cmp"
	"hash/maphash"
	"maps"
	"slices"
	"strings"
)

// A difference between two copies may disappear when a later version of the document arrives in the
// stream. So a comparison has to remember all differences until it has read both streams to the
// end. To save memory, it keeps only a few bytes for each difference, and full details for a small
// sample.

const (
	// maxOpen is the most unresolved differences that a comparison keeps in memory. A document that
	// has only appeared in one of the two streams so far counts as one. Each [kind] of difference
	// has its own allowance, so that a flood of one kind can't crowd out the others.
	maxOpen = 200_000
	// maxSample limits [Result].Sample.
	maxSample = 1000
)

// Result is the outcome of [Compare] or [CheckKeys].
type Result struct {
	// Read is the number of documents seen.
	Read int
	// Differing is the number of documents that differ.
	Differing int
	// ActiveLacks counts the differing documents whose latest version is missing from the active.
	// ReplicaLacks counts the same for the replica.
	ActiveLacks, ReplicaLacks int
	// Truncated means that there were too many differences to remember. More documents may then
	// differ than Differing says, even if Differing is 0.
	Truncated bool
	// Sample describes some of the differences in full, sorted by seqno. It can be empty even if
	// Differing isn't 0. The sample has a limited size, and under heavy writes it may fill up with
	// temporary differences, which are removed again before the comparison ends.
	Sample []Difference

	// ActiveExpiresFirst and the two fields beside it say which kinds of difference were found:
	//
	//   - ActiveExpiresFirst: a document expires earlier in the active than in the replica.
	//   - ReplicaExpiresFirst: a document expires earlier in the replica than in the active.
	//   - OtherFields: a document differs in something other than its expiry.
	//
	// If Truncated is true, these fields may also reflect differences that were only temporary.
	ActiveExpiresFirst, ReplicaExpiresFirst, OtherFields bool
	// ActiveExpiry is the earliest expiry, as a Unix time, of the documents that expire sooner in
	// the active than in the replica. It is 0 if there are none. ReplicaExpiry is the same with the
	// roles reversed.
	ActiveExpiry, ReplicaExpiry int64

	// These fields let a second comparison check which differences persist, since concurrent writes
	// cause temporary ones. The map holds each difference under the hash of its document's key. The
	// array summarises the differences that didn't fit into the map.
	open     map[uint64]mark
	overflow [kinds]summary
}

// summary condenses a set of differences of the same [kind] into two facts: whether there are any,
// and the earliest expiry time among them.
type summary struct {
	exists      bool
	firstExpiry uint32
}

func (s *summary) add(m mark) { *s = summary{true, min(m.expiry, cmp.Or(s.firstExpiry, m.expiry))} }

type kind uint8

const (
	otherFields kind = iota
	activeExpiresFirst
	replicaExpiresFirst
	kinds
)

// mark holds the few facts that a comparison remembers about every [Difference]. The full
// Difference is only kept for a sample, to save memory.
type mark struct {
	seqno uint64
	// expiry is only set if the two versions differ in nothing but their expiries. It is then the
	// earlier of the two.
	expiry              uint32
	kind                kind
	inActive, inReplica bool
	// lacking says which copy, the active or the replica, is missing this version of the document.
	// It is 0 if both have a version with this seqno.
	lacking side
}

type side uint8

const (
	activeSide side = iota + 1
	replicaSide
	sides
)

func markOf(d Difference) mark {
	m := mark{seqno: d.seqno(), inActive: d.Active.Exists(), inReplica: d.Replica.Exists()}
	switch {
	case !d.OnlyInExpiry():
		m.kind = otherFields
	case d.Active.Expiry() < d.Replica.Expiry():
		m.kind, m.expiry = activeExpiresFirst, d.Active.Expiration
	default:
		m.kind, m.expiry = replicaExpiresFirst, d.Replica.Expiration
	}
	return m
}

var keySeed = maphash.MakeSeed()

// tally collects the differences that a running comparison has found, and that no later version of
// the document has resolved so far.
type tally struct {
	// earlier is the result of the previous comparison of the same copies, whose differences this
	// comparison is to confirm. It is nil in the first comparison.
	earlier *Result

	open     map[uint64]mark
	sample   map[uint64]Difference
	counts   [kinds]int
	overflow [kinds]summary
}

func newTally(earlier *Result) *tally {
	t := &tally{earlier: earlier, open: map[uint64]mark{}, sample: map[uint64]Difference{}}
	if earlier != nil {
		t.overflow = earlier.overflow
	}
	return t
}

// take forgets the difference that was recorded for a key, and returns it. It is called whenever
// the key appears in a stream, because the new version makes the old record obsolete.
//
// Both results are zero if nothing was recorded. The second is also zero if the difference wasn't
// one of the sample that is kept in full.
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
	if t.counts[m.kind] == maxOpen {
		t.overflow[m.kind].add(m)
		return
	}
	t.counts[m.kind]++
	t.open[hash] = m
	if len(t.sample) < maxSample {
		t.sample[hash] = d
	}
}

// isSuspect reports whether a difference is worth recording, given the hash of its document's key.
// In the first comparison, every difference is. A later comparison only records the differences
// that confirm what the previous one found.
func (t *tally) isSuspect(hash uint64, m mark) bool {
	if t.earlier == nil {
		return true
	}
	was := t.earlier.open[hash]
	// The difference is confirmed unless the document has been written since the previous
	// comparison. That includes a lower seqno than the one that differed then: the stream may not
	// have reached that version yet, or it may be a tombstone that has since been purged.
	return m.seqno < was.seqno || (m.seqno == was.seqno && m.kind == was.kind && m.expiry == was.expiry)
}

func (t *tally) result(read int) Result {
	if t.earlier != nil {
		read += t.earlier.Read
	}
	all, lacks := t.overflow, [sides]int{}
	for _, m := range t.open {
		all[m.kind].add(m)
		lacks[m.lacking]++
	}
	return Result{
		Read:                read,
		Differing:           len(t.open),
		ActiveLacks:         lacks[activeSide],
		ReplicaLacks:        lacks[replicaSide],
		Truncated:           t.overflow != [kinds]summary{},
		Sample:              slices.SortedFunc(maps.Values(t.sample), bySeqno),
		ActiveExpiresFirst:  all[activeExpiresFirst].exists,
		ReplicaExpiresFirst: all[replicaExpiresFirst].exists,
		OtherFields:         all[otherFields].exists,
		ActiveExpiry:        int64(all[activeExpiresFirst].firstExpiry),
		ReplicaExpiry:       int64(all[replicaExpiresFirst].firstExpiry),
		open:                t.open,
		overflow:            t.overflow,
	}
}

func bySeqno(a, b Difference) int {
	return cmp.Or(cmp.Compare(a.seqno(), b.seqno()), strings.Compare(a.Key(), b.Key()))
}
