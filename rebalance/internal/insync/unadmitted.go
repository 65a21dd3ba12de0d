package insync

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A restarted engine changes its actives before it admits clients: it serves deletes and touches, and lets documents expire. These changes may build
// on a state that is out of date, and they hide how much the copy had in its file. So the tracker remembers that seqno until a repair has
// compared the copy with the others. Until then the copy is called unadmitted, even if it has been made dead and its node admits clients.

// Unadmitted returns the seqno that an unadmitted copy had in its file.
func (t *Tracker) Unadmitted(key Key) (loaded uint64, is bool) {
	loaded, is = t.unadmitted[key]
	return loaded, is
}

// Compared must be called before a copy is chosen as the active, or gets a stream.
func (t *Tracker) Compared(key Key) {
	_, was := t.unadmitted[key]
	t.dirty = t.dirty || was
	delete(t.unadmitted, key)
}

// noteUnadmitted updates the unadmitted copies of a node that has answered. fresh means that its load is new, and has provably never admitted clients.
func (t *Tracker) noteUnadmitted(p *poll, name string, fresh bool) {
	answer := p.Answers[name]
	maps.DeleteFunc(t.unadmitted, func(key Key, _ uint64) bool {
		gone := answer.Copies[key.VB].State == mcbp.VBucketMissing
		over := key.Node == name && (gone || p.serves(key.VB, name) || answer.Streams[key.VB] != "") || !p.Map[key.VB].Contains(key.Node)
		t.dirty = t.dirty || over
		return over
	})
	if !fresh {
		return
	}
	for vb, is := range asLoaded(answer).Copies {
		earlier, again := t.unadmitted[Key{vb, name}]
		if is.State == mcbp.VBucketActive && int(vb) < len(p.Map) && p.Map[vb].Contains(name) && (!again || is.HighSeqno < earlier) {
			t.unadmitted[Key{vb, name}] = is.HighSeqno
		}
	}
}

// overtaken reports whether another copy has more of an unadmitted copy's branch than that had in its file, which must then be an older one.
func (t *Tracker) overtaken(p *poll, key Key, chain vbmap.Chain) bool {
	loaded, is := t.unadmitted[key]
	return is && slices.ContainsFunc(chain, func(other string) bool {
		return other != key.Node && p.copy(key.VB, other).UUID == p.copy(key.VB, key.Node).UUID && p.copy(key.VB, other).HighSeqno > loaded
	})
}
