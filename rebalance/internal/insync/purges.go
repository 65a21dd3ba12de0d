package insync

import (
	"maps"
	"math"
	"slices"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A copy that has missed a deletion keeps the document for ever if it resumes after the tombstone
// is purged. Engines prevent that by comparing its seqno with the producer's purge seqno. But a new
// copy lacks the tombstones that its source has purged, and still starts with purge seqno 0: in
// ephemeral buckets, and before engine 8.0 in all buckets.
//
// So the source's purge seqno is recorded before a copy counts as built or caught up. If it can't
// be read, or an older release has built the copies, it is unknown. It is then replaced by the
// copies' own seqno as soon as they are all in sync, because nothing later can have been purged.

// purge is the highest purge seqno among the sources of a vbucket's copies. Unless it is known, it
// may be higher than seqno.
type purge struct {
	seqno uint64
	known bool
}

// ResumesFrom returns the lowest seqno from which a copy can resume without missing a deletion. An
// unknown purge seqno only counts against copies outside the chain, because moves wait for members.
func (t *Tracker) ResumesFrom(key Key, chain vbmap.Chain) uint64 {
	if p := t.purges[key.VB]; p.known || chain.Contains(key.Node) {
		return p.seqno
	}
	return math.MaxUint64
}

// Sources returns, by node, the active vbuckets with a replica that has caught up in a poll. Pass
// their purge seqnos to [Tracker.Purged] before the poll is evaluated.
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

// Builds reports whether a move makes a copy count as built or caught up. Otherwise all its copies
// have received every tombstone since their sources were recorded.
func (t *Tracker) Builds(vb uint16, before, after vbmap.Chain) bool {
	return !all(after.Members(), func(node string) bool { return before.Contains(node) && t.inSync(Key{vb, node}) })
}

// Purged records the purge seqnos of the sources of vbs. Those that seqnos lacks become unknown.
func (t *Tracker) Purged(vbs []uint16, seqnos map[uint16]uint64) {
	for _, vb := range vbs {
		was := t.purges[vb]
		seqno, read := seqnos[vb]
		t.setPurge(vb, purge{seqno: max(was.seqno, seqno), known: was.known && read})
	}
}

// DoubtPurges makes all purge seqnos unknown. It is for a store that may have missed moves.
func (t *Tracker) DoubtPurges() { t.Purged(slices.Collect(maps.Keys(t.purges)), nil) }

func (t *Tracker) setPurge(vb uint16, p purge) {
	t.dirty = t.dirty || t.purges[vb] != p
	t.purges[vb] = p
}

// noteUnwatchedBuild makes a purge seqno unknown if a decision relies on a copy that was never seen
// to be complete: one that was catching up, or that an interrupted move has built. high is the
// seqno of the new active, which may have lost the end of the history.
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

// boundPurges replaces the unknown purge seqnos of vbuckets whose copies are all in sync.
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

// purgeRecord is the stored form of the purge seqnos. Vbuckets beyond Seqnos are unknown too.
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
