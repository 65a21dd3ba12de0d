package bucketworker

import (
	"sync"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A replica is only complete at the end of a snapshot, and its engine doesn't say where the last whole snapshot in memory ended. So by one reading, a
// replica inside a snapshot is only as complete as its disk, which may be many seconds behind. The previous reading proves more, if it was made on the
// same connection, and so of the same load, and no command since may have deleted the copy or rolled it back:
//
//  1. The replica is still complete where it was then.
//  2. It is complete at the end of the snapshot that it was receiving then, if it has reached that seqno on the same stream. A new stream replaces
//     the rest of a snapshot by a longer one, which leaves out overwritten changes. And until its first marker arrives, the engine still reports the
//     old end. So an end only counts if its marker arrived while the current stream was live.
//
// Both rest on what the engine has applied. What the relay has passed on may still be in a socket's buffer.

// snapshotReading is a reading of the copies, with the state of their streams.
type snapshotReading struct {
	client *kv.Client
	// resets counts the commands that may delete or roll back a copy, and requests the streams that were requested, both before the engine was asked.
	resets   commandCount
	requests uint64
	// live are the vbuckets that had a live stream then, with no request pending on its connection.
	live     map[uint16]bool
	previous *snapshotReading
	copies   map[uint16]kv.VBucketInfo
	// marked are the vbuckets whose newest snapshot marker is from their live stream.
	marked map[uint16]bool
}

// snapshotTracker raises the complete seqnos of replicas to what successive readings prove. It is safe for concurrent use.
type snapshotTracker struct {
	mu     sync.Mutex
	resets commandCount
	// resetFailed means that such a command has failed, and may yet take effect on a copy without a live stream.
	resetFailed bool
	last        *snapshotReading
}

// keepsData reports whether a command neither deletes a copy nor lets one roll back.
func keepsData(command workercmd.Change) bool {
	switch c := command.(type) {
	case workercmd.SetState, workercmd.SetStream, workercmd.EndStreams, workercmd.EnableTraffic, workercmd.Release:
		return true
	case workercmd.ApplyStates:
		return len(c.Delete) == 0
	case workercmd.OpenStreams:
		return c.Resume
	}
	return false
}

// reset must be called before a command that may delete or roll back a copy. Call the returned function with its result.
func (t *snapshotTracker) reset() (ended func(error)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.resets.begun++
	return func(err error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.resets.ended++
		t.resetFailed = t.resetFailed || err != nil
	}
}

// begin starts a reading. It must be called before the engine is asked, with a fresh status of the replications.
func (t *snapshotTracker) begin(client *kv.Client, status dcp.Status) *snapshotReading {
	r := &snapshotReading{client: client, requests: status.StreamRequests, live: map[uint16]bool{}, marked: map[uint16]bool{}}
	for _, link := range status.Links {
		for _, vb := range link.Streams {
			r.live[vb] = link.Backlog == 0
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	r.resets, r.previous = t.resets, t.last
	return r
}

// finish corrects the engine's answer in place, and keeps it for the next reading. status must be from after the answer.
func (t *snapshotTracker) finish(r *snapshotReading, copies map[uint16]kv.VBucketInfo, status dcp.Status) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := r.previous
	r.previous, r.copies, t.last = nil, copies, r
	if before == nil || r.client == nil || before.client != r.client || before.resets != t.resets || t.resets.begun != t.resets.ended {
		return
	}
	for vb, is := range copies {
		was := before.copies[vb]
		if was.UUID != is.UUID || was.HighSeqno > is.HighSeqno || t.resetFailed && !before.live[vb] {
			continue
		}
		is.CompleteSeqno = max(is.CompleteSeqno, was.CompleteSeqno)
		if before.live[vb] && before.requests == status.StreamRequests {
			if before.marked[vb] && was.SnapshotEnd <= is.HighSeqno {
				is.CompleteSeqno = max(is.CompleteSeqno, was.SnapshotEnd)
			}
			r.marked[vb] = before.marked[vb] || is.SnapshotEnd > max(was.SnapshotEnd, was.HighSeqno)
		}
		copies[vb] = is
	}
}
