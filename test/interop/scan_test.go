package interop

import (
	"fmt"
	"strings"
	"testing"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Engines scan what is on disk, so that a scan may miss what was just written. It finds everything
// if it is given the mutations that it must include.
func TestRangeScanIncludesRequiredMutations(t *testing.T) {
	pc := newProcessCluster(t)
	pc.idle()
	var seeds []string
	for _, n := range pc.nodes {
		seeds = append(seeds, n.addr)
	}
	cluster, err := gocb.Connect("couchbase://"+strings.Join(seeds, ","), gocb.ClusterOptions{
		Username: user, Password: password,
		TimeoutsConfig:     gocb.TimeoutsConfig{KVTimeout: testTimeout / 2, ConnectTimeout: testTimeout / 2},
		AppTelemetryConfig: gocb.AppTelemetryConfig{Disabled: true},
	})
	require.NoError(t, err)
	defer func() { _ = cluster.Close(nil) }()
	bucket := cluster.Bucket(bucketName)
	require.NoError(t,
		bucket.WaitUntilReady(testTimeout/2, &gocb.WaitUntilReadyOptions{ServiceTypes: []gocb.ServiceType{gocb.ServiceTypeKeyValue}}))
	documents := bucket.DefaultCollection()

	const count = 200
	written := gocb.NewMutationState()
	for i := range count {
		result, err := documents.Upsert(fmt.Sprintf("scanned-%d", i), i, nil)
		require.NoError(t, err)
		written.Add(*result.MutationToken())
	}
	found := func(kind gocb.ScanType, including *gocb.MutationState) int {
		ids := map[string]bool{}
		result, err := documents.Scan(kind, &gocb.ScanOptions{IDsOnly: true, ConsistentWith: including, Timeout: testTimeout / 2})
		require.NoError(t, err)
		for item := result.Next(); item != nil; item = result.Next() {
			ids[item.ID()] = true
		}
		require.NoError(t, result.Err())
		return len(ids)
	}
	t.Logf("%d of %d documents were on disk at once", found(gocb.RangeScan{}, nil), count)
	assert.Equal(t, count, found(gocb.RangeScan{}, written))
	assert.Equal(t, count, found(gocb.SamplingScan{Limit: 2 * count}, written))
}
