package vbstream

import (
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// An Active is an active copy, and a seqno that it has reached in the history with that UUID.
type Active struct {
	VB    uint16 `json:"vb"`
	UUID  uint64 `json:"uuid"`
	Seqno uint64 `json:"seqno"`
}

// drainBatch is how many copies [Reader.Drain] stops at a time. Their requests fit into a socket's
// buffer, so the reader can send them all before it reads the first response.
const drainBatch = 256

// Drain sets active copies to the dead state, but leaves their replicas' streams open, so that the
// replicas still receive every change. The reader can't be used for anything else afterwards.
//
// SET_VBUCKET can't do that, because it ends the streams, and drops the changes that they haven't
// sent. Only the end of a takeover leaves them open. So Drain plays the consumer of a takeover, and
// throws away what it receives.
func (r *Reader) Drain(actives []Active) error {
	frames := appendControl(nil, "enable_noop", "true") // engines insist on NOOPs
	var failures []error
	for batch := range slices.Chunk(actives, drainBatch) {
		for _, a := range batch {
			request := mcbp.StreamRequest{
				VBucket: a.VB, Flags: mcbp.StreamFlagTakeover,
				VBUUID: a.UUID, Start: a.Seqno, SnapStart: a.Seqno, SnapEnd: a.Seqno, End: ^uint64(0),
			}
			binary.BigEndian.PutUint32(request.Opaque[:], uint32(a.VB)+1) // the engine finds a stream by the opaque of our responses
			frames = request.Append(frames)
		}
		if err := r.write(frames); err != nil {
			return err
		}
		frames = frames[:0]
		for range batch {
			err := r.confirmUntilEnd()
			if isOfOneStream := errors.As(err, new(mcbp.Status)) || errors.As(err, new(*EndedError)); err != nil && !isOfOneStream {
				return err
			}
			failures = append(failures, err)
		}
	}
	return errors.Join(failures...)
}

// confirmUntilEnd confirms each step of the open takeovers, until one of them ends or is refused.
func (r *Reader) confirmUntilEnd() error {
	for deadline := time.Now().Add(r.Timeout); ; {
		f, err := r.next(deadline)
		if err == nil && f != nil && needsResponse(f) {
			err = r.write(mcbp.Response(f, mcbp.StatusSuccess).Append(nil))
		}
		if err == io.EOF { //nolint:errorlint // next returns it as it is
			return nil
		} else if err != nil {
			return err
		}
	}
}

func needsResponse(f mcbp.Frame) bool {
	if f.Opcode() == mcbp.OpDCPSnapshotMarker {
		marker, err := mcbp.ParseSnapshotMarker(f)
		return err == nil && marker.Flags&mcbp.SnapshotAck != 0
	}
	return f.Opcode() == mcbp.OpDCPSetVBucketState
}
