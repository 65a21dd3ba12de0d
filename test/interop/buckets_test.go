package interop

import (
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
)

func TestTheSDKReadsTheSettingsOfBuckets(t *testing.T) {
	w := newWorld(t)
	require.NoError(t, w.cluster.CreateBucket(w.ctx, rebalance.BucketConfig{
		Name: "carts", VBuckets: 16, Replicas: 2, QuotaBytes: 200 << 20,
		MaxTTL: "1h", MinDurability: "majority",
	}))
	manager := w.connectBy("couchbase", gocb.SecurityConfig{}).Buckets()

	carts, err := manager.GetBucket("carts", &gocb.GetBucketOptions{Timeout: testTimeout / 2})
	require.NoError(t, err)
	assert.Equal(t, gocb.BucketSettings{
		Name: "carts", RAMQuotaMB: 200, NumReplicas: 2, NumVBuckets: 16, ReplicaIndexDisabled: true,
		BucketType: gocb.EphemeralBucketType, EvictionPolicy: gocb.EvictionPolicyTypeNoEviction,
		MinimumDurabilityLevel: gocb.DurabilityLevelMajority,
		MaxTTL:                 time.Hour, MaxExpiry: time.Hour, CompressionMode: gocb.CompressionModePassive, //nolint:staticcheck // the SDK still fills in MaxTTL
	}, *carts)

	_, err = manager.GetBucket("none", &gocb.GetBucketOptions{Timeout: testTimeout / 2})
	require.ErrorIs(t, err, gocb.ErrBucketNotFound)

	all, err := manager.GetAllBuckets(&gocb.GetAllBucketsOptions{Timeout: testTimeout / 2})
	require.NoError(t, err)
	assert.Len(t, all, 2)
	assert.Equal(t, *carts, all["carts"])
	assert.EqualValues(t, vbuckets, all[bucketName].NumVBuckets)
}
