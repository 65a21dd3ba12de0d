package workload

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/kvclient"
)

// VerifyDocuments reads every document from its active node and returns all lost writes by key, including those that
// the writers noticed. Writers must have stopped. An error means that not everything could be read.
func VerifyDocuments(ctx context.Context, clients []*kvclient.Client, corpus *Corpus, progress func(done int)) ([]Loss, error) {
	corpus.mu.Lock()
	lost := maps.Clone(corpus.lost)
	corpus.mu.Unlock()

	var mu sync.Mutex
	err := bulk(ctx, clients, corpus, progress, func(ctx context.Context, client *kvclient.Client, docs []int32) error {
		return corpus.check(ctx, client, docs, func(doc int, found Found) {
			mu.Lock()
			defer mu.Unlock()
			lost[doc] = corpus.loss(doc, found)
		})
	})
	if err != nil {
		err = fmt.Errorf("read documents back: %w", err)
	}
	return slices.SortedFunc(maps.Values(lost), func(a, b Loss) int { return strings.Compare(a.Key, b.Key) }), err
}

// check reads a batch of documents and reports those that have lost a write.
func (c *Corpus) check(ctx context.Context, client *kvclient.Client, docs []int32, lose func(doc int, found Found)) error {
	requests := make([]mcbp.Packet, len(docs))
	for i := range requests {
		requests[i] = mcbp.Packet{Opcode: mcbp.OpGet, Key: []byte(c.Content.Key(int(docs[i])))}
	}
	answers, err := client.Batch(ctx, requests)
	if err != nil {
		return err
	}
	for i, answer := range answers {
		doc := int(docs[i])
		if answer != nil && answer.Status() == mcbp.StatusSuccess && c.Ledger.Holds(doc, c.found(doc, answer.Value())) {
			continue
		}
		found, _, err := c.read(ctx, client, doc)
		if err != nil {
			return err
		}
		if !c.Ledger.Holds(doc, found) {
			lose(doc, found)
		}
	}
	return nil
}
