package bucketworker

import (
	"maps"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A replica is only complete at the end of a snapshot, and its engine doesn't report where the last
// complete snapshot in memory ended. So for a replica in the middle of a snapshot, a single reading
// only proves what is on its disk, which may be many seconds behind.
//
// The previous reading proves more, on two conditions. It must have been taken on the same
// connection, and so from the same incarnation. And no command since then may have deleted the
// copy, or rolled it back. There are then two proofs:
//
//  1. The replica is still complete up to the seqno at which it was complete in the previous
//     reading.
//  2. If the replica was in the middle of a snapshot in the previous reading, and has now reached
//     the end of that snapshot on the same stream, it is complete up to that end.
//
// The second proof needs the same stream, because a new stream replaces the rest of a snapshot by a
// longer snapshot, which leaves out overwritten changes. And until the new stream's first snapshot
// marker arrives, the engine still reports the end of the old snapshot. So the end of a snapshot
// only counts if its marker arrived while the current stream was live.
//
// Both proofs rely only on the changes that the engine has applied, because frames that the relay
// has forwarded may still be in a socket's buffer.
//
// Each vbucket has its own proof, because a rebalance keeps deleting other copies and opening their
// streams. An ephemeral replica has no disk to fall back on, so without a proof it counts as empty.

// snapshotReading is the result of one query for the states and seqnos of a node's copies. It also
// notes the state of their streams at that time, so that it can be compared with a later query.
type snapshotReading struct {
	client *kv.Client
	// These two counters are sampled before the engine is queried, so that later readings can tell
	// what has happened since:
	//
	//   - resets is the number of finished commands that may have deleted or rolled back a copy.
	//     See [copyResets].
	//   - requests is the number of stream requests for each vbucket.
	resets   uint64
	requests map[uint16]uint64
	// live are the vbuckets that had a live stream when the reading began, and no pending request
	// for another stream.
	live     map[uint16]bool
	previous *snapshotReading
	copies   map[uint16]kv.VBucketInfo
	// marked is true for a vbucket if its newest snapshot marker is known to have come over the
	// current stream. If it isn't, the snapshot end that the engine reports may be left over from
	// an earlier stream, and proves nothing.
	marked map[uint16]bool
}

// copyResets keeps track of the commands that may delete one copy or roll it back. Such a command
// is called a reset. After a reset, earlier readings of the copy no longer prove anything.
type copyResets struct {
	running int
	// last is the sequence number of this copy's latest finished reset. The tracker numbers the
	// resets of all copies in the order in which they finish.
	last uint64
	// failed means that a command to delete or roll back the copy has returned an error, such as a
	// timeout. The engine may still carry that command out. We can only rule that out once the copy
	// has a live stream again.
	failed bool
}

// snapshotTracker works out, for each replica, the highest seqno up to which it has received whole
// DCP snapshots. The engine doesn't report that seqno for data that is only in memory, so the
// tracker deduces it by comparing successive queries. It is safe for concurrent use.
type snapshotTracker struct {
	mu     sync.Mutex
	ended  uint64
	resets map[uint16]*copyResets
	last   *snapshotReading
	// The field built has, for each copy that a move has built, the reading that was taken just
	// after the build. It may be newer than the last regular reading of all copies.
	built map[uint16]*snapshotReading
}

// resetBy returns the copies that a command may delete or roll back.
func resetBy(command workercmd.Change) []uint16 {
	switch c := command.(type) {
	case workercmd.DeleteCopy:
		return []uint16{c.VB}
	case workercmd.LoadFiles:
		return []uint16{c.VB}
	case workercmd.ApplyStates:
		return c.Delete
	case workercmd.OpenStreams:
		if !c.Resume {
			return slices.Collect(maps.Keys(c.Streams))
		}
	}
	return nil
}

// reset must be called before a command that may delete or roll back the copies in vbs. Call the
// returned function with the command's result.
func (t *snapshotTracker) reset(vbs ...uint16) (ended func(error)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.resets == nil {
		t.resets = map[uint16]*copyResets{}
	}
	for _, vb := range vbs {
		if t.resets[vb] == nil {
			t.resets[vb] = &copyResets{}
		}
		t.resets[vb].running++
	}
	return func(err error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.ended++
		for _, vb := range vbs {
			r := t.resets[vb]
			r.running = r.running - 1
			r.last = t.ended
			r.failed = r.failed || err != nil
		}
	}
}

// begin starts a new reading of the copies, which [snapshotTracker.finish] completes. It must be
// called before the engine is asked for the copies' states, with a fresh status of the
// replications.
func (t *snapshotTracker) begin(client *kv.Client, status dcp.Status) *snapshotReading {
	r := &snapshotReading{client: client, requests: status.VBucketRequests, live: map[uint16]bool{}, marked: map[uint16]bool{}}
	for _, link := range status.Links {
		for _, vb := range link.Streams {
			_, r.live[vb] = r.requests[vb]
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	r.resets, r.previous = t.ended, t.last
	return r
}

// finish adds the engine's reply to a reading that [snapshotTracker.begin] has started, and keeps
// the reading for comparison with the next one. It also updates the reply in place: a copy's
// CompleteSeqno is raised if an earlier reading proves that the copy has whole snapshots up to a
// higher seqno.
//
// The caller must fetch the status of the replications after the engine has replied.
func (t *snapshotTracker) finish(r *snapshotReading, copies map[uint16]kv.VBucketInfo, status dcp.Status) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := r.previous
	r.previous = nil
	r.copies = copies
	t.last = r
	for vb, now := range copies {
		for _, earlier := range [...]*snapshotReading{before, t.built[vb]} {
			if !t.hasOnlyGrown(vb, earlier, r) {
				continue
			}
			was := earlier.copies[vb]
			now.CompleteSeqno = max(now.CompleteSeqno, was.CompleteSeqno)
			if earlier.live[vb] && earlier.requests[vb] == status.VBucketRequests[vb] {
				if earlier.marked[vb] && was.SnapshotEnd <= now.HighSeqno {
					now.CompleteSeqno = max(now.CompleteSeqno, was.SnapshotEnd)
				}
				r.marked[vb] = earlier.marked[vb] || now.SnapshotEnd > max(was.SnapshotEnd, was.HighSeqno)
			}
		}
		copies[vb] = now
	}
}

// finishBuilt is like [snapshotTracker.finish] for a single copy that a move has just built. It
// only stores the copy's state, for comparison with later readings.
func (t *snapshotTracker) finishBuilt(r *snapshotReading, vb uint16, info kv.VBucketInfo) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.built == nil {
		t.built = map[uint16]*snapshotReading{}
	}
	t.built[vb] = &snapshotReading{client: r.client, resets: r.resets, copies: map[uint16]kv.VBucketInfo{vb: info}}
}

// hasOnlyGrown reports whether a copy is certain to have lost no changes between two readings, for
// example through a restart or a rollback. It returns false if the earlier reading is nil.
func (t *snapshotTracker) hasOnlyGrown(vb uint16, earlier, later *snapshotReading) bool {
	if earlier == nil || later.client == nil || earlier.client != later.client {
		return false
	}
	if r := t.resets[vb]; r != nil && (r.running > 0 || r.last > min(earlier.resets, later.resets) || (r.failed && !earlier.live[vb])) {
		return false
	}
	was, now := earlier.copies[vb], later.copies[vb]
	return was.UUID == now.UUID && was.HighSeqno <= now.HighSeqno
}
