package kvnode

import (
	"errors"

	"github.com/shearpin/shearpin/dcp/kvnode/internal/disk"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file serves disk-only streams. As in engines, such a stream waits until its end is
// persisted, and then sends the whole file as one snapshot, without what is only in memory.

func (s *activeStream) isDiskOnly() bool { return s.request.Flags&mcbp.StreamFlagDiskOnly != 0 }

// streamEnd returns the seqno at which a requested stream ends. A replica never ends one before the
// end of its open snapshot. The caller holds mu.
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

// captureDisk is [activeStream.capture] for a disk-only stream.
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

// readFile reads the vbucket from disk, queues the items that the stream has yet to send, and fills
// in the durability seqnos of their snapshot marker m.
//
// It returns false if the read fails, which ends the stream. It also returns false if the high
// seqno on disk differs from m.End. The flusher is then changing the file, and will wake the stream
// again.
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
