package nodes

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

// Running has the settings with which a bucket runs on an engine. Those that the engine doesn't report are zero.
type Running struct {
	// Path is the directory with the bucket's files: that of its settings, followed by its name.
	Path     string
	Quota    int64
	Eviction cluster.Eviction
	storage  storage
}

// RunningOn asks a node for the settings of a bucket.
func RunningOn(ctx context.Context, send enginecmd.Send, limit time.Duration, node, bucket string) (is Running, err error) {
	stats, err := enginecmd.Ask(ctx, send, limit, node, bucket, enginecmd.ReadStats{Group: "config"})
	var (
		kind       cluster.BucketKind
		backend    string
		fullPolicy cluster.Eviction
	)
	for _, stat := range stats {
		switch key, value := stat[0], stat[1]; key {
		case "ep_dbname":
			is.Path = value
		case "ep_max_size":
			is.Quota, _ = strconv.ParseInt(value, 10, 64)
		case "ep_item_eviction_policy":
			is.Eviction = cluster.Eviction(value)
		case "ep_ephemeral_full_policy":
			fullPolicy = cluster.Eviction(value)
		case "ep_bucket_type":
			kind = cluster.BucketKind(value)
		case "ep_backend":
			backend = value
		}
	}
	switch {
	case kind == cluster.Ephemeral && fullPolicy != "": // an embedded node without a disk calls every bucket ephemeral, but reports no such policy
		is.storage, is.Eviction = storage{kind: kind}, fullPolicy
	case kind == cluster.Persistent && backend == couchstore:
		is.storage = storage{kind: kind}
	case kind == cluster.Persistent:
		is.storage = storage{kind, backend}
	}
	if engineconn.NotOffered(err) {
		err = nil
	}
	return is, err
}

// Reported tracks the settings with which the engines that are connected run their buckets. A restarted engine gets those from the store. With
// another directory or back end it finds none of its documents.
type Reported struct{ known sync.Map }

func (r *Reported) note(at bucketOn, is Running) { r.known.Store(at, is) }
func (r *Reported) forget(at bucketOn)           { r.known.Delete(at) }

// on returns what some nodes have reported about a bucket.
func (r *Reported) on(bucket string, nodes []string) map[string]Running {
	running := map[string]Running{}
	for _, node := range nodes {
		if is, known := r.known.Load(bucketOn{bucket, node}); known {
			running[node] = is.(Running)
		}
	}
	return running
}

// Differences says which servers have a bucket in another directory, or of another kind, than its stored settings name, and what to do.
func (r *Reported) Differences(config cluster.BucketConfig, servers []string) (problems []string) {
	running := r.on(config.Name, servers)
	stored, byPath := config.Directory+"/"+config.Name, map[string][]string{}
	for _, node := range servers {
		if is := running[node]; is.Path != "" && is.storage.kind != cluster.Ephemeral && path.Clean(is.Path) != path.Clean(stored) {
			byPath[is.Path] = append(byPath[is.Path], node)
		}
	}
	for _, is := range slices.Sorted(maps.Keys(byPath)) {
		problems = append(problems, fmt.Sprintf("the files on %s are in %q, but a restarted engine would look in %q, as the store says. %v",
			strings.Join(byPath[is], ", "), is, stored, advice.OtherDirectory(config.Name)))
	}
	for _, group := range byStorage(running) {
		if group.storage != storageOf(config) {
			problems = append(problems, fmt.Sprintf("it is %v, but a restarted engine would make it %v, as the store says, and start empty. "+
				"Replace such nodes before their engines restart", group, storageOf(config)))
		}
	}
	return problems
}
