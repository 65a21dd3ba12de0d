package backup

import (
	"context"
	"iter"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file finds the unreadable documents in a copy. An engine ends a stream at the first document
// that it can't read, but doesn't say which one that is. The last change that arrived doesn't show
// it either, because the engine drops the changes that it had read but not sent yet. What is
// certain is that a stream fails if and only if it starts before the last unreadable document. So a
// binary search over the stream's start finds that document.

// fails reports whether a stream of the tail t fails because of an unreadable document, if it
// starts after the given seqno.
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

// salvage is like read, but gets what it can from a damaged copy. If the stream fails at an
// unreadable document, salvage sets *isPartial, and continues after the last unreadable document.
//
// It also works if the engine can't write the copy's changes to disk, which happens if the index in
// the copy's file is damaged.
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

// flushesFail reports whether a copy can't be written to disk. The sign is that its persisted seqno
// stays below the end of the tail, while the engine's count of failed writes grows. A disk that is
// only slow, or that hangs, causes no failed writes.
func (r *tailReader) flushesFail(ctx context.Context, t workercmd.Tail) bool {
	if r.connect(ctx) != nil { // the reading reports that
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for before := ""; ; {
		failures := "0"
		err := r.queries.Stats(ctx, "disk-failures", func(key, value string) {
			if key == "ep_data_write_failed" {
				failures = value
			}
		})
		if err != nil || failures == "0" {
			return false
		}
		if now, err := r.queries.VBucketSeqno(ctx, t.VB); err != nil || now.Persisted >= t.To {
			return false
		}
		if before != "" && failures != before {
			return true
		}
		before = failures
		timing.Sleep(ctx, time.Second)
	}
}
