package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/internal/route"
)

// Buckets lists the buckets of all seed nodes that answer; the list may contain duplicates. It
// fails if no seed answers, or if the seeds belong to different clusters.
func Buckets(ctx context.Context, a Access) (names []string, err error) {
	routes := route.New(*a.Nodes)
	defer routes.Close()
	found, failed := make([][]string, len(a.Nodes.Seeds)), make([]error, len(a.Nodes.Seeds))
	clusters := make([]string, len(a.Nodes.Seeds))
	var asking task.Group
	for i, addr := range a.Nodes.Seeds {
		asking.Go(func() {
			var node *kv.Client
			if node, failed[i] = kv.Connect(ctx, routes.Endpoint(addr), ""); failed[i] == nil {
				found[i], failed[i] = node.Buckets(ctx)
				clusters[i] = clusterOf(ctx, node)
				_ = node.Close() // never fails
			}
		})
	}
	asking.Wait()
	if !slices.Contains(failed, nil) {
		return nil, fmt.Errorf("no node lists its buckets: %w", errors.Join(failed...))
	}
	if groups := route.Disagreement(a.Nodes.Seeds, clusters); groups != "" {
		return nil, fmt.Errorf("the seeds belong to different clusters: %s; leave out those of the other cluster", groups)
	}
	return slices.Concat(found...), nil
}

// clusterOf returns the UUID of a node's cluster, or "" if the node doesn't report it.
func clusterOf(ctx context.Context, node *kv.Client) string {
	var list struct {
		Cluster string `json:"clusterUUID"`
	}
	if text, err := node.ClusterConfig(ctx); err != nil || json.Unmarshal(text, &list) != nil {
		return ""
	}
	return list.Cluster
}

// Count asks the actives of a bucket how many documents they have.
func Count(ctx context.Context, a Access) (documents uint64, err error) {
	b, err := connect(ctx, a, false)
	if err != nil {
		return 0, err
	}
	defer b.routes.Close()
	err = b.retry(ctx, 1, func(ctx context.Context, m *route.Map) (int, error) {
		documents = 0
		for _, addr := range actives(m) {
			stats, err := b.statsOf(ctx, m, addr, "")
			if err != nil {
				return 1, err
			}
			n, err := strconv.ParseUint(stats[stat.ActiveDocuments], 10, 64)
			documents += n
			if err != nil {
				return 1, fmt.Errorf("%s doesn't report its number of documents", addr)
			}
		}
		return 0, nil
	})
	return documents, err
}

// Contents describes the documents of a backup.
type Contents struct {
	// Restored has the counts that a restore into a new bucket would report.
	Restored Restored
	// KeyBytes and ValueBytes are the total size of the documents that would be restored.
	KeyBytes, ValueBytes int64
	// Shortened describes the documents that a maximum TTL would make expire earlier.
	Shortened []string
}

// Measure reads a backup, and reports what restoring it into a new, empty bucket with the given
// maximum TTL would write. It contacts no bucket, so it can be called before the bucket is created.
func Measure(ctx context.Context, from Source, maxTTL time.Duration, progress Progress) (Contents, error) {
	s, err := from.open(ctx, progress)
	if err != nil {
		return Contents{}, err
	}
	var counts tally
	var keys, values, shortened, shortenedByOwn atomic.Int64
	now, limit := time.Now(), int64(maxTTL/time.Second)
	err = inParallel(ctx, progress, "counting documents", s.vbuckets, func() func(context.Context, sourceVBucket) error {
		reader := new(changeReader)
		return func(ctx context.Context, v sourceVBucket) error {
			return reader.finalVersions(v.files, func(c change) error {
				result := s.skipReason(c)
				if result == undecided {
					_, result = Policy{}.firstStep(c, now)
				}
				if result == undecided {
					result = Policy{}.outcomeOf(c, false)
					keys.Add(int64(len(c.key)))
					values.Add(int64(len(c.value)))
					if own, hasOwn := s.limits[c.collection]; !hasOwn && c.exceeds(limit, now) {
						shortened.Add(1)
					} else if limit != 0 && c.exceeds(own, now) {
						shortenedByOwn.Add(1)
					}
				}
				counts[result].Add(1)
				return context.Cause(ctx)
			})
		}
	})
	if err != nil {
		return Contents{}, err
	}
	s.suggestEarlier(ctx, func(change) bool { return true }, counts.foundAny())
	var problems []string
	if n := shortened.Load(); n > 0 {
		problems = append(problems, shortenedByBucket(n, limit))
	}
	if n := shortenedByOwn.Load(); n > 0 {
		problems = append(problems, fmt.Sprintf("%d documents expire earlier than in the backup, because of their collection's maxTTL", n))
	}
	for _, text := range problems {
		s.warnf("%s", text)
	}
	done := counts.result(s, true)
	done.Collections = slices.DeleteFunc(slices.Sorted(maps.Values(s.selected)), func(name string) bool {
		return name == "_default._default"
	})
	return Contents{done, keys.Load(), values.Load(), problems}, nil
}
