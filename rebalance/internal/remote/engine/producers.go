package engine

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"iter"
	"net"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
	"github.com/shearpin/shearpin/rebalance/internal/verify"
)

// maxIdleProducers limits the connections that [Producers] keeps. A manager without agents needs
// some for each node of a bucket.
const maxIdleProducers = 256

// Producers keeps DCP connections from the reading of one copy to the next, because a login costs
// more than reading a small copy. An idle connection has no stream, so it holds nothing back in its
// engine. It is closed when it hasn't been used for a while.
type Producers struct {
	idle enginecmd.HandleTable[*producer]
}

// NewProducers returns an empty pool, which the caller must close.
func NewProducers() *Producers {
	return &Producers{enginecmd.HandleTable[*producer]{Limit: maxIdleProducers, Discard: (*producer).close}}
}

// Close closes the idle connections. The others are closed when their reading ends.
func (p *Producers) Close() { p.idle.Close() }

// producerKind is what is fixed when a DCP connection is opened.
type producerKind struct {
	addr, bucket     string
	values, onlyKeys bool
}

// producer is a DCP connection for reading copies, one at a time.
type producer struct {
	kind   producerKind
	conn   net.Conn
	reader *vbstream.Reader
	// queries answers what the reader has to know about a copy. If the producer has a connection of
	// its own for that, own is that connection.
	queries vbstream.Engine
	own     *kv.Client
}

// openProducer connects to an engine. If queries is nil, it opens a second connection for them.
func openProducer(ctx context.Context, at kv.Endpoint, queries vbstream.Engine, kind producerKind) (*producer, error) {
	conn, err := kv.OpenDCP(ctx, at, kv.DCPOpen{
		Bucket: kind.bucket, Name: "shearpin:verify:" + rand.Text(), Role: kv.Producer,
		WithoutValues: !kind.values, WithoutSnappy: true, OnlyKeys: kind.onlyKeys,
	})
	if err != nil {
		return nil, err
	}
	p := &producer{kind: kind, conn: conn, reader: vbstream.NewReader(conn), queries: queries}
	if queries == nil {
		if p.own, err = kv.Connect(ctx, at, kind.bucket); err != nil {
			kv.Abort(conn)
			return nil, err
		}
		p.queries = p.own
	}
	return p, nil
}

func (p *producer) close() {
	kv.Abort(p.conn)
	if p.own != nil {
		_ = p.own.Close() // it was only used for queries
	}
}

// isBroken reports whether a reading has failed because of the connections, rather than because of
// the copy or its disk.
func (p *producer) isBroken(err error) bool {
	return (!p.reader.Idle() && !errors.Is(err, vbstream.ErrStalled)) || (p.own != nil && p.own.Err() != nil)
}

// read yields the documents of a copy, and returns the error that ends the reading, if any. The
// producer can't be used again unless isReusable is true.
func (p *producer) read(ctx context.Context, of Copy, yield func(verify.Document) bool) (isReusable bool, err error) {
	unwatch := context.AfterFunc(ctx, func() { kv.Abort(p.conn) })
	for doc, failed := range verify.DocumentsIn(p.reader.Copy(ctx, p.queries, vbstream.Part{VB: of.VB, To: of.End})) {
		if err = failed; err != nil || !yield(doc) {
			break
		}
	}
	return unwatch() && err == nil && p.reader.Idle(), err
}

// documents is [Access.Documents] for the engine at an endpoint. queries is as in [openProducer].
func (p *Producers) documents(
	ctx context.Context, at kv.Endpoint, queries vbstream.Engine, of Copy,
) (all iter.Seq2[verify.Document, error], done func(), err error) {
	kind := producerKind{at.Addr, of.Bucket, of.Values, of.OnlyKeys}
	from, mayBeStale := p.idle.Take(func(idle *producer) bool { return idle.kind == kind })
	if !mayBeStale {
		if from, err = openProducer(ctx, at, queries, kind); err != nil {
			return nil, nil, err
		}
	}
	isReusable := false
	all = func(yield func(verify.Document, error) bool) {
		pass := func(doc verify.Document) bool {
			mayBeStale = false
			return yield(doc, nil)
		}
		var err error
		isReusable, err = from.read(ctx, of, pass)
		// An engine that has restarted has closed the idle connections. That says nothing about the
		// copy, so a new connection gets another try.
		if err != nil && mayBeStale && ctx.Err() == nil && from.isBroken(err) {
			var fresh *producer
			if fresh, err = openProducer(ctx, at, queries, kind); err == nil {
				from.close()
				from = fresh
				isReusable, err = from.read(ctx, of, pass)
			}
		}
		if err != nil {
			yield(verify.Document{}, cmp.Or(context.Cause(ctx), err))
		}
	}
	return all, func() {
		if isReusable {
			_, _ = p.idle.Put(from) // a full or closed pool closes it
		} else {
			from.close()
		}
	}, nil
}
