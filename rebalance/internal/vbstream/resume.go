package vbstream

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Resume makes dead copies active without beginning a new branch of their histories. It takes each
// copy's failover log, and returns the status of each copy that the engine has refused. The
// reader's connection must be a consumer's, and can't be used for anything else afterwards.
//
// SET_VBUCKET always begins a branch. Only the end of a takeover doesn't. So Resume plays the
// producer of a takeover that has no changes to send.
//
// The caller must know that no other copy has continued those histories. Nothing would show that
// the copies have diverged.
func (r *Reader) Resume(logs map[uint16][]mcbp.FailoverEntry) (refused map[uint16]error, err error) {
	refused = map[uint16]error{}
	for batch := range slices.Chunk(slices.Sorted(maps.Keys(logs)), drainBatch) {
		var frames []byte
		for _, vb := range batch {
			add := mcbp.AddStream{VBucket: vb, Flags: mcbp.StreamFlagTakeover}
			binary.BigEndian.PutUint32(add.Opaque[:], uint32(vb))
			frames = add.Append(frames)
		}
		if err := r.write(frames); err != nil {
			return nil, err
		}
		t := takeovers{logs: logs, open: len(batch), streams: map[uint16]mcbp.Opaque{}, refused: refused}
		for deadline := time.Now().Add(r.Timeout); t.open > 0; {
			f, err := r.read(deadline)
			if err != nil {
				return nil, err
			}
			if answer := t.handle(f); answer != nil {
				if err := r.write(answer); err != nil {
					return nil, err
				}
			}
		}
	}
	return refused, nil
}

// takeovers is the producer's side of the takeovers in one batch of [Reader.Resume].
type takeovers struct {
	logs map[uint16][]mcbp.FailoverEntry
	// open counts the takeovers that haven't ended.
	open int
	// streams has the opaque that the consumer has chosen for each stream.
	streams map[uint16]mcbp.Opaque
	refused map[uint16]error
}

// handle takes a frame from the consumer, and returns the frame to send back, or nil.
func (t *takeovers) handle(f mcbp.Frame) []byte {
	opaque := f.Opaque()
	switch f.Opcode() {
	case mcbp.OpDCPControl, mcbp.OpGetErrorMap:
		return mcbp.Response(f, mcbp.StatusSuccess).Append(nil)
	case mcbp.OpDCPStreamReq:
		t.streams[f.VBucket()] = opaque
		return mcbp.StreamRequestAnswer{Opaque: opaque, Log: t.logs[f.VBucket()]}.Append(nil)
	case mcbp.OpDCPAddStream:
		vb := uint16(binary.BigEndian.Uint32(opaque[:]))
		if f.Status() == mcbp.StatusSuccess {
			return mcbp.SetVBucketState{VBucket: vb, Opaque: t.streams[vb], State: mcbp.VBucketActive}.Append(nil)
		}
		t.end(vb, f.Status())
	case mcbp.OpDCPSetVBucketState:
		for vb, stream := range t.streams {
			if stream == opaque {
				t.end(vb, f.Status())
			}
		}
	default: // such as an acknowledgement, which needs no answer
	}
	return nil
}

func (t *takeovers) end(vb uint16, status mcbp.Status) {
	t.open--
	delete(t.streams, vb)
	if status != mcbp.StatusSuccess {
		t.refused[vb] = status
	}
}
