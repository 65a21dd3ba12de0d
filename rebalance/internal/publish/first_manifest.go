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

// FirstManifest replaces any collections manifest that a new bucket has inherited. Engines up to
// version 7.6 may still have the manifest of an earlier bucket on disk. If a node has one,
// FirstManifest sets a default manifest with a higher uid on all nodes, and returns it. Otherwise
// it returns nil.
//
// The last parameter lists the nodes on which the bucket starts with existing data. Such data must
// keep its collections, so FirstManifest replaces nothing unless that list is empty.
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

// checkKeepsCollections returns an error if a new bucket would lose the collections of the data
// that it has found on disk. It is given every node's manifest, and the nodes that have data.
//
// The danger is a leftover manifest on a node without data. If that manifest is different, and its
// uid is at least as high, it would later overwrite the manifest on the nodes with data.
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
