package insync

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A restarted engine changes its actives even before it admits clients: it serves deletes and
// touches, lets documents expire, and creates or drops collections. These changes get new seqnos.
// So a copy that has lost its last writes in a crash may seem to be as advanced as its replicas,
// although its latest changes are different ones.
//
// The tracker therefore remembers which seqno each of these actives had in its file, until a repair
// has compared the copy with the vbucket's other copies. Until then the copy is called unadmitted.
// It keeps that name even if it has been set to dead, and its node has been admitted for the sake
// of other vbuckets.

// Unadmitted reports whether a copy is unadmitted and, if so, returns the seqno that the copy had
// in its file.
func (t *Tracker) Unadmitted(key Key) (loaded uint64, ok bool) {
	loaded, ok = t.unadmitted[key]
	return loaded, ok
}

// Compared records that a copy is no longer unadmitted. It must be called before the copy is chosen
// as the active, or gets a stream.
func (t *Tracker) Compared(key Key) {
	_, was := t.unadmitted[key]
	t.dirty = t.dirty || was
	delete(t.unadmitted, key)
}

// LoadedUnknown returns, for each restarted node, the actives whose seqno at startup may have been
// reported wrongly. According to the node's answer, their files were empty, and yet they have
// changes.
func (t *Tracker) LoadedUnknown(answers map[string]workercmd.Copies) map[string][]uint16 {
	unknown := map[string][]uint16{}
	for name, answer := range answers {
		if t.isSameIncarnation(name, answer) {
			continue
		}
		for _, vb := range slices.Sorted(maps.Keys(answer.Loaded)) {
			if answer.Loaded[vb] == 0 && answer.Copies[vb].HighSeqno > 0 {
				unknown[name] = append(unknown[name], vb)
			}
		}
	}
	return unknown
}

// noteUnadmitted records a node's actives as unadmitted. The node's incarnation must be new, and
// must provably never have admitted clients. If a copy is still unadmitted from an earlier restart,
// the lower of the two seqnos is kept.
func (t *Tracker) noteUnadmitted(p *poll, name string) {
	for vb, vbCopy := range asLoaded(p.Answers[name]).Copies {
		earlier, again := t.unadmitted[Key{vb, name}]
		if vbCopy.State == mcbp.VBucketActive && int(vb) < len(p.Map) && (!again || vbCopy.HighSeqno < earlier) {
			t.unadmitted[Key{vb, name}] = vbCopy.HighSeqno
		}
	}
}

// pruneUnadmitted drops the entries of unadmitted copies that are gone, or that are already in use.
// A copy can come into use without a comparison in two ways: an operator may have promoted it, and
// an agent of release 0.6 restores streams without waiting for an admission.
func (t *Tracker) pruneUnadmitted(p *poll) {
	for key := range t.unadmitted {
		chain := p.Map[key.VB]
		gone := !chain.Contains(key.Node) || (p.hasAnswered(key.Node) && p.copy(key.VB, key.Node).State == mcbp.VBucketMissing)
		// A stream from the unadmitted copy only counts if its consumer has no incarnation ID, as
		// with release 0.6. A newer agent may simply not have noticed yet that its stream from
		// before the restart is gone.
		streams := func(other string) bool {
			return p.follows(key.VB, key.Node, other) || (p.follows(key.VB, other, key.Node) && p.Answers[other].Load == "")
		}
		if gone || p.serves(key.VB, key.Node) || slices.ContainsFunc(chain.Members(), streams) {
			t.Compared(key)
		}
	}
}

// isOvertaken reports whether the given copy is unadmitted, and must have been loaded from an
// outdated file. The sign is another copy on the same branch, whose seqno is higher than the seqno
// that the unadmitted copy had in its file.
func (t *Tracker) isOvertaken(p *poll, key Key, chain vbmap.Chain) bool {
	loaded, ok := t.unadmitted[key]
	return ok && slices.ContainsFunc(chain, func(other string) bool {
		return other != key.Node && p.copy(key.VB, other).UUID == p.copy(key.VB, key.Node).UUID && p.copy(key.VB, other).HighSeqno > loaded
	})
}
