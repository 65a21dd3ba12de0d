package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/route"
)

// Buckets lists the buckets of all seeds that answer, with repetitions. It fails if none does, or if they belong to different clusters.
func Buckets(ctx context.Context, a Access) (names []string, err error) {
	routes := route.New(*a.Nodes)
	defer routes.Close()
	found, failed := make([][]string, len(a.Nodes.Seeds)), make([]error, len(a.Nodes.Seeds))
	clusters := make([]string, len(a.Nodes.Seeds))
	var asking sync.WaitGroup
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

// clusterOf returns the UUID of a node's cluster, or "" if the node doesn't tell.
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
	b, err := connect(ctx, a)
	if err != nil {
		return 0, err
	}
	defer b.routes.Close()
	err = b.retry(ctx, 1, func(ctx context.Context, m *route.Map) (int, error) {
		documents = 0
		for _, addr := range actives(m) {
			var items string
			err := b.routes.Attempt(ctx, m, addr, func(ctx context.Context, node *kv.Client) error {
				return node.Stats(ctx, "", func(key, value string) {
					if key == "curr_items" {
						items = value
					}
				})
			})
			if err != nil {
				return 1, err
			}
			n, err := strconv.ParseUint(items, 10, 64)
			if documents += n; err != nil {
				return 1, fmt.Errorf("%s doesn't report its number of documents", addr)
			}
		}
		return 0, nil
	})
	return documents, err
}
