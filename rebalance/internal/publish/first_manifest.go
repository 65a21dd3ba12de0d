package publish

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

// FirstManifest returns the initial manifest of a new bucket. Engines up to 7.6 may still have the
// manifest of an earlier bucket on disk. In that case FirstManifest sets a default manifest with a
// higher uid on all nodes, and returns that manifest. If no engine has an old manifest,
// FirstManifest returns nil.
//
// The argument used lists the nodes that have found data in the bucket's files. If there are any,
// nothing is sent, because the bucket keeps their collections.
func (p *Publisher) FirstManifest(ctx context.Context, bucket string, nodes, used []string) ([]byte, error) {
	found, unread := engineconn.Each(nodes, func(node string) (collections.Manifest, error) {
		m, _, err := p.readManifest(ctx, bucket, node, enginecmd.ReadManifest{})
		return m, err
	})
	if unread != nil {
		return nil, unread
	}
	if len(used) > 0 {
		return nil, checkKeepsCollections(found, used)
	}
	highest := newest(found, nodes).UID
	if highest == 0 {
		return nil, nil
	}
	first := collections.Default(highest + 1)
	_, unset := engineconn.Each(nodes, func(node string) (struct{}, error) {
		return struct{}{}, p.setManifest(ctx, bucket, node, found[node].UID, first)
	})
	if unset != nil {
		return nil, unset
	}
	return first.Text(), nil
}

func newest(found map[string]collections.Manifest, nodes []string) collections.Manifest {
	m := collections.Default(0)
	for _, node := range slices.Sorted(slices.Values(nodes)) {
		if found[node].UID > m.UID {
			m = found[node]
		}
	}
	return m
}

// checkKeepsCollections protects the collections of existing data. It fails if a node without data
// has a different manifest whose uid is at least as high, because that manifest would replace the
// one on the nodes with data.
func checkKeepsCollections(found map[string]collections.Manifest, used []string) error {
	kept := newest(found, used)
	for _, node := range slices.Sorted(maps.Keys(found)) {
		if m := found[node]; !slices.Contains(used, node) && m.UID >= kept.UID && !m.Equal(kept) {
			return fmt.Errorf("%s has no documents, but a collections manifest that would replace the one on %s: "+
				"stop the engine on %[1]s, and delete the bucket's folder there", node, used[0])
		}
	}
	return nil
}
