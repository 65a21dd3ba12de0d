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

// snapshotReading is a reading of some copies, with the state of their streams.
type snapshotReading struct {
	client *kv.Client
	// The field resets counts the commands that have finished so far and may have deleted or rolled
	// back a copy: see [copyResets]. The field requests counts the stream requests of each vbucket.
	// Both counts are taken before the engine is queried.
	resets   uint64
	requests map[uint16]uint64
	// live are the vbuckets that had a live stream when the reading began, and no pending request
	// for another stream.
	live     map[uint16]bool
	previous *snapshotReading
	copies   map[uint16]kv.VBucketInfo
	// marked records the vbuckets whose newest snapshot marker is known to have arrived on their
	// current live stream, rather than on an earlier one.
	marked map[uint16]bool
}

// copyResets tracks the resets of one copy: the commands that may delete it or roll it back.
type copyResets struct {
	running int
	// The field last tells when this copy's latest reset finished, relative to other events. The
	// tracker counts the finished resets of all copies, and this field has the value of that count
	// just after the reset.
	last uint64
	// failed means that a command to delete or roll back the copy has failed, for example by a
	// timeout. The engine may still carry that command out later, unless the copy has had a live
	// stream since.
	failed bool
}

// snapshotTracker works out up to which seqno each replica is complete, by comparing successive
// readings. That seqno may be higher than a single reading could prove. It is safe for concurrent
// use.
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

// finish completes the reading r with copies, the engine's answer. Wherever an earlier reading
// proves that a copy is complete up to a higher seqno, finish raises its CompleteSeqno in place. It
// keeps the answer for comparison with the next reading.
//
// The argument status is the status of the replications, and must have been read after the engine
// answered.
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

// hasOnlyGrown reports whether the copy of vb still contains every change that it had at the
// earlier reading, which may be nil.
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
