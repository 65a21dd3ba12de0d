package insync

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A restarted engine changes its actives even before it lets clients in: it serves deletes and
// touches, expires documents, and creates or drops collections. So an active that lost its last
// writes in a crash may reach the same seqno as its replicas, but with different changes.
//
// The tracker therefore remembers the seqno that each restarted active had on disk at startup. The
// copy is called unadmitted until a repair has compared that seqno with the vbucket's other copies.
//
// A repair may set an unadmitted copy to dead in order to let clients into the node's other
// vbuckets. The dead copy remains unadmitted.

// Unadmitted returns the seqno that a restarted active had on disk at startup. A repair compares
// this seqno with the other copies to detect lost writes, before it admits clients to the active.
// The current seqno won't do, because even expirations raise it.
//
// The second result is false if the copy isn't awaiting such a comparison.
func (t *Tracker) Unadmitted(key Key) (loaded uint64, ok bool) {
	loaded, ok = t.unadmitted[key]
	return loaded, ok
}

// IsIntact reports whether an active provably has every change that it has ever acknowledged, even
// if its engine has restarted. The answer must be the one that [Tracker.Observe] last saw from the
// active's node.
//
// Any restart that isn't proved to have followed a clean stop gives the copy a [Gap], which stays
// until a repair has compared all copies. Restarts can only be judged with incarnation IDs.
func (t *Tracker) IsIntact(key Key, answer workercmd.Copies) bool {
	return t.tracking && t.inSync(key) && answer.Load != "" && answer.Load == t.incarnations[key.Node].ID
}

// Compared records that a repair has checked a restarted copy for lost writes, by comparing it with
// the vbucket's other copies. [Tracker.Unadmitted] then no longer reports the copy. Compared must
// be called before the copy is put back into use, as the active or as a replica.
func (t *Tracker) Compared(key Key) {
	_, was := t.unadmitted[key]
	t.dirty = t.dirty || was
	delete(t.unadmitted, key)
}

// noteUnadmitted records the seqno that each of a node's actives had on disk at startup, for
// [Tracker.Unadmitted]. It may only be called for a node that has just restarted, and hasn't let
// clients in since.
func (t *Tracker) noteUnadmitted(p *poll, name string) {
	for vb, vbCopy := range asLoaded(p.Answers[name]).Copies {
		// After a second restart, keep the lower of the two startup seqnos. Expirations since the
		// first restart may have raised the seqno, which would hide lost writes.
		earlier, again := t.unadmitted[Key{vb, name}]
		if vbCopy.State == mcbp.VBucketActive && int(vb) < len(p.Map) && (!again || vbCopy.HighSeqno < earlier) {
			t.unadmitted[Key{vb, name}] = vbCopy.HighSeqno
		}
	}
}

// pruneUnadmitted drops the entries of [facts].unadmitted for copies that are gone, or are already
// back in use. It is too late to check those copies for writes that they lost in a restart.
//
// A copy can return to use unchecked if its state is changed behind the manager's back, or if the
// streams of an incarnation without an ID are reopened.
func (t *Tracker) pruneUnadmitted(p *poll) {
	for key := range t.unadmitted {
		chain := p.Map[key.VB]
		gone := !chain.Contains(key.Node) || (p.hasAnswered(key.Node) && p.copy(key.VB, key.Node).State == mcbp.VBucketMissing)
		// The restarted copy is back in use if it has a stream. But another node's report of a
		// stream from this copy may predate the restart, so ignore such reports. The exception is
		// an incarnation without an ID (its Load is empty), whose stream may really have been
		// reopened.
		streams := func(other string) bool {
			return p.follows(key.VB, key.Node, other) || (p.follows(key.VB, other, key.Node) && p.Answers[other].Load == "")
		}
		if gone || p.serves(key.VB, key.Node) || slices.ContainsFunc(chain.Members(), streams) {
			t.Compared(key)
		}
	}
}

// isOvertaken reports whether a restarted active was loaded from an outdated file. It only
// considers actives that a repair hasn't checked since their restart.
//
// Copies with the same failover UUID share one history. So if such a copy is ahead of the active's
// seqno at startup, the active's file lacks changes that the active once had.
func (t *Tracker) isOvertaken(p *poll, key Key, chain vbmap.Chain) bool {
	loaded, ok := t.unadmitted[key]
	return ok && slices.ContainsFunc(chain, func(other string) bool {
		return other != key.Node && p.copy(key.VB, other).UUID == p.copy(key.VB, key.Node).UUID && p.copy(key.VB, other).HighSeqno > loaded
	})
}
