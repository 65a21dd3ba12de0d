package workload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/kvclient"
)

// Journal writes new documents, with plain or durable writes, and records those that were
// acknowledged. Unlike [Writers], it keeps going when a node is lost: no key is written twice, so
// an unanswered write does no harm. The zero value is ready to use, from any goroutine.
type Journal struct {
	keys atomic.Int64

	mu      sync.Mutex
	entries []Entry
}

// Entry is an acknowledged write.
type Entry struct {
	Key     string
	Durable bool
	At      time.Time
}

func (j *Journal) newKey() string { return fmt.Sprint("journal-", j.keys.Add(1)) }

// attemptTimeout is the timeout for one write, so that a frozen node can't block a writer for long.
const attemptTimeout = time.Second

func (j *Journal) write(ctx context.Context, client *kvclient.Client, key string, durable bool) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	set := client.Set
	if durable {
		set = client.SetDurably
	}
	_, err := set(ctx, key, kv.Item{Value: []byte(key)})
	if err == nil {
		j.mu.Lock()
		defer j.mu.Unlock()
		j.entries = append(j.entries, Entry{key, durable, time.Now()})
	}
	return err
}

// Start starts two goroutines that keep writing new documents, one with ordinary writes and one
// with durable writes. The returned function stops them.
func (j *Journal) Start(ctx context.Context, client *kvclient.Client) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var writers sync.WaitGroup
	for _, durable := range []bool{false, true} {
		writers.Go(func() {
			ticks := time.NewTicker(5 * writeInterval)
			defer ticks.Stop()
			for ctx.Err() == nil {
				_ = j.write(ctx, client, j.newKey(), durable) // a failed write wasn't acknowledged, so it isn't checked
				<-ticks.C
			}
		})
	}
	return func() {
		cancel()
		writers.Wait()
	}
}

// [Journal.Sweep] has up to sweepConcurrency writes in flight, and retries a failed write after
// sweepRetryDelay.
const (
	sweepConcurrency = 16
	sweepRetryDelay  = 50 * time.Millisecond
)

// Sweep writes until each vbucket has acknowledged a new write.
func (j *Journal) Sweep(ctx context.Context, client *kvclient.Client, durable bool) error {
	m, err := client.Map(ctx)
	if err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(sweepConcurrency)
	for seen := map[uint16]bool{}; len(seen) < m.VBuckets(); {
		key := j.newKey()
		if vb := m.VBucketOf(key); !seen[vb] {
			seen[vb] = true
			group.Go(func() error { return j.writeUntilAcked(ctx, client, key, durable) })
		}
	}
	return group.Wait()
}

func (j *Journal) writeUntilAcked(ctx context.Context, client *kvclient.Client, key string, durable bool) error {
	for {
		err := j.write(ctx, client, key, durable)
		if err == nil {
			return nil
		}
		if !timing.Sleep(ctx, sweepRetryDelay) {
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// Audit reads all acknowledged writes back. It returns them, and those that are gone. An error
// means that not everything could be read.
func (j *Journal) Audit(ctx context.Context, client *kvclient.Client) (all, lost []Entry, err error) {
	j.mu.Lock()
	all = slices.Clone(j.entries)
	j.mu.Unlock()
	gone := make([]bool, len(all))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(sweepConcurrency)
	for i, entry := range all {
		group.Go(func() error {
			_, err := client.Get(ctx, entry.Key)
			if gone[i] = errors.Is(err, mcbp.StatusKeyNotFound); gone[i] {
				return nil
			}
			return err
		})
	}
	err = group.Wait()
	for i, entry := range all {
		if gone[i] {
			lost = append(lost, entry)
		}
	}
	return all, lost, err
}
