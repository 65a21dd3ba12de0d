package nodes

import (
	"cmp"
	"context"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// StatsOn reads a group of a bucket's statistics from a node.
func StatsOn(
	ctx context.Context, send enginecmd.Send, timeout time.Duration, node, bucket, group string, only ...string,
) (stat.Set, error) {
	return byName(enginecmd.Ask(ctx, send, timeout, node, bucket, enginecmd.ReadStats{Group: group, Only: only}))
}

func byName(all []enginecmd.Stat, err error) (stat.Set, error) {
	stats := make(stat.Set, len(all))
	for _, reported := range all {
		stats[reported[0]] = reported[1]
	}
	return stats, err
}

// Running holds the settings with which an engine is running a bucket. Settings that the engine
// doesn't report are zero.
type Running struct {
	// Path is the directory with the bucket's files: the configured directory, followed by the
	// bucket's name.
	Path     string
	Quota    int64
	Eviction cluster.Eviction
	storage  storage
	stats    settings.Stats
}

// RunningOn asks a node for the settings of a bucket.
func RunningOn(ctx context.Context, send enginecmd.Send, timeout time.Duration, node, bucket string) (running Running, err error) {
	stats, err := byName(enginecmd.Ask(ctx, send, timeout, node, bucket, enginecmd.ReadStats{Group: "config", Only: settings.StatNames()}))
	running.stats = stats
	running.Path, running.Eviction = stats[stat.Directory], cluster.Eviction(stats[stat.EvictionPolicy])
	running.Quota = stats.Int(stat.Quota)
	switch {
	case stats.IsEphemeral():
		running.storage, running.Eviction = storage{kind: cluster.Ephemeral}, cluster.Eviction(stats[stat.FullPolicy])
	case stats.IsPersistent() && stats.IsCouchstore():
		running.storage = storage{kind: cluster.Persistent}
	case stats.IsPersistent():
		running.storage = storage{cluster.Persistent, stats[stat.Backend]}
	}
	if engineconn.NotOffered(err) {
		err = nil
	}
	return running, err
}

// Reported tracks the settings with which connected engines run their buckets. Differences from the
// stored settings matter, because an engine gets the stored settings when it restarts. If those
// name another directory or back end, the engine then finds none of its documents.
type Reported struct {
	mu    sync.Mutex
	known map[bucketOn]*report
}

type report struct {
	Running

	// failure is why the last attempt to learn or correct the settings has failed.
	failure error
	// quotaProblem says why the quota differs from the stored one, if it can't be corrected.
	quotaProblem string
}

func (r *Reported) note(at bucketOn, engine Running) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.known[at] = cmp.Or(r.known[at], &report{})
	r.known[at].Running = engine
}

// visit looks up the settings that a node has reported for a bucket, and calls f with them while it
// holds r.mu. If the node has reported none, it does nothing. In particular it adds no entry: only
// a [nodeWatch] may add one, because the nodeWatch also removes the entry when it loses its
// connection.
func (r *Reported) visit(at bucketOn, f func(*report)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if known := r.known[at]; known != nil {
		f(known)
	}
}

func (r *Reported) forget(at bucketOn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.known, at)
}

// on returns the settings that the given nodes have reported for bucket.
func (r *Reported) on(bucket string, nodes []string) map[string]Running {
	running := map[string]Running{}
	for _, node := range nodes {
		r.visit(bucketOn{bucket, node}, func(known *report) { running[node] = known.Running })
	}
	return running
}

func (r *Reported) failures(bucket string, nodes []string) map[string]error {
	failures := map[string]error{}
	for _, node := range nodes {
		r.visit(bucketOn{bucket, node}, func(known *report) { failures[node] = known.failure })
	}
	return failures
}

// Differences describes the servers on which a bucket differs from its stored settings,
// with advice.
func (r *Reported) Differences(config cluster.BucketConfig, servers []string) (problems []cluster.HealthProblem) {
	running := r.on(config.Name, servers)
	stored, byPath := config.Directory+"/"+config.Name, map[string][]string{}
	for _, node := range servers {
		if current := running[node]; current.Path != "" && current.storage.kind != cluster.Ephemeral &&
			path.Clean(current.Path) != path.Clean(stored) {
			byPath[current.Path] = append(byPath[current.Path], node)
		}
	}
	for _, current := range slices.Sorted(maps.Keys(byPath)) {
		problems = append(problems, settings.Problemf(byPath[current],
			"the files on %s are in %q, but a restarted engine would look in %q, as the store says. %v",
			strings.Join(byPath[current], ", "), current, stored, advice.OtherDirectory(config.Name)))
	}
	for _, group := range byStorage(running) {
		if group.storage != storageOf(config) {
			problems = append(problems,
				settings.Problemf(group.nodes, "it is %v, but a restarted engine would make it %v, as the store says, and start empty. "+
					"Replace such nodes before their engines restart", group, storageOf(config)))
		}
	}
	problems = append(problems, r.quotaProblems(config.Name, servers)...)
	return append(problems, settings.Differences(config, servers, ReportsOf(running, config), r.failures(config.Name, servers))...)
}

// DurableReplicas tracks a limit of each KV engine: the highest number of replicas that a vbucket
// may have for the engine to accept durable writes to it. The limit is fixed when the bucket is
// created on the engine. This manager sets it to three, but an engine that has run since before an
// upgrade may still have the default of two.
type DurableReplicas struct {
	// limits maps a [bucketOn] to the highest number of replicas with which that engine accepts
	// durable writes. There is only an entry if that number is below [settings.MaxReplicas].
	limits sync.Map
}

// note records an engine's maximum number of replicas, which may have changed in a restart. 0 means
// that the engine doesn't report one, and counts as no limit.
func (d *DurableReplicas) note(at bucketOn, most int) {
	if most > 0 && most < settings.MaxReplicas {
		d.limits.Store(at, most)
	} else {
		d.forget(at)
	}
}

func (d *DurableReplicas) forget(at bucketOn) { d.limits.Delete(at) }

// Refusing lists the servers that refuse durable writes with the bucket's number of replicas.
func (d *DurableReplicas) Refusing(doc store.BucketDoc) (nodes []string) {
	for _, node := range doc.Servers {
		if most, ok := d.limits.Load(bucketOn{doc.Name, node}); ok && most.(int) < doc.Replicas {
			nodes = append(nodes, node)
		}
	}
	return nodes
}
