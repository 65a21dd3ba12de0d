package embedding

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/store"
)

// An engine that restarts while its manager is away has no bucket, and says so with the
// same status.
func TestMissingBucketIsNotReportedAsMissingDocument(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		e.closedProd()
		connected := e.client("n0")
		e.requireValue(connected, "prod")
		for _, m := range e.machines {
			m.engine.Kill()
			require.NoError(t, m.engine.Restart())
		}
		for _, client := range []*kvclient.Client{connected, e.client("n0")} {
			_, err := client.Get(e.ctx, "0")
			for _, err := range []error{err, client.Delete(e.ctx, "0", 0)} {
				assert.NotErrorIs(t, err, mcbp.StatusKeyNotFound)
				assert.NotErrorAs(t, err, new(*kv.StatusError))
				assert.ErrorIs(t, err, context.DeadlineExceeded)
				assert.ErrorAs(t, err, new(*kv.ConnectError))
			}
		}
	})
}

func TestCloseTimeoutDoesNotCountAsCrash(t *testing.T) {
	withEnv(t, true, func(t *testing.T, e *testEnv) {
		c, agent := e.cluster("n0", "n1"), e.machines["n0"].agent
		ended, cancel := context.WithCancel(e.ctx)
		cancel()
		_, _ = c.Close(ended), agent.Close(ended) // they may or may not have had to wait
		<-c.Done()
		<-agent.Done()
		assert.NoError(t, c.Err())
		assert.NoError(t, agent.Err())
	})
}

func TestANilArgumentIsAnError(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		c := e.cluster("n0", "n1")
		for _, call := range []func() error{
			func() error { return c.Backup(e.ctx, nil) },
			func() error { return c.NodeStats(e.ctx, "n0", bucket, "", nil) },
			func() error { return store.Restore(e.ctx, nil, e.store) },
			func() error { return e.client("n0").Do(e.ctx, "key", nil) },
			func() error { return client.NewSocketClient(t.TempDir()+"/none").Backup(e.ctx, nil) },
		} {
			assert.NotPanics(t, func() { assert.ErrorContains(t, call(), "is nil") })
		}
	})
}

func TestANilOptionIsIgnored(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		c := e.cluster("n0", "n1")
		assert.NotPanics(t, func() {
			assert.NoError(t, c.Adopt(e.ctx, bucket, nil))
			assert.NoError(t, c.AddBack(e.ctx, "n1", nil))
			_, err := c.DeleteBucket(e.ctx, bucket, nil, rebalance.DiscardDocuments())
			assert.NoError(t, err)
		})
	})
}
