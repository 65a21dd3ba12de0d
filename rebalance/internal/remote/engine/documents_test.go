package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
)

func TestAManagerLearnsThatTheDiskOfACopyIsStuck(t *testing.T) {
	b := start(t, kvnode.Options{Dir: t.TempDir(), DiskNoSync: true, PersistenceTimeout: 10 * time.Millisecond})
	require.NoError(t, b.node.Warm(t.Context()))
	b.node.SetDiskRate(kvnode.DiskStalled)
	client, err := kv.Connect(t.Context(), b.endpoint(), "orders")
	require.NoError(t, err)
	defer func() { require.NoError(t, client.Close()) }()
	require.NoError(t, client.SetVBucket(t.Context(), 0, mcbp.VBucketActive, nil))
	require.NoError(t, client.EnableTraffic(t.Context()))
	_, err = client.Set(t.Context(), 0, "k", nil, 0, 0, 0)
	require.NoError(t, err)

	for _, access := range []Access{Direct(b.endpoint(), false), Through(b.call, "n1")} {
		all, done, err := access.Documents(t.Context(), Copy{Bucket: "orders", End: 1}, producers(t))
		if err == nil {
			for _, last := range all {
				err = last
			}
			done()
		}
		require.ErrorIs(t, err, vbstream.ErrNotPersisted)
	}
}
