package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/verify"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file deletes the unreadable documents of an active that an operator has chosen to keep. That
// is called pruning. It is necessary because no replica can be built from a copy that has
// unreadable documents.

var (
	errNoDocument = errors.New("there is no document")
	errReadable   = errors.New("that document is readable")
)

// pruner deletes the unreadable documents from one node's copies of a bucket.
type pruner struct {
	client *kv.Client
	// Neither reader receives any values. But the one named values makes the engine read them from
	// disk, so it runs into the damage. The one named keys doesn't, so it can identify the damaged
	// documents.
	values, keys tailReader
	saved        prunedKeys
	deleted      int
}

// prune deletes the unreadable documents of the copies in what.Prune, and returns their number.
func prune(ctx context.Context, node kv.Endpoint, what workercmd.Save, saved prunedKeys) (deleted int, err error) {
	p := pruner{
		saved:  saved,
		values: tailReader{node: &node, open: kv.DCPOpen{Bucket: what.Bucket, WithoutValues: true}},
		keys:   tailReader{node: &node, open: kv.DCPOpen{Bucket: what.Bucket, OnlyKeys: true}},
	}
	defer p.values.close()
	defer p.keys.close()
	if p.client, err = kv.Connect(ctx, node, what.Bucket); err != nil {
		return 0, err
	}
	defer func() { err = cmp.Or(err, p.client.Close()) }()
	if _, err := p.do(ctx, mcbp.Packet{Opcode: mcbp.OpHello, Value: mcbp.AppendFeatures(nil, features)}); err != nil {
		return 0, err
	}
	for _, t := range what.Prune {
		if err = p.deleteFailing(ctx, t); err == nil {
			err = p.deleteSkipped(ctx, t)
		}
		if err != nil {
			return p.deleted, fmt.Errorf("vbucket %d: %w", t.VB, err)
		}
	}
	return p.deleted, nil
}

// deleteFailing deletes the unreadable documents that make a copy's DCP streams fail, in descending
// order of seqno, until a stream succeeds.
func (p *pruner) deleteFailing(ctx context.Context, t workercmd.Tail) error {
	hasCompacted := false
	for seqno := t.To; ; seqno-- {
		fails, err := p.values.fails(ctx, t, 0)
		if err != nil || !fails {
			return err
		}
		if seqno == 0 || hasCompacted {
			return errors.New("the damage is not confined to the values of documents")
		}
		if seqno, err = p.values.lastUnreadable(ctx, t, seqno); err != nil {
			return err
		}
		err = p.deleteAt(ctx, t, seqno)
		if errors.Is(err, errNoDocument) {
			// The unreadable item isn't a document, so we can't delete it. It may be the prepare of
			// a durable write, which stays in the file with its own copy of the value. Try
			// compaction, which removes old prepares but fails on any other damage.
			hasCompacted = true
			p.values.close() // nobody would answer its NOOPs
			if err = p.client.Compact(ctx, t.VB, time.Time{}); err != nil {
				err = fmt.Errorf("it has no document, and the damaged file can't be compacted: %w", err)
			}
		}
		if err != nil {
			return fmt.Errorf("streams fail at seqno %d: %w", seqno, err)
		}
	}
}

// deleteSkipped deletes the unreadable documents that [pruner.skipped] finds. Engines before 7.6.4
// silently leave such documents out of a stream instead of failing it, so they need a separate
// search.
func (p *pruner) deleteSkipped(ctx context.Context, t workercmd.Tail) error {
	seqnos, err := p.skipped(ctx, t)
	if err != nil {
		return err
	}
	for _, seqno := range seqnos {
		err := p.deleteAt(ctx, t, seqno)
		hasChanged := errors.Is(err, errNoDocument) || errors.Is(err, errReadable) || errors.Is(err, mcbp.StatusKeyNotFound)
		if err != nil && !hasChanged {
			return fmt.Errorf("streams skip seqno %d: %w", seqno, err)
		}
	}
	return nil
}

// skipped returns the seqnos of the documents that the engine silently skips in a normal stream. It
// finds them by comparing that stream with a keys-only stream, which includes them.
func (p *pruner) skipped(ctx context.Context, t workercmd.Tail) (seqnos []uint64, err error) {
	defer p.keys.close()
	defer p.values.close()
	err = verify.MatchKeys(p.values.seqnos(ctx, t), p.keys.seqnos(ctx, t), t.To, func(key verify.Document, isSkipped bool) {
		if isSkipped {
			seqnos = append(seqnos, key.Seqno)
		}
	})
	return seqnos, err
}

