package backup

import (
	"context"
	"iter"
	"time"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file finds the unreadable documents in a copy of a vbucket.
//
// Since 7.6.4, an engine ends a DCP stream when it hits a document that it can't read, but doesn't
// say which one. The last change received is no clue either, because the engine discards the
// changes that it had read but not yet sent. However, a stream fails if and only if an unreadable
// document comes after its start seqno. So a binary search over the start seqno finds the last
// unreadable document.

// fails streams a copy from just after the given seqno up to t.To, and reports whether the stream
// fails because of an unreadable document.
func (r *tailReader) fails(ctx context.Context, t workercmd.Tail, after uint64) (bool, error) {
	t.From = after
	for _, err := range r.read(ctx, t) {
		if vbstream.IsUnreadable(err) {
			return true, nil
		} else if err != nil {
			return false, err
		}
	}
	return false, nil
}

// lastUnreadable returns the seqno of the last unreadable document in the range of changes that t
// describes. The caller must know that there is such a document, and that its seqno is no higher
// than the argument limit.
func (r *tailReader) lastUnreadable(ctx context.Context, t workercmd.Tail, limit uint64) (uint64, error) {
	for before := t.From; before+1 < limit; {
		middle := before + (limit-before)/2
		switch fails, err := r.fails(ctx, t, middle); {
		case err != nil:
			return 0, err
		case fails:
			before = middle
		default:
			limit = middle
		}
	}
	return limit, nil
}

// salvage is like [tailReader.read], but rescues what it can from a damaged copy. If the stream
// fails at an unreadable document, salvage skips ahead to just after the last unreadable document,
// and sets *isPartial.
//
// It also copes with a copy whose changes the engine can't write to disk, as happens when the index
// in the copy's file is damaged.
func (r *tailReader) salvage(ctx context.Context, t workercmd.Tail, isPartial *bool) iter.Seq2[mcbp.Frame, error] {
	return func(yield func(mcbp.Frame, error) bool) {
		r.cannotFlush = r.flushesFail(ctx, t)
		defer func() { r.cannotFlush = false }()
		hasFailed := false
		for f, err := range r.read(ctx, t) {
			if hasFailed = vbstream.IsUnreadable(err); !hasFailed && !yield(f, err) {
				return
			}
		}
		if !hasFailed {
			return
		}
		*isPartial = true
		var err error
		if t.From, err = r.lastUnreadable(ctx, t, t.To); err != nil {
			yield(nil, err)
		} else if t.From < t.To {
			r.read(ctx, t)(yield)
		}
	}
}

// flushesFail reports whether the engine is failing to write a copy's changes to disk. It concludes
// this if the copy's persisted seqno stays below t.To, while the engine's count of failed writes
// keeps growing. A disk that is merely slow, or that hangs, doesn't raise that count.
func (r *tailReader) flushesFail(ctx context.Context, t workercmd.Tail) bool {
	if r.connect(ctx) != nil { // the reading reports that
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for before := uint64(0); ; {
		stats, err := stat.Read(ctx, r.queries, "disk-failures")
		failures := stats.Uint(stat.FailedWrites)
		if err != nil || failures == 0 {
			return false
		}
		if now, err := r.queries.VBucketSeqno(ctx, t.VB); err != nil || now.Persisted >= t.To {
			return false
		}
		if before != 0 && failures != before {
			return true
		}
		before = failures
		timing.Sleep(ctx, time.Second)
	}
}
