package nodes

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// surveyTimeout limits how long one node may take to report its buckets.
const surveyTimeout = 3 * time.Second

// UnknownBuckets finds the buckets that the nodes have and the store lacks, such as one that was
// created after the backup from which the store was restored. No rebalance moves such a bucket, so
// it would lose documents with each node that is removed. Its methods may be called from any
// goroutine.
type UnknownBuckets struct {
	members *catalog.Members
	buckets *store.Buckets
	configs *Configs
	engines *Engines
	guard   *Guard
	health  *health.Monitor
	log     *slog.Logger

	// ignoring serialises changes of the list of ignored buckets.
	ignoring sync.Mutex

	mu sync.Mutex
	// running has the unknown buckets that each node's engine has last reported.
	running map[string][]string
}

// Survey asks the members' engines which buckets they run. A node that doesn't answer keeps its
// last answer.
func (u *UnknownBuckets) Survey(ctx context.Context) {
	members := settings.NamesOf(u.members.All())
	asked := lists.Keep(members, func(node string) bool { return !u.health.Node(node).Gone() })
	answers, failed := engineconn.Each(asked, func(node string) ([]string, error) { return u.surveyNode(ctx, node) })
	if failed != nil {
		u.log.Debug("buckets_not_listed", "part", "nodes", "err", failed)
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	for node, buckets := range answers {
		for _, bucket := range lists.Exclude(buckets, u.running[node]...) {
			u.log.Warn("bucket_unknown", "part", "nodes", "bucket", bucket, "node", node)
		}
		u.running[node] = buckets
	}
	maps.DeleteFunc(u.running, func(node string, _ []string) bool { return !slices.Contains(members, node) })
}

func (u *UnknownBuckets) surveyNode(ctx context.Context, node string) (unknown []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	send := u.guard.SendFor(Look)
	stats, err := enginecmd.Ask(ctx, send, 0, node, "", enginecmd.ReadStats{Group: "bucket_details"})
	if err != nil || len(stats) == 0 {
		return nil, err
	}
	var all struct {
		Buckets []kv.BucketDetails `json:"buckets"`
	}
	if err := json.Unmarshal([]byte(stats[0][1]), &all); err != nil {
		return nil, err
	}
	for _, b := range all.Buckets {
		// The janitor takes the buckets of standalone nodes over, or reports why it can't.
		if b.Name == "" || b.State != kv.BucketReady || slices.Contains(u.engines.StandaloneBuckets(node), b.Name) {
			continue
		}
		// Check the store before and after the node's answer, since the bucket may be created or
		// deleted meanwhile.
		isUnknown, err := u.isUnknown(ctx, b.Name, node)
		if isUnknown {
			isUnknown, err = isInUse(ctx, send, b.Name, node)
		}
		if isUnknown {
			isUnknown, err = u.isUnknown(ctx, b.Name, node)
		}
		if err != nil {
			return nil, err
		}
		if isUnknown {
			unknown = append(unknown, b.Name)
		}
	}
	return unknown, nil
}

// isUnknown reports whether the store has neither the bucket nor its pending deletion on the node.
func (u *UnknownBuckets) isUnknown(ctx context.Context, bucket, node string) (bool, error) {
	if _, err := u.buckets.Look(ctx, bucket); err == nil || catalog.IgnoreNotFound(err) != nil {
		return false, err
	}
	left, err := u.buckets.Erasures(ctx)
	return err == nil && !slices.ContainsFunc(left, func(x store.Erasure) bool {
		return x.Bucket == bucket && x.Deleted && slices.Contains(x.Nodes, node)
	}), err
}

// isInUse reports whether a node has copies of a bucket, and either documents or a manager's map.
// A bucket that a failed creation has left behind has none of these.
func isInUse(ctx context.Context, send enginecmd.Send, bucket, node string) (bool, error) {
	copies, err := enginecmd.Ask(ctx, send, 0, node, bucket, enginecmd.ReadCopies{})
	if engineconn.WithoutBucket(err) {
		return false, nil
	}
	if err != nil || len(copies) == 0 {
		return false, err
	}
	for _, info := range copies {
		if info.HighSeqno > 0 {
			return true, nil
		}
	}
	text, _ := enginecmd.Ask(ctx, send, 0, node, bucket, enginecmd.ReadMap{}) // the bucket may have no map
	return publish.Parse(text, bucket).UUID != "", nil
}

// List returns the unknown buckets, sorted by name, except for ignored ones. They are those of the
// last [UnknownBuckets.Survey], and those that the agents remember. It queries no node.
func (u *UnknownBuckets) List(ctx context.Context) (unknown []cluster.UnknownBucket, err error) {
	stored, err := u.storedNames(ctx)
	if err != nil {
		return nil, err
	}
	configs, err := u.configs.all(ctx)
	if err != nil {
		return nil, err
	}
	ignored, _, err := u.ignored().Read(ctx)
	if err != nil {
		return nil, err
	}
	members, nodes := settings.NamesOf(u.members.All()), map[string][]string{}
	u.mu.Lock()
	for _, node := range members {
		for _, bucket := range u.running[node] {
			nodes[bucket] = append(nodes[bucket], node)
		}
	}
	u.mu.Unlock()
	for bucket, config := range configs {
		if config.UUID != "" {
			nodes[bucket] = members // any of them may have files that its restarted engine hasn't loaded
		}
	}
	created, err := u.storedNames(ctx)
	for _, bucket := range lists.Exclude(slices.Sorted(maps.Keys(nodes)), slices.Concat(stored, created, ignored)...) {
		unknown = append(unknown, cluster.UnknownBucket{Name: bucket, Nodes: slices.Clone(nodes[bucket])})
	}
	return unknown, err
}

func (u *UnknownBuckets) storedNames(ctx context.Context) (names []string, err error) {
	docs, err := u.buckets.List(ctx)
	for _, doc := range docs {
		names = append(names, doc.Name)
	}
	return names, err
}

// ignored returns the record of the buckets that belong to somebody else.
func (u *UnknownBuckets) ignored() record.Record[[]string] {
	return record.At[[]string](u.configs.store, record.IgnoredBuckets)
}

// CheckRemoval returns an error if any of the nodes has an unknown bucket.
func (u *UnknownBuckets) CheckRemoval(ctx context.Context, nodes ...string) error {
	if len(nodes) == 0 {
		return nil
	}
	u.Survey(ctx)
	unknown, err := u.List(ctx)
	for _, b := range unknown {
		if holders := lists.Intersect(nodes, b.Nodes); len(holders) > 0 {
			return &unknownInUse{cluster.NodeInUseError{Node: holders[0], Bucket: b.Name}}
		}
	}
	return err
}

// unknownInUse is a [cluster.NodeInUseError] for a bucket that no rebalance can move.
type unknownInUse struct{ cause cluster.NodeInUseError }

func (e *unknownInUse) Error() string {
	return fmt.Sprintf("%s can't be removed: %s", e.cause.Node, advice.UnknownBucket(e.cause.Bucket, []string{e.cause.Node}))
}

func (e *unknownInUse) Unwrap() error { return &e.cause }

// Ignore implements Cluster.IgnoreBucket.
func (u *UnknownBuckets) Ignore(ctx context.Context, bucket string) error {
	u.Survey(ctx)
	unknown, err := u.List(ctx)
	if err != nil {
		return err
	}
	isUnknown := slices.ContainsFunc(unknown, func(b cluster.UnknownBucket) bool { return b.Name == bucket })
	return u.changeIgnored(ctx, func(ignored []string) ([]string, error) {
		if !isUnknown && !slices.Contains(ignored, bucket) {
			return nil, fmt.Errorf("%w: %q is not a bucket that the nodes have and the store lacks", cluster.ErrInvalidSetting, bucket)
		}
		return lists.Union(ignored, []string{bucket}), nil
	})
}

// Own undoes [UnknownBuckets.Ignore] for a bucket that has been created or adopted.
func (u *UnknownBuckets) Own(ctx context.Context, bucket string) error {
	return u.changeIgnored(ctx, func(ignored []string) ([]string, error) { return lists.Exclude(ignored, bucket), nil })
}

func (u *UnknownBuckets) changeIgnored(ctx context.Context, edit func([]string) ([]string, error)) error {
	u.ignoring.Lock()
	defer u.ignoring.Unlock()
	ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
	defer cancel()
	before, _, err := u.ignored().Read(ctx)
	if err != nil {
		return err
	}
	after, err := edit(before)
	if err != nil || len(after) == len(before) {
		return err
	}
	return u.ignored().Save(ctx, after)
}
