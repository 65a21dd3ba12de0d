package vbstream

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file reads a copy that may be a replica, in a way that can't harm its engine even if the
// reader freezes.
//
// An ordinary DCP stream isn't safe, because it holds a cursor in the engine's checkpoints:
//   - If cursor dropping is disabled, the checkpoints pile up behind a slow reader, until the
//     engine refuses all writes.
//   - If it is enabled, a replica can crash. It sends its data from disk and from memory as one
//     snapshot. A dropped cursor makes it start a second backfill inside that snapshot, which fails
//     an assertion.
//
// So this file normally uses disk-only streams, which have no cursor. They have two drawbacks. They
// only carry persisted changes. And a replica that is in the middle of a snapshot sends nothing
// until it has persisted all of that snapshot. The reader therefore waits for the copy's disk
// before it requests the stream.
//
// The tests for all this are in test/engine/disk_only_test.go.

const (
	queryTimeout = 30 * time.Second
	// persistenceTimeout limits one request to wait for a seqno to be persisted. An engine gives up
	// on such a request after 30 s and says so. This timeout is longer, so that we get that answer.
	persistenceTimeout = 40 * time.Second
)

// ErrNotPersisted means that a copy can't be read, because its latest changes don't reach the disk.
var ErrNotPersisted = errors.New("its latest changes are not being persisted; the disk may be full or hung")

// Engine is an ordinary connection to the bucket that a [Reader] streams from.
type Engine interface {
	VBucketSeqno(ctx context.Context, vb uint16) (kv.SeqnoInfo, error)
	SeqnoPersistence(ctx context.Context, vb uint16, seqno uint64) error
}

// Part is the changes of a copy after the seqno From, up to To.
type Part struct {
	VB uint16
	// UUID is the vbucket UUID of the history that includes the starting seqno, [Part].From. It
	// isn't needed if that seqno is 0.
	UUID     uint64
	From, To uint64
	// IsIdle means that the copy receives no changes, so its open snapshot will never be complete.
	IsIdle bool
	// CannotFlush means that the engine fails to write the copy's changes to disk, so there is no
	// point in waiting for them to be persisted.
	CannotFlush bool
}

// Copy streams the changes that a vbucket has in a range of seqnos. Unlike [Reader.Stream], it is
// safe to use on a replica.
//
// A successful stream includes every key that changed in the range. Each document is at least as
// new as it was at seqno part.To. Only purged tombstones are missing, and the unreadable documents
// that some engines skip (see [SkipsUnreadable]).
//
// Unless part.CannotFlush is set, Copy first uses the given [Engine] to wait for the changes to be
// persisted. ctx applies to that wait, but not to the stream.
func (r *Reader) Copy(ctx context.Context, engine Engine, part Part) iter.Seq2[mcbp.Frame, error] {
	request := mcbp.StreamRequest{
		VBucket: part.VB, Flags: mcbp.StreamFlagIgnorePurged,
		VBUUID: part.UUID, Start: part.From, SnapStart: part.From, SnapEnd: part.From, End: part.To,
	}
	return func(yield func(mcbp.Frame, error) bool) {
		if part.From >= part.To {
			return
		}
		if part.CannotFlush {
			r.readUnflushed(request, yield)
			return
		}
		switch isCutOff, err := awaitPersistence(ctx, engine, part); {
		case err != nil:
			yield(nil, err)
		case isCutOff:
			r.readCutOff(request, yield)
		default:
			r.readDisk(request, yield)
		}
	}
}

