package kvnode

import (
	"encoding/json"

	"github.com/shearpin/shearpin/dcp/kvnode/internal/disk"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file decides what to write to disk for a copy, and how it is recovered after a restart. It
// does no I/O.
//
// A batch contains all of a copy's unwritten changes as of one moment, and is written atomically.
// So the disk always holds the copy as it was at some earlier moment, with its high seqno, snapshot
// and failover log, and a restarted copy is in a state that really existed. Partial batches could
// not guarantee that: only the newest version of a key is kept, so the state at a seqno in the
// middle of a batch can't be reconstructed.

// header is everything about a copy except its documents.
type header struct {
	State    mcbp.VBucketState `json:"state"`
	Topology json.RawMessage   `json:"topology,omitempty"`
	Log      failoverLog       `json:"log"`
	High     uint64            `json:"high"`
	// SnapStart and SnapEnd are the bounds of the snapshot that contains High. Once the snapshot is
	// complete, all three are equal.
	SnapStart uint64 `json:"snap_start"`
	SnapEnd   uint64 `json:"snap_end"`
	LastCAS   uint64 `json:"last_cas"`
	// HighPrepared and HighCompleted are the copy's high prepared seqno and high completed seqno;
	// see [durability].
	HighPrepared  uint64 `json:"high_prepared,omitempty"`
	HighCompleted uint64 `json:"high_completed,omitempty"`
	// Tally is used to detect missing items. It is absent from older files.
	Tally *tally `json:"tally,omitempty"`
	// Damage is why the copy has lost its documents, or nil if it hasn't.
	Damage *damage `json:"damage,omitempty"`
}

// tally summarises the items of a copy. Items have checksums, but those don't reveal an item that
// is missing or has reverted to an older version.
type tally struct {
	VBucket uint16 `json:"vb"`
	Items   uint64 `json:"items"`
	// Seqnos is the sum of the items' seqnos, modulo 2^64.
	Seqnos uint64 `json:"seqnos"`
}

func (t *tally) add(seqno uint64) {
	t.Items++
	t.Seqnos += seqno
}

func (t *tally) remove(seqno uint64) {
	t.Items--
	t.Seqnos -= seqno
}

// Valid checks that a header is consistent. A replica has its active's failover log, whose entries
// may start after the replica's high seqno.
func (h header) Valid() bool {
	return h.State >= mcbp.VBucketActive && h.State <= mcbp.VBucketDead && len(h.Log) > 0 && len(h.Log) <= maxFailoverEntries &&
		h.SnapStart <= h.High && h.High <= h.SnapEnd && h.HighPrepared <= h.High && h.HighCompleted <= h.High
}

// afterRestart returns the header that a copy should use after the node has restarted. It differs
// from h only if the copy is active and clean is false, as it is after a crash.
//
// Such a copy may have lost changes that it had already sent to its replicas, so its new writes
// must begin a new history. The failover log gets an entry with the given UUID, starting at the end
// of the last complete snapshot. A copy that isn't active needs no new entry: it simply resumes
// streaming from its active.
func (h header) afterRestart(clean bool, uuid uint64) header {
	if clean || h.State != mcbp.VBucketActive {
		return h
	}
	h.Log = h.Log.branchAs(h.SnapStart, uuid)
	h.SnapStart, h.SnapEnd = h.High, h.High
	return h
}

// damage records why a copy's documents could not be read from disk. The record stays in the copy's
// header until the copy is made active, or until it is rolled back, which happens when a stream
// from another copy is about to refill it.
type damage struct {
	// File is the name of the file that still has the lost documents, in the node's directory.
	File string `json:"file"`
	Why  string `json:"why"`
}

// afterDamage returns the header for a copy whose documents could not be read. The receiver holds
// whatever could be read of the old header.
//
// The new failover log has only the given UUID, which no other copy knows, so a stream from another
// copy will start from scratch. The high seqno is kept, so that old seqnos are not reused.
func (h header) afterDamage(d *damage, uuid uint64) header {
	state := h.State
	if state != mcbp.VBucketReplica {
		state = mcbp.VBucketDead
	}
	high := max(h.High, 1)
	return header{State: state, Log: failoverLog{{UUID: uuid}}, High: high, SnapEnd: high + 1, LastCAS: h.LastCAS, Damage: d}
}

// batch lists the disk operations for one vbucket, in the order in which they are applied.
type batch struct {
	vb uint16
	// drop removes the vbucket; all other fields are then empty.
	drop bool
	// fresh means that the vbucket's data on disk is deleted first, because it belongs to an
	// earlier copy, or the copy was rolled back to seqno 0.
	fresh bool
	// empty lists dropped collections, whose items are all deleted.
	empty  []uint32
	remove []string
	// settle lists the keys whose prepare or abort marker must be removed. Writing a document also
	// removes the prepare or abort marker of its key.
	settle []string
	write  []*item
	header header
	// rollbacks is how many times the copy had been rolled back when the batch was created.
	// Comparing it with the current count reveals a rollback that happened while the batch was
	// being written.
	rollbacks int
}

// change converts the batch to a disk.Change.
func (b *batch) change() disk.Change {
	c := disk.Change{VB: b.vb, Drop: b.drop, Fresh: b.fresh, Remove: b.remove, Settle: b.settle, Header: b.header}
	for _, collection := range b.empty {
		c.Empty = append(c.Empty, string(mcbp.AppendCollectionID(nil, collection)))
	}
	c.Write = func(yield func(disk.Item) bool) {
		for _, it := range b.write {
			if !yield(disk.Item{Key: it.key, Mark: it.kind != document, Record: encodeItem(it)}) {
				return
			}
		}
	}
	return c
}

// batchOverhead is the estimated cost of a batch beyond its documents, in bytes.
const batchOverhead = 512

// size is the amount of data to write, in bytes.
func (b *batch) size() int64 {
	n := int64(batchOverhead)
	for _, it := range b.write {
		n += it.size()
	}
	for _, keys := range [][]string{b.remove, b.settle} {
		for _, key := range keys {
			n += int64(len(key))
		}
	}
	return n
}

// persistence tracks how much of a copy is on disk. At most one batch is being written at a time,
// and the write eventually succeeds unless the node goes down.
type persistence struct {
	// persisted is the newest seqno on disk. captured is the newest seqno that was put
	// into a batch.
	persisted, captured uint64
	// snapStart and snapEnd are the bounds of the snapshot that contains the newest seqno on disk.
	// They have the same meaning as in a [header].
	snapStart, snapEnd uint64
	// fresh means that the next batch must first delete whatever the file holds for this vbucket.
	// It is set for a new copy, and after a rollback to seqno 0.
	fresh bool
	// The next batch must delete these keys from disk, usually because of a rollback. The list
	// named gone is for documents, and the one named settled is for prepares and abort markers.
	gone      []string
	settled   []string
	dropped   []uint32
	rollbacks int
}

// neverPersisted is the state of a new copy.
func neverPersisted() persistence { return persistence{fresh: true} }

// foundOnDisk is the state of a copy that was read from disk.
func foundOnDisk(h header) persistence {
	return persistence{persisted: h.High, captured: h.High, snapStart: h.SnapStart, snapEnd: h.SnapEnd}
}

// capture builds the next batch to write to disk. The batch contains the vbucket's [header], the
// given items, and the deletions that rollbacks and dropped collections have left in p. The items
// must be those that no earlier batch has included, oldest first.
func (p *persistence) capture(vb uint16, h header, changes []*item) batch {
	b := batch{
		vb: vb, fresh: p.fresh, empty: p.dropped, remove: p.gone, settle: p.settled, write: changes, header: h, rollbacks: p.rollbacks,
	}
	p.captured = h.High
	p.fresh = false
	p.dropped = nil
	p.gone = nil
	p.settled = nil
	return b
}

// recordCollectionDrop makes the next write to disk delete a dropped collection's items. The write
// also deletes the system event with the given key, which holds the collection's settings.
func (p *persistence) recordCollectionDrop(collection uint32, settings string) {
	p.dropped, p.gone = append(p.dropped, collection), append(p.gone, settings)
}

// handleRollback records that the copy was rolled back to the given seqno, which removed the items
// in lost. Those that are already on disk, or are being written, must be deleted by the next batch.
func (p *persistence) handleRollback(to uint64, lost []*item) {
	p.rollbacks++
	if to == 0 {
		p.fresh = true
		p.dropped = nil
		p.gone = nil
		p.settled = nil
	} else {
		for _, it := range lost {
			if it.kind == document && it.seqno <= p.captured {
				p.gone = append(p.gone, it.key)
			}
			if it.kind != document || it.since != 0 {
				p.settled = append(p.settled, it.key)
			}
		}
	}
	p.captured, p.persisted = min(p.captured, to), min(p.persisted, to)
	p.snapStart, p.snapEnd = min(p.snapStart, to), min(p.snapEnd, to)
}

// recordCommit records that a batch has been written, and advances the persisted seqno to the
// batch's high seqno. If the copy was rolled back while the batch was being written, the batch's
// seqnos are no longer valid, so the persisted seqno is left unchanged until the next batch.
func (p *persistence) recordCommit(b batch) {
	if b.rollbacks == p.rollbacks {
		p.persisted = b.header.High
		p.snapStart = b.header.SnapStart
		p.snapEnd = b.header.SnapEnd
	}
}
