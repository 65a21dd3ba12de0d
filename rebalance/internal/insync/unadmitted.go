package insync

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A restarted engine changes its actives before it admits clients: it serves deletes and touches,
// lets documents expire, and creates or drops collections. These changes may build on an outdated
// state, and they hide the seqno that a copy had in its file. So the tracker remembers that seqno
// until a repair has compared the copy with the vbucket's other copies. Until then the copy is
// called unadmitted, even if it has been set to dead and its node admits clients.

// Unadmitted returns the seqno that an unadmitted copy had in its file.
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

// LoadedUnknown returns, for each restarted node, the actives that have changes although its answer
// says that their files had none.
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

// noteUnadmitted records the actives of a node whose incarnation is new, and has provably never
// admitted clients.
func (t *Tracker) noteUnadmitted(p *poll, name string) {
	for vb, vbCopy := range asLoaded(p.Answers[name]).Copies {
		earlier, again := t.unadmitted[Key{vb, name}]
		if vbCopy.State == mcbp.VBucketActive && int(vb) < len(p.Map) && (!again || vbCopy.HighSeqno < earlier) {
			t.unadmitted[Key{vb, name}] = vbCopy.HighSeqno
		}
	}
}

// pruneUnadmitted forgets the copies that are gone, and those that are in use: an operator may have
// promoted one, and an agent of release 0.6 restores streams without waiting for an admission.
func (t *Tracker) pruneUnadmitted(p *poll) {
	for key := range t.unadmitted {
		chain := p.Map[key.VB]
		gone := !chain.Contains(key.Node) || (p.hasAnswered(key.Node) && p.copy(key.VB, key.Node).State == mcbp.VBucketMissing)
		streams := func(other string) bool { // a newer agent may only have yet to notice that its stream is gone
			return p.follows(key.VB, key.Node, other) || (p.follows(key.VB, other, key.Node) && p.Answers[other].Load == "")
		}
		if gone || p.serves(key.VB, key.Node) || slices.ContainsFunc(chain.Members(), streams) {
			t.Compared(key)
		}
	}
}

// isOvertaken reports whether key is an unadmitted copy, and another copy on the same branch has a
// higher seqno than key's file had. If so, the unadmitted copy must have been loaded from an
// outdated file.
func (t *Tracker) isOvertaken(p *poll, key Key, chain vbmap.Chain) bool {
	loaded, ok := t.unadmitted[key]
	return ok && slices.ContainsFunc(chain, func(other string) bool {
		return other != key.Node && p.copy(key.VB, other).UUID == p.copy(key.VB, key.Node).UUID && p.copy(key.VB, other).HighSeqno > loaded
	})
}
