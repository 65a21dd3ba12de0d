package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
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
// unreadable document.
func (r *tailReader) salvage(ctx context.Context, t workercmd.Tail, isPartial *bool) iter.Seq2[mcbp.Frame, error] {
	return func(yield func(mcbp.Frame, error) bool) {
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

// prune deletes the unreadable documents of the copies in what.Prune, because no replica can be
// built from a copy that has any. It returns how many there were.
func prune(ctx context.Context, node kv.Endpoint, what workercmd.Save) (pruned int, err error) {
	values := tailReader{node: &node, open: kv.DCPOpen{Bucket: what.Bucket, WithoutValues: true}}
	defer values.close()
	for _, t := range what.Prune {
		for seqno := t.To; ; seqno-- {
			fails, err := values.fails(ctx, t, 0)
			if err == nil && !fails {
				break
			}
			if err == nil && seqno == 0 {
				err = errors.New("the damage is not confined to the values of documents")
			}
			if err == nil {
				seqno, err = values.lastUnreadable(ctx, t, seqno)
			}
			if err == nil {
				err = deleteUnreadable(ctx, node, what.Bucket, t, seqno)
			}
			if err != nil {
				return pruned, fmt.Errorf("vbucket %d: %w", t.VB, err)
			}
			pruned++
		}
	}
	return pruned, nil
}

// deleteUnreadable deletes the document with a seqno, and returns once that is on disk. Streams
// can fail for other reasons too, so it refuses a document that a client can read.
func deleteUnreadable(ctx context.Context, node kv.Endpoint, bucket string, t workercmd.Tail, seqno uint64) (err error) {
	doc, err := documentAt(ctx, node, bucket, t, seqno)
	if err != nil {
		return err
	}
	client, err := kv.Connect(ctx, node, bucket)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, client.Close()) }()
	do := func(request mcbp.Packet) error {
		answer, err := client.Do(ctx, &request)
		if err == nil && answer.Status() != mcbp.StatusSuccess {
			return answer.Status()
		}
		return err
	}
	if err := do(mcbp.Packet{Opcode: mcbp.OpHello, Value: mcbp.AppendFeatures(nil, features)}); err != nil {
		return err
	}
	switch err := do(mcbp.Packet{Opcode: mcbp.OpGet, VBucket: t.VB, Key: doc.Key}); {
	case err == nil:
		return fmt.Errorf("streams fail at seqno %d, but that document is readable", seqno)
	case !errors.Is(err, mcbp.StatusTemporaryFailure): // an engine's answer to a read error
		return fmt.Errorf("checking whether the document at seqno %d is readable: %w", seqno, err)
	}
	if err := do(mcbp.Packet{Opcode: mcbp.OpDelete, VBucket: t.VB, Key: doc.Key, CAS: doc.CAS}); err != nil {
		return fmt.Errorf("deleting the unreadable document at seqno %d: %w", seqno, err)
	}
	seqnos, err := client.VBucketSeqno(ctx, t.VB)
	if err != nil {
		return err
	}
	return client.SeqnoPersistence(ctx, t.VB, seqnos.High)
}

// documentAt returns the document with a seqno, without reading its value.
func documentAt(ctx context.Context, node kv.Endpoint, bucket string, t workercmd.Tail, seqno uint64) (mcbp.Mutation, error) {
	keys := tailReader{node: &node, open: kv.DCPOpen{Bucket: bucket, OnlyKeys: true}}
	defer keys.close()
	t.From = seqno - 1
	for f, err := range keys.read(ctx, t) {
		if err != nil {
			return mcbp.Mutation{}, fmt.Errorf("reading the key at seqno %d: %w", seqno, err)
		}
		if f.Opcode() != mcbp.OpDCPMutation {
			continue
		}
		if m, err := mcbp.ParseMutation(f); err != nil || m.BySeqno == seqno {
			return m, err
		}
		break
	}
	return mcbp.Mutation{}, fmt.Errorf("streams fail at seqno %d, which has no document", seqno)
}
