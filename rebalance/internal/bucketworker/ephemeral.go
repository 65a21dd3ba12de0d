package bucketworker

import (
	"context"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// An ephemeral bucket has no disk, so an engine reports a persisted seqno of 0 for its copies, as
// if their disk had stalled. The worker instead treats all changes in such a copy as persisted, as
// the engine's own SEQNO_PERSISTENCE does.
//
// That is safe because a restart can't leave such a copy with only its older changes. It loses the
// whole copy, and a missing copy is known to have lost everything.

// bucketKind caches whether the bucket on a connection is ephemeral. The value can't become stale,
// because a restart of the engine closes the connection.
type bucketKind struct {
	client    *kv.Client
	ephemeral bool
}

// ephemeralCopies corrects the readings of an ephemeral bucket. It is safe for concurrent use.
type ephemeralCopies struct{ known atomic.Pointer[bucketKind] }

// correct raises the persisted seqnos in a reading of the copies to their high seqnos, if the
// bucket is ephemeral. The argument client is the connection that the reading came from. If it is
// nil, nothing is corrected.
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
		kind = &bucketKind{client: client}
		err := client.Stats(ctx, "config", func(key, value string) {
			kind.ephemeral = kind.ephemeral || (key == "ep_bucket_type" && value == string(cluster.Ephemeral))
		})
		if err != nil {
			return false, err
		}
		e.known.Store(kind)
	}
	return kind.ephemeral, nil
}

// noteBuilt reads the state of an ephemeral copy that a move has just built, and gives it to the
// [snapshotTracker]. The argument reached is the seqno that the move has waited for.
//
// The tracker needs an earlier reading to prove how complete a copy is. The next regular poll may
// come too late to provide one: by then the copy may have been added to the map, and its active may
// have been lost.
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
		// The copy is only known to be complete up to the seqno that the move has waited for. It
		// may not be complete up to info.High, because the next snapshot may begin while the engine
		// puts its answer together.
		w.snapshots.finishBuilt(reading, vb, kv.VBucketInfo{UUID: info.UUID, HighSeqno: info.High, CompleteSeqno: reached})
	}
	return err
}

// nothingPersisted reports whether the copies have changes, none of which is on disk. Only in that
// case does the engine need to be asked whether the bucket is ephemeral.
func nothingPersisted(copies map[uint16]kv.VBucketInfo) (changed bool) {
	for _, info := range copies {
		if info.PersistedSeqno > 0 {
			return false
		}
		changed = changed || info.HighSeqno > 0
	}
	return changed
}
