package bucketworker

import (
	"maps"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file works out each replica's complete seqno: the end of the last DCP snapshot that it has
// received in full. While a snapshot is arriving, the engine only reports that seqno for the data
// on disk. This may be many seconds old, and is 0 in an ephemeral bucket.
//
// The previous query of the engine gives two better lower bounds:
//
//  1. The replica's complete seqno at that time.
//  2. The end of the snapshot that it was then receiving, if it has since reached that end.
//
// Both bounds require that the engine hasn't restarted, so the two queries must use the same
// connection. The copy also must not have been deleted or rolled back in between.
//
// The second bound also requires that the whole snapshot came over one stream. After a reconnect,
// the engine may briefly report the end of a snapshot that will never be finished.
//
// Frames that we have relayed give no bound, because the engine may not have applied them yet.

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
	// live has the vbuckets that had an open stream, and no pending request for another, just
	// before the engine was queried.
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
// DCP snapshots. While a snapshot is arriving, the engine only reports that seqno for the data on
// disk, so the tracker deduces it by comparing successive queries. It is safe for concurrent use.
type snapshotTracker struct {
	mu     sync.Mutex
	ended  uint64
	resets map[uint16]*copyResets
	last   *snapshotReading
	// The field built holds an extra reading for each ephemeral copy that a move has built, taken
	// just after the build. It may be newer than the last regular query.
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

// reset makes the tracker distrust what it has recorded about the given vbuckets. Call it before a
// command that may delete their copies or roll them back, and call the returned function with the
// command's result.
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

// begin starts a [snapshotReading], which [snapshotTracker.finish] completes. Pass it a fresh
// replication status, and only then query the engine, so that a stream that changes during the
// query is noticed.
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

// finish stores the engine's reply in r, and makes r the latest reading. It raises a copy's
// CompleteSeqno in place if an earlier reading proves a higher value, by the rules at the top of
// this file.
//
// The status must be fetched after the engine's reply, so that it includes any stream that was
// requested during the query.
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
