package serve_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/client"
)

// nothing is a fault that never strikes.
var nothing = fault.Rule{Match: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDeleteBucket}}, Do: fault.Drop{}}

// During a maintenance window a manager creates no bucket, but it is ready if its buckets exist.
func TestNoBucketIsCreatedDuringAMaintenanceWindow(t *testing.T) {
	const orders = "buckets: [{name: orders, vbuckets: 4, replicas: 0}]\n"
	m := newTestManager(t, orders)
	m.ready()
	_, err := m.manager.Cluster().StartMaintenance(t.Context(), time.Hour, "")
	require.NoError(t, err)
	m.restart(orders, nothing)
	m.ready()

	m.restart("buckets: [{name: orders, vbuckets: 4, replicas: 0}, {name: items, vbuckets: 4, replicas: 0}]\n", nothing)
	var now client.Maintenance
	require.NoError(t, m.client.Do(t.Context(), http.MethodGet, client.Prefix+"/maintenance", nil, &now))
	assert.True(t, now.On)
	_, err = m.manager.Cluster().Map(t.Context(), "items")
	require.Error(t, err)
	require.NoError(t, m.client.Do(t.Context(), http.MethodDelete, client.Prefix+"/maintenance", nil, &now))
	m.ready()
}
