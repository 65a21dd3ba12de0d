package engine

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

func TestABucketIsCreatedOnce(t *testing.T) {
	b := createBucket(t)
	assert.ErrorIs(t, b.CreateBucket(t.Context(), b.name, b.config), mcbp.StatusKeyExists)
	present, err := b.Buckets(t.Context())
	require.NoError(t, err)
	assert.Contains(t, present, b.name)
	details, err := b.BucketDetails(t.Context(), b.name)
	require.NoError(t, err)
	assert.Equal(t, kv.BucketReady, details.State)
}

func TestMissingBucketCannotBeSelected(t *testing.T) {
	on := theNode(t)
	admin := connect(t, on.endpoint, "")
	defer func() { _ = admin.Close() }()
	assert.ErrorIs(t, admin.SelectBucket(t.Context(), "rule-none"), mcbp.StatusKeyNotFound)
	_, err := admin.BucketDetails(t.Context(), "rule-none")
	assert.ErrorIs(t, err, mcbp.StatusKeyNotFound)
}

// To delete a bucket without waiting for unpersisted writes, the request needs JSON. Afterwards the
// bucket is gone.
func TestABucketIsDeleted(t *testing.T) {
	b := createBucket(t)
	admin := connect(t, b.node.endpoint, "")
	defer func() { _ = admin.Close() }()
	for _, want := range []mcbp.Status{mcbp.StatusSuccess, mcbp.StatusKeyNotFound} {
		answer, err := admin.Do(t.Context(), deletion(b.name))
		require.NoError(t, err)
		assert.Equal(t, want, answer.Status())
	}
}

// A DCP connection name may have up to 200 bytes.
func TestAConnectionNameMayHave200Bytes(t *testing.T) {
	b := createBucket(t)
	name := fmt.Sprintf("%0200d", 7)
	b.dcp(name, kv.Consumer)
	connections, err := b.DCPConnections(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []kv.DCPConnection{{Name: name, Type: "consumer"}}, connections)
}

// The quota of a bucket can be changed while it is in use.
func TestTheQuotaOfALiveBucketCanBeSet(t *testing.T) {
	b := createBucket(t)
	answer, err := b.Do(t.Context(), &mcbp.Packet{
		Opcode: mcbp.OpSetParam, Extras: []byte{0, 0, 0, 1}, Key: []byte("max_size"), Value: []byte(fmt.Sprint(512 << 20)),
	})
	require.NoError(t, err)
	assert.Equal(t, mcbp.StatusSuccess, answer.Status())
	eventually(t, "a background task applies the quota", func() bool { return b.stat("", "ep_max_size") == fmt.Sprint(512<<20) })
}
