package bucketworker

import (
	"context"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
)

// An ephemeral bucket has no disk, so the engine reports a persisted seqno of 0 for its copies,
// which looks like a stalled disk. The worker hides this by treating all changes in such a copy as
// persisted, as the engine's own SEQNO_PERSISTENCE command does.
//
// That is safe. The persisted seqno normally matters because a restart may silently take a copy
// back to it. But a restart destroys an ephemeral copy altogether, and a missing copy is known to
// have lost everything.

// bucketKind caches whether the bucket on a connection is ephemeral. The value can't become stale,
// because a restart of the engine closes the connection.
type bucketKind struct {
	client    *kv.Client
	ephemeral bool
}

// ephemeralCopies makes the copies of an ephemeral bucket look fully persisted, by adjusting the
// seqnos that the engine reports. It is safe for concurrent use.
type ephemeralCopies struct{ known atomic.Pointer[bucketKind] }

// correct overwrites each copy's persisted seqno with its high seqno if the bucket is ephemeral, so
// that the lack of a disk doesn't look like a stalled disk.
//
// The client must be the connection that the copies were read on. With a nil client, the bucket's
// type can't be queried, and nothing changes.
func (e *ephemeralCopies) correct(ctx context.Context, client *kv.Client, copies map[uint16]kv.VBucketInfo) error {
	if client == nil || !nothingPersisted(copies) {
		return nil
	}
	ephemeral, err := e.isEphemeral(ctx, client)
	if ephemeral {
		for vb, info := range copies {
			info.PersistedSeqno = info.HighSeqno
			copies[vb] = info
		}
	}
	return err
}

func (e *ephemeralCopies) isEphemeral(ctx context.Context, client *kv.Client) (bool, error) {
	kind := e.known.Load()
	if kind == nil || kind.client != client {
		config, err := stat.Read(ctx, client, "config", stat.BucketType)
		if err != nil {
			return false, err
		}
		kind = &bucketKind{client: client, ephemeral: config.IsDiskless()}
		e.known.Store(kind)
	}
	return kind.ephemeral, nil
}

// noteBuilt tells the [snapshotTracker] that a move has just built an ephemeral copy, which is
// complete up to the given seqno.
//
// The engine can't tell us this later, while the copy is in the middle of a snapshot. A failover
// before the next regular poll would then treat the copy as empty.
func (w *worker) noteBuilt(ctx context.Context, vb uint16, reached uint64) error {
	ctx, cancel := context.WithTimeout(ctx, w.Limits.Query)
	defer cancel()
	client, err := w.nodes.main.Client(ctx)
	if err != nil {
		return err
	}
	if ephemeral, err := w.ephemeral.isEphemeral(ctx, client); !ephemeral {
		return err
	}
	reading := w.snapshots.begin(client, dcp.Status{})
	info, err := client.VBucketSeqno(ctx, vb)
	if err == nil && info.SnapshotEnd == 0 && info.High >= reached {
		// Don't record info.High as complete. It may belong to a new snapshot that began while the
		// engine was assembling its reply.
		w.snapshots.finishBuilt(reading, vb, kv.VBucketInfo{UUID: info.UUID, HighSeqno: info.High, CompleteSeqno: reached})
	}
	return err
}

// nothingPersisted reports whether the copies have changes, but none on disk. It is a cheap first
// test of whether the bucket may be ephemeral.
func nothingPersisted(copies map[uint16]kv.VBucketInfo) (changed bool) {
	for _, info := range copies {
		if info.PersistedSeqno > 0 {
			return false
		}
		changed = changed || info.HighSeqno > 0
	}
	return changed
}
