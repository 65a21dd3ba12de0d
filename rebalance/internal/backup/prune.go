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

// pruner works on the copies of one bucket on one node.
type pruner struct {
	client *kv.Client
	// A stream from the reader values makes the engine read each value from disk, so it runs into
	// the damage. A stream from the reader keys doesn't.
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

// deleteFailing deletes the documents at which a copy's streams fail, from the last to the first.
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
			// The unreadable item is not a document. It may be the prepare of a durable write,
			// which stays in the file with a second copy of the value. Compact the file, because a
			// compaction drops a prepare without reading it. If the file has any other damage, the
			// compaction fails.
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

// deleteSkipped deletes the documents that an engine before 7.6.4 leaves out of its streams. The
// copy would otherwise be found unreadable again.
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

// skipped returns the seqnos that a stream of keys has, but a stream of values leaves out.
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

// seqnos is like read, but only yields the changes of documents, with nothing but their seqnos.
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

// keyAt returns the key of the document with a seqno, with its collection.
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

// deleteAt deletes the document with the given seqno, and returns once the deletion is on disk. If
// a client can read the document, the stream must have failed for another reason, so deleteAt
// returns an error instead.
func (p *pruner) deleteAt(ctx context.Context, t workercmd.Tail, seqno uint64) error {
	key, err := p.keyAt(ctx, t, seqno)
	if err != nil {
		return err
	}
	// A stream of keys doesn't include the CAS, so fetch it separately. Do that before the GET
	// below checks that the document is unreadable. If a client writes the document after that
	// check, the CAS no longer matches, and the deletion fails.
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
		// The deletion has failed for one of two reasons:
		//   - The document has extended attributes, so the engine tried to read the value in order
		//     to keep the system attributes.
		//   - The bucket has a minimum durability, so the deletion needs a majority of the copies.
		//
		// SET_WITH_META has neither problem, so use it to write an empty version that has already
		// expired.
		expired := write{change: change{key: key, expiry: 1}, vb: t.VB, step: opSetWithMeta, replaces: cas}
		expired.rev = 2 // a rollback would take revision 1 for the key's first version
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
