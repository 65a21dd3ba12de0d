package nodes

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// An engine doesn't remember a bucket's kind or storage back end: the manager passes both at each
// start. So if another program has created the bucket, both must be read from the engines and
// stored before any engine restarts.

// storage is a bucket's kind and back end. The kind is empty if it is unknown. The back end is
// empty for Couchstore, or if the bucket has none.
type storage struct {
	kind    cluster.BucketKind
	backend string
}

func storageOf(b cluster.BucketConfig) storage {
	return storage{cmp.Or(b.Kind, cluster.Persistent), settings.Backend(b)}
}

// isDefault reports whether s is the storage that a bucket gets if its settings name no kind and no
// back end.
func (s storage) isDefault() bool { return s.kind != cluster.Ephemeral && s.backend == "" }

func (s storage) String() string {
	if s.backend != "" {
		return string(s.kind) + " with " + printable.Line(s.backend)
	}
	return string(s.kind)
}

// storageGroup has the nodes that report the same storage.
type storageGroup struct {
	storage storage
	nodes   []string
}

func (g storageGroup) String() string {
	return g.storage.String() + " on " + strings.Join(g.nodes, ", ")
}

// byStorage groups nodes by the bucket kind and back end that they report. It omits nodes that
// report no kind.
func byStorage(running map[string]Running) (groups []storageGroup) {
	for _, node := range slices.Sorted(maps.Keys(running)) {
		storage := running[node].storage
		if i := slices.IndexFunc(groups, func(g storageGroup) bool { return g.storage == storage }); i >= 0 {
			groups[i].nodes = append(groups[i].nodes, node)
		} else if storage.kind != "" {
			groups = append(groups, storageGroup{storage, []string{node}})
		}
	}
	return groups
}

// WithKindOf returns config with the kind and back end that the engines report. If those differ
// from config's, the result also takes the engines' eviction policy, and its BucketSettings are
// cleared, because they depend on the kind. WithKindOf fails if the engines disagree.
func WithKindOf(running map[string]Running, config cluster.BucketConfig) (cluster.BucketConfig, error) {
	groups := byStorage(running)
	if len(groups) > 1 {
		return config, fmt.Errorf("the engines disagree about bucket %q: it is %v, but %v", config.Name, groups[0], groups[1])
	}
	if len(groups) == 1 && groups[0].storage != storageOf(config) {
		current := running[groups[0].nodes[0]]
		config.Kind = current.storage.kind
		config.Backend = current.storage.backend
		config.Eviction = current.Eviction
		config.BucketSettings = cluster.BucketSettings{}
	}
	return config, nil
}

// keepSettings returns the settings for a bucket that is being created, but that some engines
// already have. Where the user hasn't specified a setting, it takes the value that those engines
// are running with.
func keepSettings(running map[string]Running, asked cluster.BucketConfig) (cluster.BucketConfig, error) {
	config, err := WithKindOf(running, asked)
	groups := byStorage(running)
	switch {
	case err != nil:
		return config, err
	case asked.Kind != "" && asked.Kind != config.Kind, asked.Backend != "" && settings.Backend(asked) != settings.Backend(config):
		return asked, fmt.Errorf("%w: bucket %q is already %v, which cannot be changed", cluster.ErrInvalidSetting, asked.Name, groups[0])
	}
	config.Eviction, config.BucketSettings = asked.Eviction, asked.BucketSettings
	if config, err = settings.CheckBucket(config); err != nil {
		return config, err
	}
	return settings.TakeOver(config, ReportsOf(running, config))
}

// learnKind fills in a bucket's kind and storage back end from the values that its engines report.
// An old record of a bucket that was taken over from standalone nodes lacks both.
//
// It does nothing unless all servers report the same values. A server that has restarted may run a
// persistent bucket instead, and would lose its files if another kind were stored.
func learnKind(running map[string]Running, servers int, stored cluster.BucketConfig) cluster.BucketConfig {
	groups := byStorage(running)
	if stored.Kind != "" || len(groups) != 1 || len(groups[0].nodes) < servers || groups[0].storage.isDefault() {
		return stored
	}
	learned, _ := WithKindOf(running, stored) // the engines agree
	return learned
}
