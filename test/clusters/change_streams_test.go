package clusters

import (
	"io"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

// follow opens a stream on each active of a node, as an application does. It returns the function
// that reads the streams for some time, and reports whether their connection is still open.
func (c watchedCluster) follow(node string) (staysOpen func(time.Duration) bool) {
	engine := c.connect(node)
	defer engine.Close()
	copies, err := engine.VBucketStates(c.Context())
	require.NoError(c, err)
	config := c.Config()
	at := kv.Endpoint{Addr: c.Engine(node).Addr(), Credentials: config.Credentials, Dial: config.Dial}
	conn, err := kv.OpenDCP(c.Context(), at, kv.DCPOpen{Bucket: "orders", Name: "search:indexer", Role: kv.Producer})
	require.NoError(c, err)
	c.Cleanup(func() { _ = conn.Close() })
	for vb, info := range copies {
		if info.State == mcbp.VBucketActive {
			_, err := conn.Write(mcbp.StreamRequest{VBucket: vb, End: mcbp.EndSeqnoForever}.Append(nil))
			require.NoError(c, err)
		}
	}
	return func(d time.Duration) bool {
		require.NoError(c, conn.SetReadDeadline(time.Now().Add(d)))
		_, err := io.Copy(io.Discard, conn)
		return os.IsTimeout(err)
	}
}

func TestAFailoverOfALiveNodeEndsTheStreamsOfApplications(t *testing.T) {
	inWatchedCluster(t, 0, func(c watchedCluster) {
		failedOver, surviving := c.follow("n1"), c.follow("n2")
		require.True(c, failedOver(time.Second))
		_, err := c.manager.Failover(c.Context(), rebalance.FailoverRequest{Nodes: []string{"n1"}})
		require.NoError(c, err)
		assert.False(c, failedOver(time.Second))
		assert.True(c, surviving(time.Second))
	})
}
