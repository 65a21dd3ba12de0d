package insync

import (
	"maps"
	"math"
	"slices"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// An engine keeps a tombstone for each deleted document, and purges the tombstone after a while. If
// a copy has missed a deletion, and resumes its stream after the tombstone was purged, it keeps the
// document for ever. Engines normally prevent that. A producer knows its purge seqno, which is the
// highest seqno of a purged tombstone, and doesn't let a copy resume from a lower seqno.
//
// That check fails if the producer was itself built from another copy, its source. A new copy lacks
// the tombstones that its source has purged, but it still starts with the purge seqno 0. This
// affects ephemeral buckets, and before engine 8.0 all buckets.
//
// So the tracker remembers the source's purge seqno, before a copy counts as built or as caught up.
// The purge seqno is unknown if it can't be read, or if an older release has built the copies. As
// soon as all copies are in sync, the tracker replaces an unknown purge seqno with the seqno that
// they have all reached. That is a safe bound, because no later tombstone can have been purged
// before these copies received it.

// purge is what the tracker knows about the purged tombstones of a vbucket. The zero value means
// that it knows nothing.
type purge struct {
	// seqno bounds the tombstones that the vbucket's copies may lack. Whenever a copy is built or
	// catches up, seqno is raised to the purge seqno of that copy's active.
	seqno uint64
	// known means that no copy lacks a tombstone above seqno because of a purge on its source. If
	// known is false, the true limit may be higher than seqno.
	known bool
}

// ResumesFrom returns the lowest seqno from which a copy can resume its stream without missing a
// deletion. That is the vbucket's purge seqno, because tombstones up to that seqno may be gone.
//
// If the purge seqno is unknown, a copy outside the chain can't resume at all, and the result is
// [math.MaxUint64].
func (t *Tracker) ResumesFrom(key Key, chain vbmap.Chain) uint64 {
	// For a member of the chain, a lower bound of the purge seqno is enough, because the moves that
	// build new copies wait until the members have caught up.
	if p := t.purges[key.VB]; p.known || chain.Contains(key.Node) {
		return p.seqno
	}
	return math.MaxUint64
}

// Sources returns, by node, the active vbuckets from which a replica has just caught up, according
// to a poll. Before evaluating the poll, the caller must read the purge seqnos of these actives,
// and pass them to [Tracker.Purged].
//
// Such a replica lacks the tombstones that its active had already purged. [Tracker.ResumesFrom] has
// to allow for that, in case the replica becomes active.
func (t *Tracker) Sources(in Poll) map[string][]uint16 {
	p := &poll{Poll: in}
	sources := map[string][]uint16{}
	for key := range t.gaps {
		if int(key.VB) >= len(p.Map) {
			continue
		}
		if c := (member{key, p.Map[key.VB].Active()}); p.isStreaming(c) && t.hasCaughtUp(p, c) {
			sources[c.active] = append(sources[c.active], c.VB)
		}
	}
	return sources
}

// Builds reports whether a move between the given chains has to fill a copy that is new or out of
// sync.
//
// If so, the caller must pass the old active's purge seqno to [Tracker.Purged]. The filled copy
// never receives the tombstones up to that seqno, and [Tracker.ResumesFrom] has to allow for that.
func (t *Tracker) Builds(vb uint16, before, after vbmap.Chain) bool {
	return !all(after.Members(), func(node string) bool { return before.Contains(node) && t.inSync(Key{vb, node}) })
}

// Purged records that copies of the given vbuckets were built, or have caught up, from actives with
// the given purge seqnos. If the caller couldn't read a vbucket's purge seqno, it omits that entry,
// and the tracker marks the vbucket's purge seqno as unknown.
func (t *Tracker) Purged(vbs []uint16, seqnos map[uint16]uint64) {
	for _, vb := range vbs {
		was := t.purges[vb]
		seqno, read := seqnos[vb]
		t.setPurge(vb, purge{seqno: max(was.seqno, seqno), known: was.known && read})
	}
}

// DoubtPurges marks the purge seqnos of all vbuckets as unknown, so that [Tracker.ResumesFrom] lets
// no copy outside a chain resume its stream. Call it if the tracker may have missed some moves,
// because the copies that they built may lack more tombstones than the tracker knows.
func (t *Tracker) DoubtPurges() { t.Purged(slices.Collect(maps.Keys(t.purges)), nil) }

func (t *Tracker) setPurge(vb uint16, p purge) {
	t.dirty = t.dirty || t.purges[vb] != p
	t.purges[vb] = p
}

// noteUnwatchedBuild marks a vbucket's purge seqno as unknown if its new chain relies on a copy
// that was still catching up, or that an interrupted move has built. The tracker has no record of
// which tombstones such a copy lacks.
//
// The last argument is the new active's high seqno.
func (t *Tracker) noteUnwatchedBuild(vb uint16, before, after vbmap.Chain, high uint64) {
	p := t.purges[vb]
	if !t.inSync(Key{vb, after.Active()}) {
		// The new active may have lost the end of the vbucket's history, and with it the purged
		// part beyond its high seqno.
		p.seqno = min(p.seqno, high)
	}
	if source := before.Active(); after.Active() != source {
		p.known = p.known && all(after.Members(), func(node string) bool { return node == source || t.inSync(Key{vb, node}) })
	}
	p.known = p.known && all(after.Members(), before.Contains)
	t.setPurge(vb, p)
}

// boundPurges replaces a vbucket's unknown purge seqno with a safe upper bound, once all the
// vbucket's copies are in sync. The bound is the seqno that every copy has reached. Tombstones
// above that seqno are too recent to have been purged before the copies received them.
func (t *Tracker) boundPurges(p *poll) {
	for i, chain := range p.Map {
		vb := uint16(i)
		if t.purges[vb].known || (t.tracking && !p.serves(vb, chain.Active())) {
			continue
		}
		if !all(chain.Members(), func(node string) bool { return p.hasAnswered(node) && t.inSync(Key{vb, node}) }) {
			continue
		}
		seqno := p.copy(vb, chain.Active()).Complete
		for _, node := range chain.Replicas() {
			seqno = min(seqno, p.copy(vb, node).Complete)
		}
		t.setPurge(vb, purge{seqno: max(seqno, t.purges[vb].seqno), known: true})
	}
}

// purgeRecord is the stored form of the purge seqnos. Seqnos is indexed by vbucket, and Unknown
// lists the vbuckets whose entry is only a lower bound. The purge seqno of a vbucket beyond the end
// of Seqnos is unknown too.
type purgeRecord struct {
	Seqnos  []uint64 `json:"seqnos"`
	Unknown []uint16 `json:"unknown,omitempty"`
}

func recordOfPurges(purges map[uint16]purge) (r purgeRecord) {
	if len(purges) == 0 {
		return r
	}
	for vb := range int(slices.Max(slices.Collect(maps.Keys(purges)))) + 1 {
		p := purges[uint16(vb)]
		r.Seqnos = append(r.Seqnos, p.seqno)
		if !p.known {
			r.Unknown = append(r.Unknown, uint16(vb))
		}
	}
	return r
}

func (r purgeRecord) purges() map[uint16]purge {
	purges := make(map[uint16]purge, len(r.Seqnos))
	for vb, seqno := range r.Seqnos {
		purges[uint16(vb)] = purge{seqno: seqno, known: true}
	}
	for _, vb := range r.Unknown {
		purges[vb] = purge{seqno: purges[vb].seqno}
	}
	return purges
}
