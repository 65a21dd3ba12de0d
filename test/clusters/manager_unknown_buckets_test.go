package clusters

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

// forgetNewerBucket creates a bucket, and goes back to a store that lacks it.
func (r *rewound) forgetNewerBucket() {
	r.copyNow()
	require.NoError(r.T, r.Cluster.CreateBucket(r.Ctx, rebalance.BucketConfig{Name: "newer", VBuckets: 4, Replicas: 1}))
	r.Janitor() // it publishes a newer map
	r.goBack()
}

func TestABucketThatTheStoreLacksIsAProblemUntilItIsAdoptedOrIgnored(t *testing.T) {
	long.Only(t)
	for name, decide := range map[string]func(r *rewound) error{
		"adopted": func(r *rewound) error { return r.Cluster.Adopt(r.Ctx, "newer") },
		"ignored": func(r *rewound) error { return r.Cluster.IgnoreBucket(r.Ctx, "newer") },
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutAgents(t, func(t *testing.T, r *rewound) {
				r.forgetNewerBucket()
				status, err := r.Cluster.Status(r.Ctx)
				require.NoError(t, err)
				assert.Equal(t, []rebalance.UnknownBucket{{Name: "newer", Nodes: machines}}, status.UnknownBuckets)
				unmet, err := r.Cluster.Unmet(r.Ctx, rebalance.Healthy)
				require.NoError(t, err)
				assert.Contains(t, fmt.Sprint(unmet), "shearpin buckets adopt newer")
				require.Error(t, r.Cluster.CreateBucket(r.Ctx, rebalance.BucketConfig{Name: "newer", VBuckets: 4}))

				var inUse *rebalance.NodeInUseError
				_, err = r.Cluster.Rebalance(r.Ctx, rebalance.Request{Remove: []string{"n2"}})
				require.ErrorAs(t, err, &inUse)
				require.NoError(t, r.Rebalance(rebalance.Request{Keep: []string{"n0", "n1"}}).Err)
				require.ErrorAs(t, r.Cluster.RemoveNode(r.Ctx, "n2"), &inUse)
				assert.Equal(t, "newer", inUse.Bucket)

				require.ErrorIs(t, r.Cluster.IgnoreBucket(r.Ctx, "orders"), rebalance.ErrInvalidSetting)
				require.NoError(t, decide(r))
				r.restartManager()
				require.NoError(t, r.Cluster.Await(r.Ctx, rebalance.Healthy))
				require.NoError(t, r.Rebalance(rebalance.Request{Remove: []string{"n2"}}).Err)
			}, map[string]route{"restored and adopted": {isRestored: true, isAdopted: true}})
		})
	}
}
