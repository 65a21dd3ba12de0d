package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// This file has the code that backups and restores share: the connection to a bucket, retries, the
// rate limit and progress.

// workers is how many vbuckets are handled at a time. There are few, because each open stream holds
// memory on its engine.
const workers = 4

// Access says how to reach a bucket, and how much load to put on it.
type Access struct {
	// Nodes specifies the bucket, the seed nodes and the credentials.
	Nodes *route.Options
	// Timeout is how long a failing request to the bucket is retried, for example while a vbucket
	// has no active.
	Timeout time.Duration
	// Rate limits the documents that are transferred, in bytes per second; 0 means no limit.
	Rate int64
}

// Progress starts reporting a task with the given total number of steps. It may be nil.
type Progress func(text string, total int) Task

// Task shows the progress of one task. Calls never overlap.
type Task interface {
	Set(done int)
	End()
}

// bucket is a connection to a bucket.
type bucket struct {
	name     string
	identity identity
	options  *route.Options
	routes   *route.Client
	timeout  time.Duration
	limiter  *rate.Limiter // nil without a limit
	// tombstoneEdit is the value of [route.Map].TombstoneEdit when we connected. That value changes
	// whenever somebody edits how long the bucket keeps tombstones.
	tombstoneEdit string
	// ephemeral means that the bucket is ephemeral. At first it only reflects the bucket's map.
	// [bucket.readConfig] also sets it if the engines say so.
	ephemeral bool
	// disputed is set when two nodes use the same id for different collections. It is cleared once
	// all nodes have returned manifests that agree.
	disputed atomic.Bool
	// readsUnadmitted is as in [Schedule].Unadmitted.
	readsUnadmitted bool
}

var errReplaced = errors.New("the bucket was deleted and created again")

var features = []mcbp.Feature{mcbp.FeatureXerror, mcbp.FeatureJSON, mcbp.FeatureSnappy, mcbp.FeatureXattr, mcbp.FeatureCollections}

func connect(ctx context.Context, a Access, readsUnadmitted bool) (*bucket, error) {
	b := &bucket{name: a.Nodes.Bucket, options: a.Nodes, timeout: a.Timeout, routes: route.New(*a.Nodes, features...)}
	if b.readsUnadmitted = readsUnadmitted; !readsUnadmitted {
		b.routes.AwaitAdmission()
	}
	m, err := b.routes.Newest(ctx)
	if err != nil {
		b.routes.Close()
		return nil, err
	}
	b.identity = identity{m.UUID(), m.VBuckets()}
	b.tombstoneEdit = m.TombstoneEdit
	b.ephemeral = m.IsEphemeral()
	if a.Rate > 0 {
		b.limiter = rate.NewLimiter(rate.Limit(a.Rate), int(min(a.Rate/10+1, 1<<30)))
	}
	return b, nil
}

func (b *bucket) vbuckets() []uint16 {
	vbs := make([]uint16, b.identity.vbuckets)
	for vb := range vbs {
		vbs[vb] = uint16(vb)
	}
	return vbs
}

// throttle waits until the rate limit allows the given number of bytes.
func (b *bucket) throttle(ctx context.Context, bytes int) error {
	for b.limiter != nil && bytes > 0 {
		n := min(bytes, b.limiter.Burst())
		if err := b.limiter.WaitN(ctx, n); err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
		bytes -= n
	}
	return context.Cause(ctx)
}

// retry calls the given function with the newest map, again and again, until it succeeds, fails
// permanently, or makes no progress for b.timeout. The function's context ends at that same
// deadline.
//
// Progress is measured in units that the caller chooses. The caller passes the total amount of
// work, and each call of the function returns how much is left.
func (b *bucket) retry(ctx context.Context, work int, try func(context.Context, *route.Map) (left int, err error)) error {
	var backoff timing.Backoff
	var last error
	for deadline := time.Now().Add(b.timeout); ; backoff.Wait(ctx) {
		m, err := b.routes.Map(ctx)
		if err != nil {
			return err
		}
		if (identity{m.UUID(), m.VBuckets()}) != b.identity {
			return errReplaced
		}
		limited, cancel := context.WithDeadline(ctx, deadline)
		left, err := try(limited, m)
		cancel()
		late := !time.Now().Before(deadline)
		if last == nil || !late { // prefer an earlier error to that of an attempt that timed out
			last = err
		}
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.As(err, new(permanentError)), errors.As(err, new(*kv.FeatureError)), isForbidden(err):
			return err
		case left < work && (!late || !errors.Is(err, context.DeadlineExceeded)):
			deadline = time.Now().Add(b.timeout)
			work = left
			last = err
		case late:
			return fmt.Errorf("gave up after %v: %w", b.timeout, last)
		}
		b.routes.Refresh(ctx, m)
	}
}

// isForbidden reports whether err means that the user lacks a privilege.
//
// It returns false if a node denies access to the bucket as a whole. The user evidently has that
// access, having received the bucket's map from another node. More likely, the refusing node just
// isn't accepting clients yet.
func isForbidden(err error) bool {
	return errors.Is(err, mcbp.StatusNoAccess) && !route.IsBucketRefused(err)
}

// inParallel processes the items on several goroutines, and stops at the first error. The last
// argument is a factory: it is called once per goroutine, and returns the function that processes
// an item. This lets each goroutine have its own buffers.
func inParallel[T any](
	ctx context.Context, progress Progress, text string, items []T, begin func() (job func(context.Context, T) error),
) error {
	var mu sync.Mutex
	var taken atomic.Int64
	done, report := 0, func(int) {}
	if progress != nil {
		bar := progress(text, len(items))
		defer bar.End()
		report = bar.Set
	}
	count := func() {
		mu.Lock()
		defer mu.Unlock()
		done++
		report(done)
	}
	group, ctx := task.WithContext(ctx)
	for range min(workers, len(items)) {
		job := begin()
		group.Go(func() error {
			for ctx.Err() == nil {
				at := int(taken.Add(1)) - 1
				if at >= len(items) {
					return nil
				}
				if err := job(ctx, items[at]); err != nil {
					return err
				}
				count()
			}
			return context.Cause(ctx)
		})
	}
	return group.Wait()
}
