package interop

import (
	"testing"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/require"
)

// The client pings every management port that it is notified of, and waits until all answer.
func TestTheClusterIsReadyForTheSDK(t *testing.T) {
	w := newWorld(t)
	cluster := w.connectBy("couchbase", gocb.SecurityConfig{})
	require.NoError(t, cluster.WaitUntilReady(testTimeout/4, nil))
	w.rebalance()
	require.NoError(t, cluster.WaitUntilReady(testTimeout/4, nil))
	ping, err := cluster.Ping(nil)
	require.NoError(t, err)
	require.Len(t, ping.Services[gocb.ServiceTypeManagement], 1)
	require.Equal(t, gocb.PingStateOk, ping.Services[gocb.ServiceTypeManagement][0].State)
}
