package workload

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Bulk work sends requests in batches, because a single request spends more time on system calls
// and goroutine wake-ups than in the node. Like the batches of backup tools, a batch covers as few
// vbuckets as possible, so that replication also sends many documents of a snapshot together. Each
// batch is tried once. Documents that fail are then sent one by one, with retries that follow the
// map.

const (
	// batchDocs and batchBytes limit the number and total size of the documents in a batch, and so
	// the memory for requests and responses.
	batchDocs  = 256
	batchBytes = 256 << 10
	// batchesInFlight is how many batches each client has in progress at once. Having several keeps
	// the other nodes busy while one is slow to reply.
	batchesInFlight = 4
)

// bulk calls do with batches of document numbers until all documents are covered. Each client works
// on several batches at once. Calls of progress do not overlap.
func bulk(ctx context.Context, clients []*kvclient.Client, corpus *Corpus, progress func(done int),
	do func(ctx context.Context, client *kvclient.Client, docs []int32) error,
) error {
	config, err := clients[0].Map(ctx)
	if err != nil {
		return err
	}
	docs, err := corpus.byVBucket(ctx, config.VBuckets())
	if err != nil {
		return err
	}
	step := min(max(batchBytes/corpus.Content.size, 1), batchDocs)
	var next, done atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	reporting := make(chan struct{}, 1)
	for _, client := range clients {
		for range batchesInFlight {
			group.Go(func() error {
				for {
					from := int(next.Add(int64(step))) - step
					if from >= len(docs) {
						return nil
					}
					batch := docs[from:min(from+step, len(docs))]
					if err := do(ctx, client, batch); err != nil {
						return err
					}
					done.Add(int64(len(batch)))
					select {
					case reporting <- struct{}{}:
						progress(int(done.Load()))
						<-reporting
					default:
					}
				}
			})
		}
	}
	err = group.Wait()
	progress(int(done.Load()))
	return err
}

// byVBucket lists the numbers of all documents, grouped by vbucket. With millions of documents that
// takes seconds.
func (c *Corpus) byVBucket(ctx context.Context, vbuckets int) ([]int32, error) {
	// Adjacent vbuckets often have the same active node, so going through them in order would load
	// one node at a time. Shuffle their order by multiplying each vbucket's number by a prime.
	const jump = 619
	place := func(doc int) int { return int(vbmap.VBucketOf(c.Content.Key(doc), vbuckets)) * jump % vbuckets }
	next := make([]int32, vbuckets+1) // where the next document of each place goes
	for doc := range c.Ledger.Docs() {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		next[place(doc)+1]++
	}
	for i := range vbuckets {
		next[i+1] += next[i]
	}
	docs := make([]int32, c.Ledger.Docs())
	for doc := range docs {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		at := &next[place(doc)]
		docs[*at] = int32(doc)
		*at++
	}
	return docs, nil
}

// Load writes the first version of every document, spread over the clients, and reports progress as
// the number of documents written. It returns when all are acknowledged, or with the first error.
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
		} else if err := c.writeUntilAcked(ctx, client, doc, version, 0, answer == nil); err != nil {
			return err
		}
	}
	return nil
}

// VerifyDocuments reads every document from its active node and returns all lost writes by key,
// including those that the writers noticed. Writers must have stopped. An error means that not
// everything could be read.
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
		if answer != nil && answer.Status() == mcbp.StatusSuccess && c.Ledger.Holds(doc, c.classify(doc, answer.Value())) {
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
