package nodes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/store"
)

// ErrForeignStore means that a store has nothing in common with a configuration.
var ErrForeignStore = errors.New("the store belongs to another cluster")

// CheckOwner refuses a store that shares neither its name nor any node with a configuration. It changes nothing.
//
// Many clusters have a node "n0", so if the configuration and the store have different cluster names, only addresses count.
func CheckOwner(ctx context.Context, s store.Store, name string, configured []cluster.Node) error {
	var is knownIdentity
	var doc catalog.ClusterDocument
	for key, into := range map[string]any{identityKey: &is, catalog.ClusterKey: &doc} {
		value, _, err := s.Get(ctx, key)
		if err != nil && !errors.Is(err, store.ErrNotFound) {
			return err
		}
		if err == nil && json.Unmarshal(value, into) != nil {
			return nil //nolint:nilerr // opening the cluster says what is wrong with the store
		}
	}
	stored := doc.Configured
	for _, m := range doc.Members {
		stored = append(stored, m.Node)
	}
	if len(stored) == 0 || is.Name == "" || is.Name == name {
		return nil
	}
	for _, n := range configured {
		if slices.ContainsFunc(stored, func(has cluster.Node) bool { return has.Addr == n.Addr || name == "" && has.Name == n.Name }) {
			return nil
		}
	}
	return fmt.Errorf("%w: that cluster is named %q and has nodes such as %s (%s), but the configuration has neither this name nor these nodes. Check the \"store\" or \"etcd.prefix\" setting; "+
		"if this is the right store, set `name: %[2]q` in the configuration", ErrForeignStore, is.Name, stored[len(stored)-1].Name, stored[len(stored)-1].Addr)
}
