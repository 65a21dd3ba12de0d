package rebalancetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/support/testbed"
)

// ErrLostWrites means that [Kit.CheckWrites] has found documents missing or changed.
var ErrLostWrites = errors.New("acknowledged writes are lost")

// Client returns a new client for a bucket, which is closed when the test ends. It logs in with the
// same administrator's account as the manager. [Kit.CheckWrites] doesn't check the writes that you
// make with this client.
func (k *Kit) Client(bucket string) *kvclient.Client {
	client := kvclient.New(k.clientOptions(bucket))
	k.t.Cleanup(client.Close)
	return client
}

func (k *Kit) clientOptions(bucket string) kvclient.Options {
	k.mu.Lock()
	defer k.mu.Unlock()
	seeds := slices.Sorted(maps.Values(k.seeds))
	return kvclient.Options{Bucket: bucket, Seeds: seeds, Credentials: testbed.Admin, Dial: k.bed.Dialer(clientHost)}
}

// Write writes n new documents with [kvclient.Client.SetDurably], one after another, and records
// each acknowledgement for [Kit.CheckWrites]. It stops at the first error. The keys are
// rebalancetest-1, rebalancetest-2 and so on, and each document's value is its key.
func (k *Kit) Write(ctx context.Context, bucket string, n int) error {
	client := kvclient.New(k.clientOptions(bucket))
	defer client.Close()
	for i := range n {
		key := fmt.Sprint("rebalancetest-", k.lastKey.Add(1))
		if _, err := client.SetDurably(ctx, key, kv.Item{Value: []byte(key)}); err != nil {
			return fmt.Errorf("rebalancetest: write %d of %d to bucket %q: %w", i+1, n, bucket, err)
		}
		k.mu.Lock()
		k.acknowledged[bucket] = append(k.acknowledged[bucket], key)
		k.mu.Unlock()
	}
	return nil
}

// CheckWrites reads back, from the active copies, every document whose [Kit.Write] was
// acknowledged. If any document is missing or has a different value, the error wraps
// [ErrLostWrites].
//
// Any other error means that the check was inconclusive: no write was acknowledged, or a document
// could not be read for 30 s. After a failover, the newest writes may be unreadable until they have
// replicas again.
func (k *Kit) CheckWrites(ctx context.Context) error {
	k.mu.Lock()
	acknowledged := maps.Clone(k.acknowledged)
	k.mu.Unlock()
	if len(acknowledged) == 0 {
		return errors.New("rebalancetest: there is no acknowledged write to check")
	}
	var err error
	for _, bucket := range slices.Sorted(maps.Keys(acknowledged)) {
		err = errors.Join(err, k.checkBucket(ctx, bucket, acknowledged[bucket]))
	}
	return err
}

func (k *Kit) checkBucket(ctx context.Context, bucket string, keys []string) (err error) {
	client := route.New(route.Options(k.clientOptions(bucket))) // an older client's map may lead to a failed-over node
	defer client.Close()
	var lost []string
	for _, key := range keys {
		var value string
		if value, err = read(ctx, client, key); err != nil {
			err = fmt.Errorf("rebalancetest: can't check bucket %q: %w", bucket, err)
			break
		}
		if value != key {
			lost = append(lost, key)
		}
	}
	if lost == nil {
		return err
	}
	loss := fmt.Errorf("rebalancetest: %w: %d of %d in bucket %q, starting with %s", ErrLostWrites, len(lost), len(keys), bucket, lost[0])
	return errors.Join(loss, err)
}

// read returns a document's value, or "" if the document doesn't exist.
func read(ctx context.Context, client *route.Client, key string) (value string, err error) {
	err = client.Follow(ctx, key, route.Read, func(ctx context.Context, node *kv.Client, vb uint16) error {
		// An engine that has just restarted serves reads even if its copy is outdated. But it
		// refuses writes until the manager enables client traffic. So probe it with a harmless
		// write: replacing a key that doesn't exist. If the reply is "key not found", the engine is
		// accepting writes, and its reads can be trusted. So can those of an engine that has been
		// taking writes until its disk failed.
		_, err := node.Replace(ctx, vb, "rebalancetest-absent", nil, 0, 0, 0)
		if !errors.Is(err, mcbp.StatusKeyNotFound) && !errors.Is(err, mcbp.StatusBucketDiskSpaceTooLow) {
			return cmp.Or(err, errors.New("a document that was never written exists"))
		}
		item, err := node.Get(ctx, vb, key)
		value = string(item.Value)
		if errors.Is(err, mcbp.StatusKeyNotFound) {
			return nil
		}
		return err
	})
	return value, err
}
