package bucketworker

import (
	"context"
	"sync"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// An engine reports the copies of an ephemeral bucket as if their disk had stalled at seqno 0. The worker corrects two things:
//
//   - All that a copy has counts as persisted, as it does for the engine's own SEQNO_PERSISTENCE. A restart never takes only the newest changes: it
//     takes the whole copy, and a missing copy counts as having lost everything.
//   - Inside a snapshot, only the disk shows up to where a replica is complete. Without one, any busy replica would look half built. So it keeps the
//     complete seqno of the last reading, unless it may have been emptied since.

// ephemeralCopies corrects the readings of an ephemeral bucket. It is safe for concurrent use, and the zero value has seen nothing yet.
type ephemeralCopies struct {
	mu sync.Mutex
	// client is the connection that ephemeral and last belong to. A restart of the engine ends it.
	client    *kv.Client
	ephemeral bool
	// resets counts the commands that may empty a copy. last is a reading that began after all of them had ended, or nil.
	resets commandCount
	last   map[uint16]kv.VBucketInfo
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

// reset must be called before a command that may empty a copy. Call the returned function afterwards.
func (e *ephemeralCopies) reset() (ended func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.resets.begun++
	e.last = nil
	return func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.resets.ended++
	}
}

// read calls states, which must use client, and corrects its answer if the bucket is ephemeral. client may be nil.
func (e *ephemeralCopies) read(
	ctx context.Context, client *kv.Client, states func(context.Context) (map[uint16]kv.VBucketInfo, error),
) (map[uint16]kv.VBucketInfo, error) {
	e.mu.Lock()
	known, ephemeral, before := e.client == client, e.ephemeral, e.resets
	e.mu.Unlock()
	copies, err := states(ctx)
	if err != nil || client == nil || !nothingPersisted(copies) {
		return copies, err
	}
	if !known {
		ephemeral = false
		err := client.Stats(ctx, "config", func(key, value string) {
			ephemeral = ephemeral || key == "ep_bucket_type" && value == string(cluster.Ephemeral)
		})
		if err != nil {
			return nil, err
		}
	}
	e.correct(client, ephemeral, before, copies)
	return copies, nil
}

// nothingPersisted reports whether there are changes, and none is on disk. Other buckets needn't be asked for their kind.
func nothingPersisted(copies map[uint16]kv.VBucketInfo) (changed bool) {
	for _, is := range copies {
		if is.PersistedSeqno > 0 {
			return false
		}
		changed = changed || is.HighSeqno > 0
	}
	return changed
}

// correct changes a reading in place. before are the resets at its start.
func (e *ephemeralCopies) correct(client *kv.Client, ephemeral bool, before commandCount, copies map[uint16]kv.VBucketInfo) {
	e.mu.Lock()
	defer e.mu.Unlock()
	undisturbed := before == e.resets && before.begun == before.ended
	last := e.last
	if e.client != client || !undisturbed {
		last = nil
	}
	if e.client, e.ephemeral, e.last = client, ephemeral, nil; !ephemeral {
		return
	}
	for vb, is := range copies {
		if was := last[vb]; was.UUID == is.UUID && was.HighSeqno <= is.HighSeqno {
			is.CompleteSeqno = max(is.CompleteSeqno, was.CompleteSeqno)
		}
		is.PersistedSeqno = is.HighSeqno
		copies[vb] = is
	}
	if undisturbed {
		e.last = copies
	}
}
