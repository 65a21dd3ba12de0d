package insync

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A restarted engine changes its actives even before it lets clients in: it serves deletes and
// touches, expires documents, and creates or drops collections. These changes get new seqnos. So an
// active that lost its last writes in a crash may reach the same seqno as its replicas, although it
// has different changes.
//
// The tracker therefore remembers the seqno that each restarted active had on disk at startup,
// until a repair has compared it with the vbucket's other copies. Until that comparison, the copy
// is called unadmitted. This holds even if the copy has been set to dead, so that its node could be
// opened to clients for the other vbuckets.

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

// LoadedUnknown returns, by node, the restarted actives for which the seqno at startup may have
// been misreported in [workercmd.Copies].Loaded. These are the actives that have changes, although
// the reported seqno is 0, as for an empty file.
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

// noteUnadmitted records in [facts].unadmitted the seqno that each of a node's actives had on disk
// at startup. It may only be called for a node that has just restarted, and hasn't let clients in
// since. If an earlier restart has already left an entry, the lower seqno is kept.
func (t *Tracker) noteUnadmitted(p *poll, name string) {
	for vb, vbCopy := range asLoaded(p.Answers[name]).Copies {
		earlier, again := t.unadmitted[Key{vb, name}]
		if vbCopy.State == mcbp.VBucketActive && int(vb) < len(p.Map) && (!again || vbCopy.HighSeqno < earlier) {
			t.unadmitted[Key{vb, name}] = vbCopy.HighSeqno
		}
	}
}

// pruneUnadmitted removes the restarted actives from [facts].unadmitted that no longer need to be
// compared with their vbuckets' other copies. That applies once a copy is gone, or is already in
// use: it serves clients, or has a stream.
//
// A copy can come into use without the comparison in two ways:
//   - An operator has promoted it.
//   - An agent of release 0.6 has reopened its streams, without waiting for the manager.
func (t *Tracker) pruneUnadmitted(p *poll) {
	for key := range t.unadmitted {
		chain := p.Map[key.VB]
		gone := !chain.Contains(key.Node) || (p.hasAnswered(key.Node) && p.copy(key.VB, key.Node).State == mcbp.VBucketMissing)
		// A stream into the restarted copy proves that the copy is in use. A stream out of it
		// usually doesn't, because the consumer's agent may still be reporting a stream from before
		// the restart. So only count an outgoing stream if that agent runs release 0.6, and
		// therefore reports no incarnation ID.
		streams := func(other string) bool {
			return p.follows(key.VB, key.Node, other) || (p.follows(key.VB, other, key.Node) && p.Answers[other].Load == "")
		}
		if gone || p.serves(key.VB, key.Node) || slices.ContainsFunc(chain.Members(), streams) {
			t.Compared(key)
		}
	}
}

// isOvertaken reports whether a restarted active must have been loaded from an outdated file. That
// is the case if another copy has the same failover UUID, and a higher seqno than the active had at
// startup. It only considers actives that a repair hasn't checked since their restart.
func (t *Tracker) isOvertaken(p *poll, key Key, chain vbmap.Chain) bool {
	loaded, ok := t.unadmitted[key]
	return ok && slices.ContainsFunc(chain, func(other string) bool {
		return other != key.Node && p.copy(key.VB, other).UUID == p.copy(key.VB, key.Node).UUID && p.copy(key.VB, other).HighSeqno > loaded
	})
}
