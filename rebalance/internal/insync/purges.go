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
	// seqno is the highest recorded purge seqno of any active from which one of the vbucket's
	// copies was built or has caught up.
	seqno uint64
	// known is true if no copy of the vbucket was built from a copy whose purge seqno was higher
	// than the one recorded here. If it is false, the recorded seqno is only a lower bound.
	known bool
}

// ResumesFrom returns the lowest seqno from which a copy can resume its stream without missing a
// deletion. That is the vbucket's purge seqno, because tombstones up to that seqno may be gone.
//
// If only a lower bound for the purge seqno is known, there are two cases:
//   - A copy outside the chain can't resume at all, so the result is [math.MaxUint64].
//   - A member of the chain may resume from that lower bound, because a move waits until the
//     members have caught up.
func (t *Tracker) ResumesFrom(key Key, chain vbmap.Chain) uint64 {
	if p := t.purges[key.VB]; p.known || chain.Contains(key.Node) {
		return p.seqno
	}
	return math.MaxUint64
}

// Sources returns the actives whose purge seqnos the caller must read before it evaluates a poll.
// The result lists their vbuckets by node. Pass the purge seqnos to [Tracker.Purged], and then
// evaluate the poll.
//
// An active is listed if the poll shows that one of its replicas has just caught up. That replica
// lacks the tombstones that the active had already purged, so the tracker has to know how far the
// active has purged.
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

// Builds reports whether a move between the given chains has to fill a copy: one that is new, or
// one that is out of sync. Such a copy never receives the tombstones that the old active has
// already purged. So the caller must then record the old active's purge seqno with
// [Tracker.Purged].
//
// Otherwise there is nothing to record. All copies of the new chain are in sync, and have received
// every tombstone since a purge seqno was last recorded for them.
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

// DoubtPurges marks the purge seqnos of all vbuckets as unknown. Call it if moves may have happened
// since the tracker's record was stored. Those moves may have built copies from actives that had
// purged more tombstones than the record says.
func (t *Tracker) DoubtPurges() { t.Purged(slices.Collect(maps.Keys(t.purges)), nil) }

func (t *Tracker) setPurge(vb uint16, p purge) {
	t.dirty = t.dirty || t.purges[vb] != p
	t.purges[vb] = p
}

// noteUnwatchedBuild marks a vbucket's purge seqno as unknown if its new chain relies on a copy
// whose build the tracker didn't see finish. Such a copy was still catching up, or was built by an
// interrupted move. The tracker only records the source's purge seqno when a build finishes, so it
// doesn't know which tombstones that copy lacks.
//
// The last argument is the new active's high seqno. If the new active is out of sync, it may have
// lost the end of the vbucket's history, so the purge seqno is capped at that value.
func (t *Tracker) noteUnwatchedBuild(vb uint16, before, after vbmap.Chain, high uint64) {
	p := t.purges[vb]
	if !t.inSync(Key{vb, after.Active()}) {
		p.seqno = min(p.seqno, high)
	}
	if source := before.Active(); after.Active() != source {
		p.known = p.known && all(after.Members(), func(node string) bool { return node == source || t.inSync(Key{vb, node}) })
	}
	p.known = p.known && all(after.Members(), before.Contains)
	t.setPurge(vb, p)
}

// boundPurges replaces a vbucket's unknown purge seqno with a safe upper bound, once all the
// vbucket's copies are in sync. The bound is the seqno that all these copies have reached, because
// no later tombstone can have been purged before they received it.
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
