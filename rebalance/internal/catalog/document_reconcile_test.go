package catalog

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// firstReconcileRecords is the first format of these records. Never change it.
const firstReconcileRecords = `{"failover":{"nodes":["n1"],"kind":"partial"},"healing":{"rebuild_cancelled":true}}`

func TestAStoredPartialFailoverAndCancelledRebuildCanBeRead(t *testing.T) {
	var doc ClusterDocument
	require.NoError(t, json.Unmarshal([]byte(firstReconcileRecords), &doc))
	assert.True(t, doc.Failover.SkipsWaitingBuckets())
	assert.False(t, doc.Failover.IsAutomatic())
	assert.True(t, doc.Healing.RebuildCancelled)
}
