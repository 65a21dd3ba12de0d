package enginecmd

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/test/memnet"
)

// A node that was just added only has a bucket's map. With such a bucket selected, an engine
// refuses even VERSION.
func TestAConfigOnlyBucketCountsAsMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, faults := memnet.New(1, time.Millisecond), fault.NewScript(1)
		node, err := kvnode.Start(kvnode.Options{Name: "n0", Listener: network.Listen("n0:11210"), Faults: faults})
		require.NoError(t, err)
		require.NoError(t, node.CreateBucket("orders", 1))
		version := fault.Match{Opcodes: []mcbp.Opcode{mcbp.OpVersion}, Direction: fault.Received}
		_, err = faults.Add(fault.Rule{Match: version, Do: fault.Answer{Status: mcbp.StatusConfigOnly}})
		require.NoError(t, err)
		endpoint := func() kv.Endpoint { return kv.Endpoint{Node: "n0", Addr: "n0:11210", Dial: network.Dialer("manager")} }
		engine := engineconn.New(endpoint, "orders", slog.New(slog.DiscardHandler))

		support, err := ReadFileSupport{Bucket: true}.Do(t.Context(), Engine{KV: engine})
		assert.True(t, engineconn.WithoutBucket(err), "the answer is %+v, and the error %v", support, err)

		assert.NoError(t, engine.Close())
		assert.NoError(t, node.Close())
		actortest.Elapse(time.Second) // a closed connection may still have data in transit
	})
}
