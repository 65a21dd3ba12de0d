package nodes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Warmups waits for nodes that load buckets from disk, and tracks their progress.
//
// The health checks can't provide that progress, because they only query a node about the buckets
// that it is supposed to serve. A node that returns to the cluster loads its buckets before it is
// supposed to serve any.
type Warmups struct {
	// isTotal is [Options].TotalWarmup.
	isTotal bool

	send   enginecmd.Send
	limits *cluster.Limits

	mu   sync.Mutex
	last map[bucketOn]warmup
}

// warmup is a reading of a warm-up's progress.
type warmup struct {
	text string
	at   time.Time
	// progress detects when successive readings stop changing. idle is how long they have stayed
	// the same.
	progress stall.Watch[string]
	idle     time.Duration
}

// An engine that abandons its warm-up only says so in its log, while its statistics still show the
// warm-up as running. So if a warm-up makes no progress for warmupStalled, the message
// stalledWarmup is added to its description.
const (
	warmupStalled = 30 * time.Second
	stalledWarmup = "the warm-up makes no progress, so look for a damaged file in the engine's log, as the runbooks describe"
)

// warmupShown is how long a warm-up's last reported progress is displayed if no update follows.
const warmupShown = 3 * stall.Interval

// Await calls work, which waits for node to load the given buckets. It cancels work when the node
// has made no progress for Limits.Ready.
func (w *Warmups) Await(ctx context.Context, node string, buckets []string, work func(context.Context) error) error {
	err := stall.Limit{After: w.limits.Ready, Total: w.isTotal}.Run(ctx, func(ctx context.Context) (all string, err error) {
		for _, bucket := range buckets {
			reading, err := w.read(ctx, bucketOn{bucket, node})
			if err != nil && reading != "" { // an incomplete reading would look like progress
				return "", err
			}
			all += reading
		}
		if all == "" {
			return "", errNotLoading
		}
		return all, nil
	}, work)
	if err == nil {
		for _, bucket := range buckets {
			w.forget(bucketOn{bucket, node})
		}
	} else if slices.ContainsFunc(buckets, func(bucket string) bool { return w.isStalled(bucketOn{bucket, node}) }) {
		return fmt.Errorf("%s: %w", stalledWarmup, err)
	}
	return err
}

func (w *Warmups) isStalled(at bucketOn) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.last[at].idle >= warmupStalled && time.Since(w.last[at].at) <= warmupShown
}

var errNotLoading = errors.New("the bucket is not being loaded")

// read queries an engine for the progress of a warm-up, and caches the result. If the engine
// reports its warm-up statistics, but then doesn't answer the query for its disk I/O counters, read
// returns the partial result together with the error.
func (w *Warmups) read(ctx context.Context, at bucketOn) (string, error) {
	stats, err := StatsOn(ctx, w.send, w.limits.Query, at.node, at.bucket, "warmup")
	if err != nil {
		return "", err
	}
	if stats[stat.WarmupThread] != "running" {
		w.forget(at)
		return "", errNotLoading
	}
	text := fmt.Sprintf("%s, %s of %s keys, %s values",
		stats[stat.WarmupState], stats[stat.WarmupKeys], stats[stat.WarmupExpectedKeys], stats[stat.WarmupValues])
	// Also count disk I/O as progress. In the first phases of a warm-up, an engine opens every file
	// but loads no keys, so the numbers above don't change.
	disk, err := enginecmd.Counters(w.send, at.node, at.bucket, "", func(name string) bool {
		return name == stat.BytesRead || name == stat.BytesWritten
	})(ctx)
	if errors.As(err, new(mcbp.Status)) { // a node need not offer them during a warm-up
		err = nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	current := w.last[at]
	current.text, current.at = printable.Line(text), time.Now()
	if err == nil {
		current.idle = current.progress.Idle(text+disk, current.at)
	}
	w.last[at] = current
	return text + disk, err
}

func (w *Warmups) forget(at bucketOn) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.last, at)
}

// Of describes the buckets that a node is loading, and its progress. It returns "" if
// no warm-up is known.
func (w *Warmups) Of(node string) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	maps.DeleteFunc(w.last, func(_ bucketOn, current warmup) bool { return time.Since(current.at) > warmupShown })
	var texts []string
	for at, warmup := range w.last {
		if warmup.idle >= warmupStalled {
			warmup.text += "; " + stalledWarmup
		}
		if at.node == node {
			texts = append(texts, fmt.Sprintf("%q (%s)", at.bucket, warmup.text))
		}
	}
	slices.Sort(texts)
	return strings.Join(texts, ", ")
}