// awaitPersistence waits until a copy has persisted all the changes that it has now. If the copy is
// in the middle of a snapshot, it normally waits for the whole snapshot too.
//
// But the snapshot will never be complete if the copy has stopped replicating (see [Part].IsIdle).
// awaitPersistence then only waits for the part that has arrived, and returns true.
func awaitPersistence(ctx context.Context, engine Engine, part Part) (isCutOff bool, err error) {
	query := func() (kv.SeqnoInfo, error) {
		ctx, cancel := context.WithTimeout(ctx, queryTimeout)
		defer cancel()
		return engine.VBucketSeqno(ctx, part.VB)
	}
	now, err := query()
	if err != nil {
		return false, err
	}
	if now.High < part.To {
		return false, fmt.Errorf("the copy has gone back from seqno %d to %d", part.To, now.High)
	}
	goal := max(now.High, now.SnapshotEnd)
	if isCutOff = part.IsIdle && goal > now.High; isCutOff {
		goal = now.High
	}
	for now.Persisted < goal { // ephemeral buckets report 0, but answer the request
		waiting, cancel := context.WithTimeout(ctx, persistenceTimeout)
		err := engine.SeqnoPersistence(waiting, part.VB, goal)
		isLate := waiting.Err() != nil && ctx.Err() == nil
		cancel()
		if err != nil && isLate {
			return false, ErrNotPersisted
		}
		if !errors.Is(err, mcbp.StatusTemporaryFailure) {
			return isCutOff, err
		}
		before := now.Persisted
		if now, err = query(); err != nil {
			return false, err
		}
		switch {
		case now.Persisted > before:
		case now.High < goal && (now.Persisted == now.High || now.Persisted == 0):
			return false, fmt.Errorf("the copy has only received its snapshot up to seqno %d of %d", now.High, goal)
		default:
			return false, ErrNotPersisted
		}
	}
	return isCutOff, nil
}

// readDisk reads a disk-only stream, and fails if the stream stops short of the requested end
// seqno. That can happen because the engine sends whatever is on disk, regardless of the requested
// end.
func (r *Reader) readDisk(request mcbp.StreamRequest, yield func(mcbp.Frame, error) bool) {
	request.Flags |= mcbp.StreamFlagDiskOnly
	end := request.Start
	for f, err := range r.Stream(request) {
		// Take the end from the snapshot marker, because even a complete stream may have no change
		// with exactly the requested seqno.
		if err == nil && f.Opcode() == mcbp.OpDCPSnapshotMarker {
			var marker mcbp.SnapshotMarker
			marker, err = mcbp.ParseSnapshotMarker(f)
			end = marker.End
		}
		if !yield(f, err) || err != nil {
			return
		}
	}
	if end < request.End {
		yield(nil, fmt.Errorf("the stream has ended at seqno %d instead of %d", end, request.End))
	}
}

// readCutOff reads a copy whose replication stopped in the middle of a snapshot. A disk-only stream
// would send nothing, so it uses an ordinary stream, and stops reading at the requested end.
//
// The stream stays open, and keeps a cursor in the engine's checkpoints. That is safe because the
// copy receives no more changes: the cursor can neither hold up new checkpoints, nor fall behind
// and be dropped.
func (r *Reader) readCutOff(request mcbp.StreamRequest, yield func(mcbp.Frame, error) bool) {
	for f, err := range r.Stream(request) {
		if !yield(f, err) || err != nil || seqnoOf(f) >= request.End {
			return
		}
	}
}

// readUnflushed reads a copy whose latest changes can't be persisted. A disk-only stream would lack
// those changes, so it uses an ordinary stream. That stream's cursor costs no extra memory, because
// the engine has to keep unpersisted checkpoints anyway.
func (r *Reader) readUnflushed(request mcbp.StreamRequest, yield func(mcbp.Frame, error) bool) {
	// If the disk recovers, the flusher may overtake this stream, and the engine could drop the
	// stream's cursor. Forbid that, because it can crash a replica: see the top of this file.
	if err := r.write(appendControl(nil, "supports_cursor_dropping", "false")); err != nil {
		yield(nil, err)
		return
	}
	r.readCutOff(request, yield)
}

// seqnoOf returns the seqno of a DCP message that advances its stream, such as a mutation. It
// returns 0 for any other message.
func seqnoOf(f mcbp.Frame) uint64 {
	switch f.Opcode() {
	case mcbp.OpDCPMutation, mcbp.OpDCPDeletion, mcbp.OpDCPExpiration, mcbp.OpDCPSystemEvent, mcbp.OpDCPSeqnoAdvanced:
		if extras := f.Extras(); len(extras) >= 8 {
			return binary.BigEndian.Uint64(extras)
		}
	}
	return 0
}
