package main

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
	"github.com/shearpin/shearpin/test/long"
)

// login is that of managers and agents at the engines.
var login = kv.Credentials{User: "manager", Password: "correct horse"}

func newProcesses(t *testing.T, options processes.Options) *processes.Cluster {
	t.Helper()
	options.Credentials = &login
	deployment, err := processes.New(options)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, deployment.Close()) })
	return deployment
}

// After a manager is killed, the next one continues with its store.
func TestSecondManagerProcessTakesOverAfterFirstIsKilled(t *testing.T) {
	long.Only(t)
	deployment := newProcesses(t, processes.Options{})
	_, err := deployment.StartNode(t.Context(), "n0")
	require.NoError(t, err)
	for _, name := range []string{"m0", "m1"} {
		manager, err := deployment.StartManager(t.Context(), name, processes.DefaultStore)
		require.NoError(t, err)
		api := manager.Client()
		t.Cleanup(api.Close)
		if name == "m0" {
			require.NoError(t, api.Do(t.Context(), http.MethodPost, client.Prefix+"/buckets",
				client.Bucket{Name: "orders", VBuckets: 4, Replicas: new(int)}, nil))
		}
		var buckets []rebalance.BucketStatus
		require.NoError(t, api.Do(t.Context(), http.MethodGet, client.Prefix+"/buckets", nil, &buckets))
		require.Len(t, buckets, 1)
		assert.Equal(t, "orders", buckets[0].Name)
		if name == "m0" {
			manager.Kill()
			continue
		}
		require.NoError(t, manager.Stop(t.Context()))
	}
}
