package workload

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/kvclient"
)

// writeTimeout bounds one write with all its attempts. No step of a rebalance leaves a vbucket
// without an active for that long, so a slower write is a failure of the cluster.
const writeTimeout = 30 * time.Second

// Corpus is the set of documents and their expected versions.
type Corpus struct {
	Content Content
	Ledger  *Ledger

	mu sync.Mutex
	// lost holds, for each document, the first loss that a writer noticed.
	lost map[int]Loss
}

// NewCorpus returns a corpus with the given number of documents, none of them written yet.
func NewCorpus(content Content, docs int) *Corpus {
	return &Corpus{Content: content, Ledger: NewLedger(docs), lost: make(map[int]Loss)}
}

// write sends the next version of doc until it is acknowledged. Only one write of a document may
// run at a time.
func (c *Corpus) write(ctx context.Context, client *kvclient.Client, doc int) error {
	version, cas := c.Ledger.Begin(doc)
	return c.writeUntilAcked(ctx, client, doc, version, cas, false)
}

// writeUntilAcked writes a version of a document, as returned by [Ledger.Begin], and retries until
// the write is acknowledged. Set the last argument if the caller has already sent this version once
// and got no reply, so that it may or may not be stored.
func (c *Corpus) writeUntilAcked(ctx context.Context, client *kvclient.Client, doc int, version uint32, cas uint64, unanswered bool) error {
	ctx, cancel := context.WithTimeoutCause(ctx, writeTimeout, errNoAnswer)
	defer cancel()
	key, value := c.Content.Key(doc), c.Content.Value(doc, version)
	var backoff timing.Backoff
	for ; ; backoff.Wait(ctx) {
		newCAS, err := put(ctx, client, key, value, cas)
		_, noAnswer := errors.AsType[*kvclient.UnansweredError](err)
		switch {
		case err == nil:
			c.Ledger.Ack(doc, version, newCAS)
			return nil
		case noAnswer:
			unanswered = true
		case errors.Is(err, mcbp.StatusKeyExists), errors.Is(err, mcbp.StatusKeyNotFound):
			found, foundCAS, err := c.read(ctx, client, doc)
			if err != nil {
				return fmt.Errorf("%s: read after a refused write: %w", key, err)
			}
			if unanswered && found.Known && found.Version == version {
				// The unanswered attempt was executed after all.
				c.Ledger.Ack(doc, version, foundCAS)
				return nil
			}
			if !c.Ledger.Holds(doc, found) {
				c.recordLoss(doc, found)
			}
			cas = foundCAS
		default:
			return fmt.Errorf("write: %w", err)
		}
	}
}

// put replaces a document if it has the given CAS; with cas 0 it adds one that must not exist.
func put(ctx context.Context, client *kvclient.Client, key string, value []byte, cas uint64) (newCAS uint64, err error) {
	if cas != 0 {
		return client.Set(ctx, key, kv.Item{Value: value, CAS: cas})
	}
	err = client.Do(ctx, key, func(ctx context.Context, node *kv.Client, vb uint16) error {
		token, err := node.Add(ctx, vb, key, value, 0, 0)
		newCAS = token.CAS
		return err
	})
	return newCAS, err
}

// errNoAnswer is the cause when writeTimeout runs out.
var errNoAnswer = fmt.Errorf("not acknowledged within %v", writeTimeout)

// read reads doc from its active node.
func (c *Corpus) read(ctx context.Context, client *kvclient.Client, doc int) (found Found, cas uint64, err error) {
	item, err := client.Get(ctx, c.Content.Key(doc))
	switch {
	case errors.Is(err, mcbp.StatusKeyNotFound):
		return Found{}, 0, nil
	case err != nil:
		return Found{}, 0, err
	}
	return c.classify(doc, item.Value), item.CAS, nil
}

// classify interprets a value that was read for doc.
func (c *Corpus) classify(doc int, value []byte) Found {
	version, known := c.Content.Version(doc, value)
	return Found{Exists: true, Known: known, Version: version}
}

// recordLoss records that doc has lost a write.
func (c *Corpus) recordLoss(doc int, found Found) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, known := c.lost[doc]; !known {
		c.lost[doc] = c.loss(doc, found)
	}
}

func (c *Corpus) loss(doc int, found Found) Loss {
	_, sent, _ := c.Ledger.Unanswered(doc)
	return Loss{Key: c.Content.Key(doc), Acked: c.Ledger.Acknowledged(doc), Sent: sent, Found: found}
}
