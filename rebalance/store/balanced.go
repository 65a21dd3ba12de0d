package store

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A bucket's past balanced maps are stored outside its document, because the document is rewritten
// for every move. These maps are written once per rebalance, and only serve as hints when the next
// rebalance plans its map.

// maxBalancedMaps is how many past maps are kept for each bucket. Three are enough for the
// target of a stopped rebalance, the map from before that rebalance, and a map from before a
// failover.
const maxBalancedMaps = 3

// balancedDocument is the stored form of a bucket's past balanced maps. In each map, the chains
// refer to nodes by their index in that map's field Members.
type balancedDocument struct {
	Schema int              `json:"schema"`
	UUID   string           `json:"uuid"`
	Maps   []balancedStored `json:"maps"`
}

type balancedStored struct {
	Nodes   []vbmap.Node `json:"nodes"`
	Members []string     `json:"members"`
	Map     [][]int      `json:"map"`
}

// Balanced returns the maps that [Buckets.KeepBalanced] has saved for a bucket, newest first. There
// may be none. Maps that were saved with another UUID belong to an earlier bucket of the same name,
// and are left out.
func (b *Buckets) Balanced(ctx context.Context, bucket, uuid string) ([]vbmap.Past, error) {
	key := record.Balanced.Of(bucket)
	stored, revision, err := record.At[[]byte](b.store, key).Read(ctx)
	if err != nil || revision == 0 {
		return nil, err
	}
	return decodeBalanced(key.String(), uuid, stored)
}

// KeepBalanced saves a balanced map of a bucket, so that a later rebalance can use it as a hint:
// see [vbmap.Params].Past.
//
// The store keeps a bucket's three most recent maps, and at most one for each set of nodes. If the
// maps that were saved earlier are corrupt, they are discarded.
func (b *Buckets) KeepBalanced(ctx context.Context, bucket, uuid string, m vbmap.Past) error {
	if err := vbmap.Validate(m.Map, vbmap.Rules{}); err != nil {
		return fmt.Errorf("bucket %q: %w", bucket, err)
	}
	key := record.Balanced.Of(bucket)
	_, _, err := record.At[[]byte](b.store, key).Update(ctx, func(stored *[]byte, _ uint64) (record.Outcome, error) {
		past, err := decodeBalanced(key.String(), uuid, *stored)
		if err != nil && !errors.As(err, new(*CorruptError)) { // a missing record counts as corrupt
			return record.Leave, err
		}
		past = slices.DeleteFunc(past, func(other vbmap.Past) bool { return sameNodes(other.Nodes, m.Nodes) })
		past = slices.Insert(past, 0, m)
		*stored, err = json.Marshal(encodeBalanced(uuid, past[:min(len(past), maxBalancedMaps)]))
		return record.Put, err
	})
	return err
}

// sameNodes compares the names of nodes, in any order.
func sameNodes(a, b []vbmap.Node) bool {
	names := func(nodes []vbmap.Node) map[string]bool {
		set := map[string]bool{}
		for _, node := range nodes {
			set[node.Name] = true
		}
		return set
	}
	return maps.Equal(names(a), names(b))
}

func encodeBalanced(uuid string, past []vbmap.Past) balancedDocument {
	doc := balancedDocument{Schema: SchemaVersion, UUID: uuid}
	for _, m := range past {
		names := nodeIndex{}
		stored := balancedStored{Nodes: m.Nodes, Map: names.chains(m.Map)}
		stored.Members = names.list()
		doc.Maps = append(doc.Maps, stored)
	}
	return doc
}

// decodeBalanced returns the past maps that [Buckets.KeepBalanced] has saved. It returns none if
// the record has a different UUID, because it then belongs to an earlier bucket of the same name.
func decodeBalanced(key, uuid string, value []byte) ([]vbmap.Past, error) {
	doc, err := record.Decode[balancedDocument](key, value)
	if err != nil {
		return nil, err
	}
	if doc.Schema != SchemaVersion {
		return nil, &SchemaError{Key: key, Found: doc.Schema}
	}
	if doc.UUID != uuid {
		return nil, nil
	}
	var past []vbmap.Past
	for i, stored := range doc.Maps {
		m, err := namedMap(stored.Map, stored.Members)
		if err == nil {
			err = vbmap.Validate(m, vbmap.Rules{})
		}
		if err != nil {
			return nil, &CorruptError{Key: key, Err: fmt.Errorf("map %d: %w", i, err)}
		}
		past = append(past, vbmap.Past{Map: m, Nodes: stored.Nodes})
	}
	return past, nil
}
