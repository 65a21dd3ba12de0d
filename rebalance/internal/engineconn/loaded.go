package engineconn

import (
	"context"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file finds out the last seqno that each active copy had on disk when a restarted engine
// loaded it. The copy's high seqno may already be higher, for example because creating a collection
// takes a seqno.
//
// The answer comes from the first of these sources that is available:
//
//   - The start of the copy's first checkpoint. A few new collections can push it out of memory.
//   - A seqno that we saved before sending a collections manifest.
//   - The newest entry of the failover log. This is exact if the warm-up added the entry, as it
//     does after a crash. Otherwise it may be too low.
//
// An answer that is too low is safe, because it can't make the copy seem to have changes that it
// has lost.

// LoadedSeqnos returns, for each active copy, the last seqno that was in its file when the engine
// loaded it. If the exact seqno can no longer be determined, it returns a lower one. The result is
// nil if the engine doesn't offer checkpoint statistics, from which the seqnos are derived.
//
// The connection must come from [KV].Pin, and the states of the copies must have been read over it,
// so that no restart can fall between the reads.
func LoadedSeqnos(ctx context.Context, bucket KV, copies map[uint16]kv.VBucketInfo) (loaded map[uint16]uint64, err error) {
	loaded, err = firstCheckpoints(ctx, bucket, copies)
	if err == nil {
		err = correctDisplaced(ctx, bucket, copies, loaded)
	}
	if err == nil {
		err = correctInsideSnapshots(ctx, bucket, copies, loaded)
	}
	if NotOffered(err) {
		err = nil
	}
	return loaded, err
}

// firstCheckpoints returns, for each active copy, the start seqno of the first checkpoint that the
// engine created after loading the bucket. The seqno is 0 if the engine has since removed that
// checkpoint from memory.
func firstCheckpoints(ctx context.Context, bucket KV, copies map[uint16]kv.VBucketInfo) (starts map[uint16]uint64, err error) {
	err = bucket.Stats(ctx, "checkpoint", func(key, value string) {
		vb, name, ok := stat.CutVBucket(key)
		if !ok || !strings.HasSuffix(name, ":snap_start") || copies[vb].State != mcbp.VBucketActive {
			return
		}
		if starts == nil {
			starts = map[uint16]uint64{}
		}
		seqno, err := strconv.ParseUint(value, 10, 64)
		if err != nil || name != "id_1:snap_start" {
			seqno = 0
		}
		starts[vb] = max(starts[vb], seqno)
	})
	return starts, err
}

// correctDisplaced fills in the seqnos that [firstCheckpoints] has left at 0, because the copy's
// first checkpoint is no longer in memory. It prefers a seqno that was saved while the checkpoint
// still existed, and falls back on the newest entry in the copy's failover log.
func correctDisplaced(ctx context.Context, bucket KV, copies map[uint16]kv.VBucketInfo, loaded map[uint16]uint64) error {
	var remembered map[uint16]uint64
	if s, ok := bucket.(sessionKV); ok {
		remembered = s.rememberedSeqnos()
	}
	suspects := map[string]uint16{}
	for vb, seqno := range loaded {
		switch earlier, known := remembered[vb]; {
		case seqno > 0 || copies[vb].HighSeqno == 0:
		case known:
			loaded[vb] = earlier
		default:
			suspects[stat.OfVBucket(vb, "0:seq")] = vb // the newest entry of the failover log
		}
	}
	if len(suspects) == 0 {
		return nil
	}
	return bucket.Stats(ctx, "failovers", func(key, value string) {
		vb, ok := suspects[key]
		if seqno, err := strconv.ParseUint(value, 10, 64); ok && err == nil {
			loaded[vb] = seqno
		}
	})
}

// correctInsideSnapshots handles replicas that were promoted in the middle of a DCP snapshot, and
// have taken no write since. For these, [firstCheckpoints] returns the start of the snapshot
// instead of the last seqno on disk, so this function substitutes the persisted seqno.
func correctInsideSnapshots(ctx context.Context, bucket KV, copies map[uint16]kv.VBucketInfo, loaded map[uint16]uint64) error {
	suspects := map[string]uint16{}
	for vb, seqno := range loaded {
		if seqno < copies[vb].PersistedSeqno {
			suspects[stat.OfVBucket(vb, "last_persisted_snap_start")] = vb
		}
	}
	if len(suspects) == 0 {
		return nil
	}
	return bucket.Stats(ctx, "vbucket-seqno", func(key, value string) {
		if vb, ok := suspects[key]; ok && value == strconv.FormatUint(loaded[vb], 10) {
			// The file still ends in the DCP snapshot in which it was loaded. A new write would
			// have begun another snapshot, so the persisted seqno hasn't changed since then.
			loaded[vb] = copies[vb].PersistedSeqno
		}
	})
}

// bucketOn identifies a bucket on a node.
type bucketOn struct{ node, bucket string }

// loadedSeqnos is a saved result of [LoadedSeqnos]. It also has the ID of the load of the bucket
// that it describes, because it is no longer valid once the bucket has been loaded again.
type loadedSeqnos struct {
	incarnation string
	seqnos      map[uint16]uint64
}

// SetManifest sends a collections manifest to the engine.
//
// After a restart, that has a side effect. [LoadedSeqnos] uses each copy's first checkpoint to tell
// what the copy had on disk, and creating collections can push that checkpoint out of memory. So if
// the bucket's traffic isn't enabled yet, SetManifest first calls LoadedSeqnos, and saves the
// result for later calls.
func (s sessionKV) SetManifest(ctx context.Context, m kv.Manifest) (err error) {
	if s.pinned, err = s.Client(ctx); err != nil {
		return err
	}
	if err := s.rememberSeqnos(ctx); err != nil {
		return err
	}
	return s.pinned.SetManifest(ctx, m)
}

func (s sessionKV) rememberSeqnos(ctx context.Context) error {
	_, incarnation, err := s.Pin(ctx)
	if err != nil || incarnation == "" {
		return err
	}
	if admits, err := s.Admits(ctx); err != nil || admits {
		return err
	}
	copies, err := s.VBucketStates(ctx)
	if err != nil {
		return err
	}
	seqnos, err := LoadedSeqnos(ctx, s, copies)
	if err == nil {
		s.owner.loaded.Store(bucketOn{s.node, s.bucket}, loadedSeqnos{incarnation, seqnos})
	}
	return err
}

// rememberedSeqnos returns the result of [LoadedSeqnos] that [sessionKV.SetManifest] has saved for
// this bucket and node. It returns nil if nothing was saved, or if the engine may have reloaded the
// bucket since.
func (s sessionKV) rememberedSeqnos() map[uint16]uint64 {
	found, _ := s.owner.loaded.Load(bucketOn{s.node, s.bucket})
	loaded, _ := found.(loadedSeqnos)
	if known := s.incarnation.Load(); known == nil || *known != (knownIncarnation{s.pinned, loaded.incarnation}) {
		return nil
	}
	return loaded.seqnos
}
