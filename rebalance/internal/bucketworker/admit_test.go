package bucketworker

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

func TestCommandsOnlyReachTheExpectedIncarnation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, ctx := watchNode(t), t.Context()
		w.worker.Limits.Query = w.worker.Limits.State
		reload := func() workercmd.Token {
			require.NoError(t, w.server.DeleteBucket(ctx, "orders"))
			w.main.Reset()
			_, err := enginecmd.Create{Bucket: "orders", Config: "max_vbuckets=4;data_traffic_enabled=false"}.Do(ctx, enginecmd.Engine{
				KV: w.main, Server: func() (engineconn.KV, error) { return w.server, nil },
			})
			require.NoError(t, err)
			answer, err := w.worker.query(ctx, false)
			require.NoError(t, err)
			return workercmd.Token{Load: answer.(workercmd.Copies).Load}
		}
		before := reload()
		pinned, _, err := w.main.Pin(ctx)
		require.NoError(t, err)
		now := reload()
		require.NotEqual(t, before, now)
		require.Error(t, pinned.EnableTraffic(ctx), "a command must not reconnect")

		active, move := workercmd.CopyState{State: mcbp.VBucketActive}, workercmd.SetState{State: mcbp.VBucketReplica}
		require.ErrorIs(t, w.worker.setState(ctx, ctx, w.worker.repairConnector(before), active), engineconn.ErrRestarted)
		require.ErrorIs(t, w.worker.change(ctx, ctx, workercmd.EnableTraffic{Token: before}), engineconn.ErrRestarted)
		require.ErrorAs(t, w.worker.change(ctx, ctx, move), new(*cluster.NodeRestartedError))
		_, err = w.worker.read(ctx, workercmd.ReadSeqno{})
		require.ErrorAs(t, err, new(*cluster.NodeRestartedError))
		_, err = enginecmd.Admit{Load: before.Load}.Do(ctx, enginecmd.Engine{KV: w.main})
		require.ErrorIs(t, err, engineconn.ErrRestarted)

		require.NoError(t, w.worker.setState(ctx, ctx, w.worker.repairConnector(now), active))
		require.NoError(t, w.worker.change(ctx, ctx, workercmd.EnableTraffic{Token: now}))
		require.NoError(t, w.worker.change(ctx, ctx, move))
	})
}

func TestWithoutAnIncarnationIDAdmissionNeedsTheConnectionThatReadTheCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, ctx := watchNode(t), t.Context()
		w.worker.Limits.Query = w.worker.Limits.State
		read := func() {
			_, err := w.worker.query(ctx, false)
			require.NoError(t, err)
		}
		admit := func() error { return w.worker.change(ctx, ctx, workercmd.EnableTraffic{}) }
		read()
		require.NoError(t, admit())

		w.main.Reset()
		read() // a poll in the background proves nothing about the reading that the repair has used
		require.ErrorIs(t, admit(), engineconn.ErrRestarted)

		w.worker.first.forget()
		read()
		require.NoError(t, admit())
	})
}
