package workload

import (
	"context"
	"fmt"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/kvclient"
)

// Load writes the first version of every document, spread over the clients, and reports progress as the number of
// documents written. It returns when all are acknowledged, or with the first error.
func Load(ctx context.Context, clients []*kvclient.Client, corpus *Corpus, progress func(done int)) error {
	if err := bulk(ctx, clients, corpus, progress, corpus.load); err != nil {
		return fmt.Errorf("load: %w", err)
	}
	return nil
}

// load writes the first versions of a batch of documents.
func (c *Corpus) load(ctx context.Context, client *kvclient.Client, docs []int32) error {
	const version = 1
	var neither [8]byte // no flags and no expiry
	requests := make([]mcbp.Packet, len(docs))
	for i := range requests {
		doc := int(docs[i])
		c.Ledger.Begin(doc)
		requests[i] = mcbp.Packet{
			Opcode: mcbp.OpAdd, Extras: neither[:], Key: []byte(c.Content.Key(doc)), Value: c.Content.Value(doc, version),
		}
	}
	answers, err := client.Batch(ctx, requests)
	if err != nil {
		return err
	}
	for i, answer := range answers {
		doc := int(docs[i])
		if answer != nil && answer.Status() == mcbp.StatusSuccess {
			c.Ledger.Ack(doc, version, answer.CAS())
		} else if err := c.insist(ctx, client, doc, version, 0, answer == nil); err != nil {
			return err
		}
	}
	return nil
}
