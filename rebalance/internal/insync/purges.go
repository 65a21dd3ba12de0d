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
	// seqno is the highest purge seqno that has been recorded for a source of the vbucket's copies.
	seqno uint64
	// The field known means that no source of the vbucket's copies had a higher purge seqno than
	// the field seqno. Otherwise that field is only a lower bound.
	known bool
}

// ResumesFrom returns the lowest seqno from which a copy can resume without missing a deletion.
//
// If the purge seqno is unknown, a copy outside the chain can't resume from any seqno. A member of
// the chain may still resume from the highest purge seqno that was recorded, because a move waits
// until the members have caught up.
func (t *Tracker) ResumesFrom(key Key, chain vbmap.Chain) uint64 {
	if p := t.purges[key.VB]; p.known || chain.Contains(key.Node) {
		return p.seqno
	}
	return math.MaxUint64
}

// Sources returns the actives whose purge seqnos have to be read before a poll is evaluated,
// because the poll shows that one of their replicas has just caught up. The result lists their
// vbuckets by node. Pass the purge seqnos to [Tracker.Purged], and then evaluate the poll.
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

// Builds reports whether a move from one chain to another makes a copy count as built or as caught
// up, so that its source's purge seqno has to be recorded. If not, all copies of the new chain are
// in sync already, and have received every tombstone since their sources were recorded.
func (t *Tracker) Builds(vb uint16, before, after vbmap.Chain) bool {
	return !all(after.Members(), func(node string) bool { return before.Contains(node) && t.inSync(Key{vb, node}) })
}

// Purged records the purge seqnos that were read from the sources of the given vbuckets. If the
// argument seqnos has no entry for one of these vbuckets, its purge seqno becomes unknown.
func (t *Tracker) Purged(vbs []uint16, seqnos map[uint16]uint64) {
	for _, vb := range vbs {
		was := t.purges[vb]
		seqno, read := seqnos[vb]
		t.setPurge(vb, purge{seqno: max(was.seqno, seqno), known: was.known && read})
	}
}

// DoubtPurges makes all purge seqnos unknown. Call it if moves may have happened since the record
// was stored, because the record then lacks the purge seqnos of those moves' sources.
func (t *Tracker) DoubtPurges() { t.Purged(slices.Collect(maps.Keys(t.purges)), nil) }

func (t *Tracker) setPurge(vb uint16, p purge) {
	t.dirty = t.dirty || t.purges[vb] != p
	t.purges[vb] = p
}

// noteUnwatchedBuild makes a vbucket's purge seqno unknown if a decision relies on a copy whose
// source was never recorded. That is a copy that was still catching up, or one that an interrupted
// move has built.
//
// The argument high is the high seqno of the new active. If that copy is not in sync, it may have
// lost the end of the vbucket's history, so the purge seqno is capped at high.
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

// boundPurges makes the unknown purge seqno of a vbucket known again once all its copies are in
// sync. It uses the seqno that all these copies have reached, as the top of this file explains.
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
