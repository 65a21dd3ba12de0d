package engine

import (
	"context"
	"errors"
	"iter"
	"sync"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/verify"
)

const (
	// pageSize is the maximum number of documents in an answer, maxReaders the maximum number of
	// copies being read at once.
	pageSize   = 1000
	maxReaders = 16
	// noMorePages is a special page number: asking for this page closes the reader.
	noMorePages = 0
)

// reader reads the documents of a vbucket copy for a manager, which fetches them one [page] at a
// time.
type reader struct {
	next func() (verify.Document, error, bool)
	end  func()

	mu sync.Mutex
	// number is the number of the page that was sent last. That page is kept, so that it can be
	// sent again if the answer gets lost.
	number uint64
	last   page
}

// errReader means that an agent has closed the reader, because it restarted or the next page was
// not requested in time.
var errReader = errors.New("the agent has stopped reading the copy")

// documents returns one page of the documents of a copy. If q.Connection is 0, it opens a new
// [reader] for the copy, and returns the first page. Otherwise it returns the page q.Page from the
// reader with that ID.
//
// A reader stays open if the connection to the manager breaks, so that the manager can ask for the
// same page again.
func (e *Engine) documents(ctx context.Context, bucket string, q Question) (any, error) {
	if q.Connection == 0 {
		r, err := e.read(ctx, Copy{Bucket: bucket, VB: q.VB, End: q.Seqno, Values: q.Values, OnlyKeys: q.OnlyKeys})
		if err != nil {
			return nil, err
		}
		more, err := r.nextPage()
		if err != nil || !more {
			r.end()
			return r.last, err
		}
		r.last.Reader, err = e.readers.Put(r)
		return r.last, err
	}
	r, done, found := e.readers.Use(q.Connection)
	if !found {
		return nil, errReader
	}
	defer done()
	r.mu.Lock()
	defer r.mu.Unlock()
	if q.Page == noMorePages {
		e.readers.Drop(q.Connection)
		return page{}, nil
	}
	if q.Page == r.number {
		return r.last, nil
	}
	if q.Page != r.number+1 {
		return nil, errReader
	}
	more, err := r.nextPage()
	if err != nil || !more {
		e.readers.Drop(q.Connection)
		return r.last, err
	}
	r.last.Reader = q.Connection
	return r.last, nil
}

// read opens a reader for the documents of a copy. ctx only limits the opening. The reader stays
// open after ctx has ended, so that later requests can read further pages.
func (e *Engine) read(ctx context.Context, of Copy) (*reader, error) {
	life, end := context.WithCancel(e.life)
	stop := context.AfterFunc(ctx, end)
	queries := pooled{e.connections, of.Bucket}
	all, done, err := e.producers.documents(life, e.Endpoint(), queries, of) //nolint:contextcheck // it outlives the request
	if !stop() && err == nil {
		done()
		err = context.Cause(ctx)
	}
	if err != nil {
		end()
		return nil, err
	}
	next, halt := iter.Pull2(all)
	return &reader{next: next, end: func() {
		end()
		halt()
		done()
	}}, nil
}

// pooled is a [vbstream.Engine] that sends its queries over the agent's shared connections, so that
// reading a copy needs no extra connection for them.
type pooled struct {
	*enginecmd.Pool
	bucket string
}

func (p pooled) VBucketSeqno(ctx context.Context, vb uint16) (info kv.SeqnoInfo, err error) {
	err = p.Do(ctx, p.bucket, false, func(ctx context.Context, at enginecmd.Engine) (err error) {
		info, err = at.VBucketSeqno(ctx, vb)
		return err
	})
	return info, err
}

func (p pooled) SeqnoPersistence(ctx context.Context, vb uint16, seqno uint64) error {
	return p.Do(ctx, p.bucket, false, func(ctx context.Context, at enginecmd.Engine) error { return at.SeqnoPersistence(ctx, vb, seqno) })
}

// nextPage reads the next page, and reports whether there may be more.
func (r *reader) nextPage() (more bool, err error) {
	r.number++
	r.last = page{}
	for range pageSize {
		d, err, found := r.next()
		if err != nil || !found {
			return false, err
		}
		r.last.add(d)
	}
	return true, nil
}

func (a viaAgent) Documents(ctx context.Context, of Copy, _ *Producers) (iter.Seq2[verify.Document, error], func(), error) {
	ask := func(q Question) (p page, err error) {
		err = a.call(ctx, a.node, "documents", of.Bucket, q, &p)
		return p, err
	}
	first, err := ask(Question{VB: of.VB, Seqno: of.End, Values: of.Values, OnlyKeys: of.OnlyKeys})
	if err != nil {
		return nil, nil, err
	}
	now := first
	done := func() {
		if now.Reader != 0 {
			_, _ = ask(Question{Connection: now.Reader, Page: noMorePages}) // otherwise it times out
		}
	}
	return func(yield func(verify.Document, error) bool) {
		for number := uint64(2); ; number++ {
			docs, err := now.documents()
			if err != nil {
				yield(verify.Document{}, err)
				return
			}
			for _, d := range docs {
				if !yield(d, nil) {
					return
				}
			}
			if now.Reader == 0 {
				return
			}
			if now, err = ask(Question{Connection: first.Reader, Page: number}); err != nil {
				yield(verify.Document{}, err)
				return
			}
		}
	}, done, nil
}
