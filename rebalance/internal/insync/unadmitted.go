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

// Unadmitted returns the seqno that a restarted active had in its file, before the engine made any
// changes of its own. The second result is false unless the copy came back from a restart as an
// active, and has yet to be compared with the vbucket's other copies.
func (t *Tracker) Unadmitted(key Key) (loaded uint64, ok bool) {
	loaded, ok = t.unadmitted[key]
	return loaded, ok
}

// Compared records that a restarted active has been compared with the vbucket's other copies, so
// that [Tracker.Unadmitted] no longer reports it. It must be called before the copy is chosen as
// the active, or gets a stream.
func (t *Tracker) Compared(key Key) {
	_, was := t.unadmitted[key]
	t.dirty = t.dirty || was
	delete(t.unadmitted, key)
}

// LoadedUnknown checks the seqnos that restarted actives had in their files, as reported in
// [workercmd.Copies].Loaded. It returns the vbuckets for which that seqno may be wrong, by node.
// The sign is a reported seqno of 0, which stands for an empty file, although the copy has changes.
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

// noteUnadmitted records which seqno each active of a restarted node had in its file, in
// [facts].unadmitted. The caller must know that the node has just restarted, and hasn't let clients
// in since. If a copy still has an entry from an earlier restart, the lower of the two seqnos is
// kept.
func (t *Tracker) noteUnadmitted(p *poll, name string) {
	for vb, vbCopy := range asLoaded(p.Answers[name]).Copies {
		earlier, again := t.unadmitted[Key{vb, name}]
		if vbCopy.State == mcbp.VBucketActive && int(vb) < len(p.Map) && (!again || vbCopy.HighSeqno < earlier) {
			t.unadmitted[Key{vb, name}] = vbCopy.HighSeqno
		}
	}
}

// pruneUnadmitted drops the entries of [facts].unadmitted whose copies no longer need to be
// compared with the others. Such a copy is either gone, or already serves clients or has a stream.
//
// A copy can come into use without that comparison in two ways. An operator may have promoted it.
// Or an agent of release 0.6 may have restored its streams, which such an agent does without
// waiting for the manager.
func (t *Tracker) pruneUnadmitted(p *poll) {
	for key := range t.unadmitted {
		chain := p.Map[key.VB]
		gone := !chain.Contains(key.Node) || (p.hasAnswered(key.Node) && p.copy(key.VB, key.Node).State == mcbp.VBucketMissing)
		// A stream into the restarted copy shows that the copy is in use. A stream out of it only
		// shows that if the consumer's agent runs release 0.6, which is recognised by an answer
		// without an incarnation ID. A newer agent may simply not have noticed yet that its stream
		// from before the restart is gone.
		streams := func(other string) bool {
			return p.follows(key.VB, key.Node, other) || (p.follows(key.VB, other, key.Node) && p.Answers[other].Load == "")
		}
		if gone || p.serves(key.VB, key.Node) || slices.ContainsFunc(chain.Members(), streams) {
			t.Compared(key)
		}
	}
}

// isOvertaken reports whether a restarted active, which has yet to be compared with the other
// copies, must have been loaded from an outdated file. The sign is another copy with the same
// failover UUID, and a higher seqno than the restarted copy had in its file.
func (t *Tracker) isOvertaken(p *poll, key Key, chain vbmap.Chain) bool {
	loaded, ok := t.unadmitted[key]
	return ok && slices.ContainsFunc(chain, func(other string) bool {
		return other != key.Node && p.copy(key.VB, other).UUID == p.copy(key.VB, key.Node).UUID && p.copy(key.VB, other).HighSeqno > loaded
	})
}
