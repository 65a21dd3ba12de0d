package clusterbackup

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestARestoreWarnsIfABucketLosesItsStorageBackEnd(t *testing.T) {
	orders := func(backend string, vbuckets int) []cluster.BucketStatus {
		return []cluster.BucketStatus{{Name: "orders", UUID: "1", VBuckets: vbuckets, Backend: backend}}
	}
	const warning = `"orders" had the storage back end magma, but is restored with Couchstore, because the control API can't create buckets with another one`
	for name, c := range map[string]struct {
		saved    string
		existing []cluster.BucketStatus
		want     string
	}{
		"Couchstore":                  {},
		"created":                     {saved: "magma", want: warning},
		"a Couchstore bucket is kept": {saved: "magma", existing: orders("", 4), want: warning},
		"a Magma bucket is kept":      {saved: "magma", existing: orders("magma", 4)},
		"a Magma bucket is replaced":  {saved: "magma", existing: orders("magma", 8), want: warning},
	} {
		text, err := json.Marshal(settingsIn(client.Status{Status: cluster.Status{Buckets: orders(c.saved, 4)}}))
		require.NoError(t, err)
		var saved settings
		require.NoError(t, json.Unmarshal(text, &saved))

		var warnings []string
		job := Job{Warn: func(text string) { warnings = append(warnings, text) }}
		job.adapt(&planned{bucket: saved.Buckets[0]}, cluster.Status{Members: []cluster.Member{{Membership: cluster.Active}}, Buckets: c.existing}, nil)
		assert.Equal(t, c.want, strings.Join(warnings, "\n"), name)
	}
}
