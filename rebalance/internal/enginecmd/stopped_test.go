package enginecmd

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/test/memnet"
)

// The embedded node of version 7.2 branches an ephemeral copy at seqno 0, as engine 7.6.2 does.
// There are more vbuckets than fit into one batch of takeovers.
func TestARevivedCopyKeepsItsHistoryUnlessAllOfItIsOnDisk(t *testing.T) {
	for _, kind := range []string{"persistent", "ephemeral"} {
		before, after, err := stopAndRevive(t, kind, 300)
		require.NoError(t, err)
		assert.Len(t, after, 300)
		assert.Equal(t, before, after, kind)
	}
}

// An engine whose ephemeral bucket is full takes no stream, and no wait would change that.
func TestOnlyAnEphemeralCopyIsRevivedAlthoughItRefusesStreams(t *testing.T) {
	refusal := fault.Rule{
		Match: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpDCPAddStream}},
		Do:    fault.Answer{Status: mcbp.StatusTemporaryFailure},
	}
	_, after, err := stopAndRevive(t, "ephemeral", 1, refusal)
	require.NoError(t, err)
	assert.Equal(t, mcbp.VBucketActive, after[0].State)

	_, after, err = stopAndRevive(t, "persistent", 1, refusal)
	require.Error(t, err)
	assert.Equal(t, mcbp.VBucketDead, after[0].State)
}

type states = map[uint16]kv.VBucketInfo

// stopAndRevive returns the states of some actives before they are stopped, and after [Revive]. The
// node's disk is stalled.
func stopAndRevive(t *testing.T, kind string, vbuckets uint16, faults ...fault.Rule) (before, after states, failure error) {
	synctest.Test(t, func(t *testing.T) {
		script := fault.NewScript(1)
		for _, rule := range faults {
			_, err := script.Add(rule)
			require.NoError(t, err)
		}
		ctx, network, topology := t.Context(), memnet.New(1, time.Millisecond), [][]string{{"n0", "n1"}}
		node, err := kvnode.Start(kvnode.Options{
			Name: "n0", Listener: network.Listen("n0:11210"), Version: kvnode.Version72, Dir: t.TempDir(), DiskNoSync: true, Faults: script,
		})
		require.NoError(t, err)
		defer func() { node.Kill(); assert.NoError(t, node.Close()) }()
		endpoint := kv.Endpoint{Node: "n0", Addr: "n0:11210", Dial: network.Dialer("agent")}
		client, err := kv.Connect(ctx, endpoint, "")
		require.NoError(t, err)
		defer client.Close()
		require.NoError(t, client.CreateBucket(ctx, "orders", fmt.Sprintf("max_vbuckets=%d;bucket_type=%s", vbuckets, kind)))
		require.NoError(t, node.Warm(ctx))
		require.NoError(t, client.SelectBucket(ctx, "orders"))
		require.NoError(t, client.EnableTraffic(ctx))
		node.SetDiskRate(kvnode.DiskStalled)
		for vb := range vbuckets {
			require.NoError(t, client.SetVBucket(ctx, vb, mcbp.VBucketActive, topology))
			_, err := client.Set(ctx, vb, "key", nil, 0, 0, 0)
			require.NoError(t, err)
		}
		before, err = client.VBucketStates(ctx)
		require.NoError(t, err)
		revive := Revive{Copies: map[uint16]workercmd.Stopped{}}
		for vb, active := range before {
			revive.Copies[vb] = workercmd.StoppedFrom(active)
			require.NoError(t, client.SetVBucket(ctx, vb, mcbp.VBucketDead, nil))
		}

		engine := engineconn.New(func() kv.Endpoint { return endpoint }, "orders", slog.New(slog.DiscardHandler))
		defer engine.Close()
		_, failure = revive.Do(ctx, Engine{KV: engine})
		after, err = client.VBucketStates(ctx)
		require.NoError(t, err)
	})
	return before, after, failure
}