// seqnos streams the same range as [tailReader.read], but yields only the seqno of each mutation
// and deletion.
func (r *tailReader) seqnos(ctx context.Context, t workercmd.Tail) iter.Seq2[verify.Document, error] {
	return func(yield func(verify.Document, error) bool) {
		for f, err := range r.read(ctx, t) {
			if err != nil {
				yield(verify.Document{}, err)
				return
			}
			if f.Opcode() != mcbp.OpDCPMutation && f.Opcode() != mcbp.OpDCPDeletion {
				continue
			}
			if c, err := parseChange(f); !yield(verify.Document{Seqno: c.seqno}, err) {
				return
			}
		}
	}
}

// keyAt returns the key of the document that has the given seqno. The key is prefixed with its
// collection's id.
func (p *pruner) keyAt(ctx context.Context, t workercmd.Tail, seqno uint64) ([]byte, error) {
	defer p.keys.close()
	t.From = seqno - 1
	for f, err := range p.keys.read(ctx, t) {
		if err != nil {
			return nil, fmt.Errorf("reading its key: %w", err)
		}
		if f.Opcode() != mcbp.OpDCPMutation {
			continue
		}
		if m, err := mcbp.ParseMutation(f); err != nil || m.BySeqno == seqno {
			return m.Key, err
		}
		break
	}
	return nil, errNoDocument
}

// deleteAt deletes the unreadable document with the given seqno, and returns once the deletion is
// on disk. If the document turns out to be readable, deleteAt leaves it alone and returns
// [errReadable].
func (p *pruner) deleteAt(ctx context.Context, t workercmd.Tail, seqno uint64) error {
	key, err := p.keyAt(ctx, t, seqno)
	if err != nil {
		return err
	}
	// The deletion needs the document's CAS, which a keys-only stream doesn't include. Fetch it
	// before the GET below confirms that the document is unreadable. Then, if a client rewrites the
	// document after the GET, the CAS is stale, and we can't delete the client's version.
	cas, err := p.do(ctx, mcbp.Packet{Opcode: mcbp.OpGetMeta, VBucket: t.VB, Key: key})
	if err != nil {
		return fmt.Errorf("reading the document's metadata: %w", err)
	}
	switch _, err := p.do(ctx, mcbp.Packet{Opcode: mcbp.OpGet, VBucket: t.VB, Key: key}); {
	case err == nil:
		return errReadable
	case errors.Is(err, mcbp.StatusKeyNotFound): // it is gone, perhaps because the read found it expired
		return p.awaitPersistence(ctx, t.VB)
	case !errors.Is(err, mcbp.StatusTemporaryFailure): // an engine's answer to a read error
		return fmt.Errorf("checking whether the document is readable: %w", err)
	}
	forget, err := p.saved.add(key)
	if err != nil {
		return fmt.Errorf("saving the document's key: %w", err)
	}
	_, err = p.do(ctx, mcbp.Packet{Opcode: mcbp.OpDelete, VBucket: t.VB, Key: key, CAS: cas})
	if errors.Is(err, mcbp.StatusTemporaryFailure) || errors.Is(err, mcbp.StatusDurabilityImpossible) {
		// A plain DELETE fails in two cases:
		//   - The document has extended attributes. The engine then tries to read the damaged
		//     value, to keep its system attributes.
		//   - The bucket has a minimum durability, and the deletion can't reach a majority of the
		//     copies.
		//
		// SET_WITH_META works in both, so use it to overwrite the document with an empty one that
		// has already expired.
		expired := write{
			key: key, expiry: 1, vb: t.VB, step: opSetWithMeta, replaces: cas,
			rev: 2, // a rollback would take revision 1 for the key's first version
		}
		_, err = p.do(ctx, expired.request())
	}
	if err == nil {
		p.deleted++
	} else if errors.Is(err, mcbp.StatusKeyExists) || errors.Is(err, mcbp.StatusKeyNotFound) { // a client has replaced or deleted it
		err = forget()
	}
	if err != nil {
		return fmt.Errorf("deleting the document: %w", err)
	}
	return p.awaitPersistence(ctx, t.VB)
}

func (p *pruner) awaitPersistence(ctx context.Context, vb uint16) error {
	seqnos, err := p.client.VBucketSeqno(ctx, vb)
	if err != nil {
		return err
	}
	return p.client.SeqnoPersistence(ctx, vb, seqnos.High)
}

// do returns the CAS in the answer to a request, or its status as an error.
func (p *pruner) do(ctx context.Context, request mcbp.Packet) (cas uint64, err error) {
	answer, err := p.client.Do(ctx, &request)
	if err != nil {
		return 0, err
	}
	if answer.Status() != mcbp.StatusSuccess {
		return 0, answer.Status()
	}
	return answer.CAS(), nil
}
