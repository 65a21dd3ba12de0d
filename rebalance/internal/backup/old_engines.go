package backup

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
)

// An engine before 7.6.4 leaves a document that it can't read out of a stream, and ends the stream
// as if it were complete. It does list the document in a stream of keys, for which it reads no
// values. So a backup from such an engine compares the two streams.

// maySkip reports whether the node at addr may leave documents out of its streams. It fails if the
// node doesn't admit clients, unless [Schedule].Unadmitted allows that.
func (b *bucket) maySkip(ctx context.Context, m *route.Map, addr string) (skips bool, err error) {
	if b.readsUnadmitted {
		m = nil // a restarted engine may have no map to compare with
	}
	err = b.routes.Attempt(ctx, m, addr, func(ctx context.Context, node *kv.Client) error {
		answer, err := node.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpVersion})
		skips = err == nil && !b.ephemeral && vbstream.SkipsUnreadable(string(answer.Value()))
		return err
	})
	return skips, err
}

var errMaybeSkipped = errors.New("the engine seems to have left documents out")

// skipCheck finds the documents that are missing from the streams of one vbucket.
type skipCheck struct {
	// suspects has the seqnos that an earlier stream lacked. A write between the two streams can
	// look like a skipped document, so a document only counts as unreadable if it is missing twice.
	suspects []uint64
}

// checked passes a stream of documents on, and then compares it with a stream of keys for the same
// request. It ends with an error if documents are missing.
func (s *skipCheck) checked(docs, keys iter.Seq2[mcbp.Frame, error]) iter.Seq2[mcbp.Frame, error] {
	return func(yield func(mcbp.Frame, error) bool) {
		var sent streamSeqnos
		for f, err := range docs {
			if err == nil {
				err = sent.take(f)
			}
			if !yield(f, err) || err != nil {
				return
			}
		}
		if sent.end == 0 { // nothing has changed
			return
		}
		if err := s.compare(sent, keys); err != nil {
			yield(nil, err)
		}
	}
}

func (s *skipCheck) compare(sent streamSeqnos, keys iter.Seq2[mcbp.Frame, error]) error {
	var listed streamSeqnos
	for f, err := range keys {
		if err == nil {
			err = listed.take(f)
		}
		if err != nil {
			return fmt.Errorf("listing its keys: %s", err.Error()) // a rollback of this stream is no reason for a full backup
		}
	}
	missing := slices.DeleteFunc(listed.changes, func(seqno uint64) bool {
		_, wasSent := slices.BinarySearch(sent.changes, seqno)
		_, isSuspect := slices.BinarySearch(s.suspects, seqno)
		return wasSent || seqno > sent.end || (s.suspects != nil && !isSuspect)
	})
	switch {
	case len(missing) == 0:
		return nil
	case s.suspects == nil:
		s.suspects = missing
		return errMaybeSkipped
	}
	return permanentError{fmt.Errorf("the engine can't read %d of its documents from disk, and has left them out", len(missing))}
}

// streamSeqnos has the seqnos of the changes in a stream, in order, and the end of its last
// snapshot.
type streamSeqnos struct {
	changes []uint64
	end     uint64
}

func (s *streamSeqnos) take(f mcbp.Frame) error {
	if f.Opcode() == mcbp.OpDCPSnapshotMarker {
		marker, err := mcbp.ParseSnapshotMarker(f)
		s.end = marker.End
		return err
	}
	var at position
	isChange, err := at.advance(f)
	if isChange {
		s.changes = append(s.changes, at.Seqno)
	}
	return err
}
