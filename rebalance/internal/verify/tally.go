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
	// maxOpen limits how many differences a comparison remembers. That includes documents whose
	// counterpart in the other copy has yet to be read. The limit applies to each [kind] of
	// difference separately, so that many differences of one kind can't hide those of another.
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
	// Sample has the details of some of the differences, sorted by seqno. It may be empty even if
	// Differing isn't 0: if clients write a lot, it can fill up with differences that are resolved
	// later in the comparison.
	Sample []Difference

	// ActiveExpiresFirst means that some document expires earlier in the active than in the
	// replica, and ReplicaExpiresFirst means the opposite. OtherFields means that some document
	// differs in more than its expiry.
	//
	// If Truncated is true, these three fields also cover the differences that there was no room to
	// remember, although no second comparison has confirmed those.
	ActiveExpiresFirst, ReplicaExpiresFirst, OtherFields bool
	// ActiveExpiry is about the documents that expire earlier in the active than in the replica. It
	// is the Unix time at which the first of them expires in the active, or 0 if there are no such
	// documents. ReplicaExpiry is the same with the two copies exchanged.
	ActiveExpiry, ReplicaExpiry int64

	// The field open has the unresolved differences, by the hash of the document's key. The field
	// overflow sums up the differences that didn't fit into that map.
	open     map[uint64]mark
	overflow [kinds]summary
}

// summary describes any number of differences of one kind.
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
	// lacking says which copy, the active or the replica, lacks the version of the document that
	// has the seqno in this mark. It is 0 if both copies have a version with that seqno.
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

// take removes the difference that is recorded for a key, and returns it. It is called when a
// stream yields that key again, which supersedes the recorded difference. The results are zero if
// nothing is recorded. The Difference is also zero if it wasn't part of the sample.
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

// isSuspect reports whether the difference m has to be remembered. The argument hash identifies the
// document's key. The first comparison remembers all differences. A later comparison only remembers
// those that the previous one has seen too.
//
// It also remembers a difference at a lower seqno than the one that the previous comparison saw for
// this key. The version with the higher seqno may still follow in the stream, or it may have been a
// tombstone that has been purged since.
func (t *tally) isSuspect(hash uint64, m mark) bool {
	if t.earlier == nil {
		return true
	}
	was := t.earlier.open[hash]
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
