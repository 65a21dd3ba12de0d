// Package cache keeps caches working when they are full. A cache is an ephemeral bucket that
// deletes documents to make room. Engines can't free two kinds of a cache's memory by themselves:
// tombstones and replicas.
//
// # Tombstones
//
// Each evicted document leaves a tombstone, which takes memory until it reaches the bucket's purge
// age. So this package lowers the purge age as tombstones use more of the quota, unless the user
// has set that age. A low age has a price: a replica or a backup that has missed a purged tombstone
// has to start again from seqno 0.
//
// The prepare of a durable write is purged at the same age, and until then its document can't be
// evicted. So the memory of such documents also counts towards lowering the age.
//
// That limits how many new keys a full cache can take. At the shortest purge age, a tombstone lasts
// up to 4 s, and with a 100-byte key it uses about 200 bytes. The shortest age applies when
// tombstones use 16 % of the quota. So in theory each MiB of quota allows 200 new keys a second;
// 130 were measured.
//
// The package only changes the purge age, and not the purger's interval. An engine runs its purger
// anyway whenever a write takes its memory usage over the high watermark. A change of the interval
// would do harm: the engine then can't run the purger in that way until the old interval has
// passed.
//
// # Replicas
//
// An engine only evicts documents from its actives, and only when it is short of memory itself. So
// a node can't shrink its replicas: only the nodes with the actives can. A node is called crowded
// if its replicas don't fit into its quota, for example after a crash in which it has lost all its
// actives. This package then lowers the watermarks of the nodes that hold the actives of those
// replicas, so that they evict more, until the replicas fit.
//
// A full engine pauses its replications, so the deletions that would free its memory never arrive.
// To let them in, this package raises the node's quota by a quarter, and restores it a moment
// later. The engine then goes back to the watermarks of the restored quota at once, but keeps the
// higher limit on its memory until its usage is below those watermarks. It needs no manager for
// that last step. If a node's replicas exceed even the higher limit, the node stays full until an
// operator raises the quota.
package cache

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Name is the name of the process.
const Name = "caches"

const (
	// interval is the time between two checks of the caches. A check takes the nodes' memory usage
	// from the latest health checks, so it doesn't have to query the engines for that.
	interval = time.Second
	// changeTimeout is the timeout for checking one cache and changing its settings. Checks run one
	// at a time, so this also limits how long an unresponsive engine can delay the next check.
	changeTimeout = 3 * time.Second
)

// Process keeps auto-evicting ephemeral buckets from running out of memory, by adjusting their
// tombstone purge age, watermarks and quota on each node.
type Process struct {
	actors.Base
	Buckets *store.Buckets
	Creator *nodes.Creator
	Guard   *nodes.Guard
	Health  *health.Monitor
	Log     *slog.Logger

	// caches has the state of each cache, by bucket name. It needs no lock, because only one check
	// runs at a time, and nothing else uses the map meanwhile.
	caches map[string]*cacheState
}

type cacheState struct {
	machine machine
	// isFailing keeps a lasting failure from being logged every second.
	isFailing bool
}

type (
	checkDue   struct{}
	checkEnded struct{}
)

// Init schedules the first check.
func (p *Process) Init(c *actors.Context) error {
	p.caches = map[string]*cacheState{}
	c.SendAfter(interval, checkDue{})
	return nil
}

// HandleInfo periodically checks the buckets' memory usage and adjusts their settings. It schedules
// the next check only when the previous one has ended.
func (p *Process) HandleInfo(c *actors.Context, msg any) error {
	switch msg.(type) {
	case checkDue:
		c.Go(func(ctx context.Context) any { p.checkAll(ctx); return checkEnded{} })
	case checkEnded:
		c.SendAfter(interval, checkDue{})
	default:
		return p.Base.HandleInfo(c, msg)
	}
	return nil
}

func (p *Process) checkAll(ctx context.Context) {
	usage := p.Health.Caches()
	maps.DeleteFunc(p.caches, func(bucket string, _ *cacheState) bool { return usage[bucket] == nil })
	for bucket, byNode := range usage {
		if p.caches[bucket] == nil {
			p.caches[bucket] = &cacheState{machine: machine{}}
		}
		state := p.caches[bucket]
		err := p.check(ctx, bucket, state.machine, byNode)
		if err != nil && !state.isFailing && ctx.Err() == nil && !errors.Is(err, store.ErrNotFound) {
			p.Log.Warn("cache_not_adjusted", "bucket", bucket, "err", err)
		}
		state.isFailing = err != nil
	}
}

func (p *Process) check(ctx context.Context, bucket string, m machine, usage map[string]health.Memory) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	doc, err := p.Buckets.Get(ctx, bucket)
	if err != nil {
		return err
	}
	config, err := p.Creator.Config(ctx, bucket)
	if err != nil || config.Eviction != cluster.AutoDelete {
		return err
	}
	maps.DeleteFunc(usage, func(node string, _ health.Memory) bool {
		return !slices.Contains(doc.Servers, node) || p.Health.Node(node).State != cluster.NodeUp
	})
	changes := m.decide(facts{
		at: time.Now(), quota: uint64(config.QuotaBytes), chains: doc.Map, target: doc.Target, nodes: usage,
		hasOwnAge: config.TombstoneAge == "" || settings.HasOwnTombstoneAge(config), // an empty age has yet to be learned
	})
	_, err = engineconn.OnNodes(slices.Sorted(maps.Keys(changes)), "adjusting the cache", func(node string) (none struct{}, err error) {
		if changes[node].restoresQuota {
			if err = p.Guard.Pass(ctx, nodes.Adjust, bucket, node); err == nil {
				err = p.Creator.RestoreQuota(ctx, bucket, node)
			}
			if err == nil {
				m.handleRestored(node)
			}
		}
		return none, errors.Join(err, p.apply(ctx, bucket, node, changes[node]))
	})
	return err
}

func (p *Process) apply(ctx context.Context, bucket, node string, c change) (failed error) {
	set := func(key string, value any) {
		command := enginecmd.SetParam{Key: key, Value: fmt.Sprint(value)}
		if err := enginecmd.Exec(ctx, p.Guard.SendFor(nodes.Adjust), changeTimeout, node, bucket, command); err != nil {
			failed = errors.Join(failed, fmt.Errorf("setting %s: %w", key, err))
		} else {
			p.Log.Info("cache_adjusted", "bucket", bucket, "node", node, "setting", key, "value", value)
		}
	}
	if c.age > 0 {
		err := p.Creator.WithConfig(ctx, bucket, node, func(_ context.Context, config cluster.BucketConfig) error {
			if !settings.HasOwnTombstoneAge(config) { // the user may have set it since the check began
				set(settings.PurgeAgeKey, int(c.age.Seconds()))
			}
			return nil
		})
		failed = errors.Join(failed, err)
	}
	if c.high > 0 {
		set("mem_low_wat_percent", float64(c.low)/100)
		set("mem_high_wat_percent", float64(c.high)/100)
	}
	if c.quota > 0 {
		set("max_size", c.quota)
	}
	return failed
}
