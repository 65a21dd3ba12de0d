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
// The purge seqno is unknown if it can't be read, or if the stored record lacks it. As soon as all
// copies are in sync, the tracker replaces an unknown purge seqno with the seqno that they have all
// reached. That is a safe bound, because no later tombstone can have been purged before these
// copies received it.

// purge is what the tracker knows about the purged tombstones of a vbucket. The zero value means
// that it knows nothing.
type purge struct {
	// seqno is the highest purge seqno among the actives that the vbucket's copies were filled
	// from. The copies may never have received the tombstones up to this seqno.
	seqno uint64
	// known is false if seqno is only a lower bound, so that the copies may lack later tombstones
	// too.
	known bool
}

// ResumesFrom returns the lowest seqno from which a copy can resume its stream without missing a
// deletion. That is the vbucket's purge seqno, because tombstones up to that seqno may be gone.
//
// If only a lower bound of the purge seqno is known, members of the chain get that bound. Other
// copies get [math.MaxUint64], and so can't resume.
func (t *Tracker) ResumesFrom(key Key, chain vbmap.Chain) uint64 {
	// A member of the chain can safely resume from the lower bound. It can't have fallen behind a
	// newly built copy, because a move waits for all members to catch up.
	if p := t.purges[key.VB]; p.known || chain.Contains(key.Node) {
		return p.seqno
	}
	return math.MaxUint64
}

// Sources finds the replicas that have just caught up in a poll, and returns their vbuckets,
// grouped by the active's node.
//
// Before evaluating the poll, the caller must pass those actives' purge seqnos to [Tracker.Purged],
// because the replicas never received the purged tombstones.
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

// DoubtPurges marks the purge seqnos of all vbuckets as unknown. Call it if the tracker may have
// missed some moves, because a move can raise the purge seqno that [Tracker.ResumesFrom] must
// report.
func (t *Tracker) DoubtPurges() { t.Purged(slices.Collect(maps.Keys(t.purges)), nil) }

func (t *Tracker) setPurge(vb uint16, p purge) {
	t.dirty = t.dirty || t.purges[vb] != p
	t.purges[vb] = p
}

// noteUnwatchedBuild updates a vbucket's purge seqno for a change of its chain. The last argument
// is the new active's high seqno.
//
// The purge seqno may become unknown, because the tracker can't tell which tombstones are missing
// from a copy that was still catching up, or that an interrupted move has built.
func (t *Tracker) noteUnwatchedBuild(vb uint16, before, after vbmap.Chain, high uint64) {
	p := t.purges[vb]
	if !t.inSync(Key{vb, after.Active()}) {
		// The new active may lack the latest changes. Its history ends at its high seqno, so cap
		// the purge seqno there.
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
