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

// An engine ends a stream at the first document that it can't read, without naming it, and drops
// what it had read but not sent yet. So a stream fails if and only if it starts before the last
// such document, which a binary search finds.

// fails reports whether the rest of a tail after a seqno is unreadable.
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

// lastUnreadable returns the seqno of the last unreadable document of a tail that has one. It is
// known to be no later than limit.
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

// salvage is like read. If the stream fails, it sets isPartial, and continues after the last
// unreadable document. It also reads a copy whose flushes fail, as they do with a damaged index.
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

// flushesFail reports whether a copy is seen to stay behind a tail's end while the engine counts
// failed writes. A disk that is only slow, or hangs, causes none.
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
