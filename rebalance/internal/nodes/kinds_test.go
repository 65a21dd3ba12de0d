package nodes

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
)

// reporting returns the settings of an engine with these statistics, which are JSON.
func reporting(t *testing.T, stats string) Running {
	send := func(_ context.Context, _, _ string, o enginecmd.Order) error {
		return json.Unmarshal([]byte(stats), o.Answer)
	}
	running, err := RunningOn(t.Context(), send, 0, "n0", "b")
	require.NoError(t, err)
	return running
}

func TestNewBucketAdoptsStorageSettingsFromEngines(t *testing.T) {
	const (
		usual     = `[["ep_bucket_type","persistent"],["ep_backend","couchdb"],["ep_item_eviction_policy","value_only"]]`
		magma     = `[["ep_bucket_type","persistent"],["ep_backend","magma"],["ep_item_eviction_policy","full_eviction"]]`
		ephemeral = `[["ep_bucket_type","ephemeral"],["ep_backend","magma"],["ep_ephemeral_full_policy","auto_delete"]]`
		diskless  = `[["ep_bucket_type","ephemeral"],["ep_backend","couchdb"],["ep_item_eviction_policy","value_only"]]`
	)
	for name, test := range map[string]struct {
		n0, n1     string
		asked      cluster.BucketConfig
		given, err string
	}{
		"Couchstore": {n0: usual, n1: usual, given: "backend=couchdb;.*bucket_type=persistent;item_eviction_policy=value_only;"},
		"Magma":      {n0: magma, n1: magma, given: "backend=magma;.*bucket_type=persistent;item_eviction_policy=full_eviction;"},
		"ephemeral": {
			n0: ephemeral, n1: diskless, given: "backend=couchdb;.*bucket_type=ephemeral;ephemeral_full_policy=auto_delete;",
		},
		"embedded nodes": {n0: diskless, n1: diskless, given: "bucket_type=persistent;"},
		"asked for a kind": {
			n0: ephemeral, n1: ephemeral, asked: cluster.BucketConfig{Kind: cluster.Ephemeral}, given: "ephemeral_full_policy=auto_delete;",
		},
		"two back ends": {n0: usual, n1: magma, err: "it is persistent on n0, but persistent with magma on n1"},
		"another kind": {
			n0: ephemeral, n1: ephemeral, asked: cluster.BucketConfig{Kind: cluster.Persistent}, err: "is already ephemeral on n0, n1",
		},
		"another back end": {n0: usual, n1: usual, asked: cluster.BucketConfig{Backend: "magma"}, err: "is already persistent on n0, n1"},
		"another kind's eviction": {
			n0: ephemeral, n1: ephemeral, asked: cluster.BucketConfig{Eviction: cluster.FullEviction},
			err: "must be fail_new_data or auto_delete",
		},
	} {
		t.Run(name, func(t *testing.T) {
			test.asked.Name = "b"
			config, err := keepSettings(map[string]Running{"n0": reporting(t, test.n0), "n1": reporting(t, test.n1)}, test.asked)
			if test.err != "" {
				require.ErrorContains(t, err, test.err)
				return
			}
			require.NoError(t, err)
			assert.Regexp(t, test.given, EngineConfig(config))
		})
	}
}
