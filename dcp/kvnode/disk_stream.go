package kvnode

import (
	"errors"

	"github.com/shearpin/shearpin/dcp/kvnode/internal/disk"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file implements DCP streams that were requested with the disk-only flag. As in real engines,
// such a stream first waits until its end seqno has been persisted. It then sends the vbucket's
// persisted items as a single snapshot, and leaves out changes that are only in memory.

func (s *activeStream) isDiskOnly() bool { return s.request.Flags&mcbp.StreamFlagDiskOnly != 0 }

// streamEnd returns the seqno at which the stream requested by r will end. If the copy is a
// replica, the result is at least its high seqno, and at least the end of any snapshot that it is
// still receiving. The caller holds mu.
func (v *vbucket) streamEnd(r mcbp.StreamRequest) uint64 {
	switch {
	case r.Flags&mcbp.StreamFlagDiskOnly != 0:
		r.End = v.persistedSeqno()
	case r.Flags&mcbp.StreamFlagToLatest != 0:
		r.End = v.high
	}
	if v.state == mcbp.VBucketReplica {
		return max(r.End, v.high, v.snapEnd)
	}
	return r.End
}

// captureDisk queues the single snapshot that a disk-only stream sends. It returns false if it has
// queued nothing, for example because the stream's end seqno isn't on disk yet. Other streams use
// [activeStream.capture].
func (s *activeStream) captureDisk() bool {
	v := s.vb
	v.mu.Lock()
	persisted, isAllOnDisk := v.persistedSeqno(), v.persistedSeqno() == v.high
	if persisted < s.request.End && !v.bucket.ephemeral {
		v.mu.Unlock()
		return false
	}
	m := mcbp.SnapshotMarker{
		End: max(persisted, s.request.End), MaxVisible: v.visible,
		HighCompleted: v.durability.highCompleted, HighPrepared: v.durability.highPrepared,
	}
	if isAllOnDisk {
		s.queue = v.items.since(nil, s.captured)
	}
	v.mu.Unlock()
	if !isAllOnDisk && !s.readFile(&m) {
		return false
	}
	s.captured = m.End
	if !s.showsAll() {
		m.End = s.hide(m.End)
	}
	s.backfill.begin(len(s.queue))
	if len(s.queue) == 0 {
		return false
	}
	m.MaxVisible = min(m.MaxVisible, m.End)
	s.mark(m, true)
	return true
}

// readFile reads the vbucket from disk, and queues the items that the stream has yet to send. It
// copies the high prepared and high completed seqnos from disk into the snapshot marker m.
//
// It returns false in two cases:
//   - The read has failed, which ends the stream.
//   - The high seqno on disk differs from m.End, because the flusher is changing the file. The
//     flusher will wake the stream when it is done, and the stream then tries again.
func (s *activeStream) readFile(m *mcbp.SnapshotMarker) bool {
	h, items, err := readCopy(s.vb.bucket.flusher.file, s.vb.id)
	if err != nil {
		reason := mcbp.EndDisconnected
		if errors.As(err, new(*disk.CorruptError)) {
			reason = mcbp.EndBackfillFailed
		}
		s.vb.removeStream(s)
		s.end(reason)
		return false
	}
	if h.High != m.End {
		return false
	}
	m.HighCompleted, m.HighPrepared = h.HighCompleted, h.HighPrepared
	for _, it := range items {
		if it.seqno > s.captured {
			s.queue = append(s.queue, it.entry())
		}
	}
	return true
}

// wakeDiskStreams is called when more of the copy is persisted. The caller holds mu.
func (v *vbucket) wakeDiskStreams() {
	for _, s := range v.streams {
		if s.isDiskOnly() {
			s.notify()
		}
	}
}
