package embedding

import (
	"context"
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

// countingOpens counts the DCP connections that are opened over a socket.
type countingOpens struct {
	net.Conn
	opens *atomic.Int32
}

func (c countingOpens) Write(p []byte) (int, error) {
	if len(p) > 1 && mcbp.Opcode(p[1]) == mcbp.OpDCPOpen {
		c.opens.Add(1)
	}
	return c.Conn.Write(p)
}

// The old agent knows its engine by a name that follows the node, and never learns of the move.
func TestAnOldAgentDoesNotReplicateIntoTheNewEngine(t *testing.T) {
	long.Only(t)
	withEnv(t, true, func(t *testing.T, e *testEnv) {
		e.startNew("a", "b", "c")
		old := e.machines["b"]
		var moved atomic.Bool
		var dials, opens atomic.Int32
		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr != old.Addr || !moved.Load() {
				return e.dialer("b")(ctx, network, addr)
			}
			conn, err := e.dialer("b")(ctx, network, "elsewhere"+enginePort)
			if err != nil {
				return nil, err
			}
			dials.Add(1)
			return countingOpens{conn, &opens}, nil
		}
		require.NoError(t, old.agent.Close(e.ctx))
		var err error
		old.agent, err = rebalance.OpenAgent(e.ctx, rebalance.AgentConfig{
			Node: "b", Engine: old.Addr, Listener: e.net.Listen(old.Agent), Dial: dial, State: filepath.Join(t.TempDir(), "agent"),
		})
		require.NoError(t, err)
		c := e.open(e.config(e.machines["a"].Node, old.Node, e.machines["c"].Node))
		require.NoError(t, c.CreateBucket(e.ctx, orders))
		e.write(e.client("a"), "first")
		e.await(c, rebalance.Settled)

		e.cut("b", "manager", true)
		require.NoError(t, old.engine.Close())
		moved.Store(true)
		require.NoError(t, c.EditNodes(e.ctx, editsTo(e.clone("b", "elsewhere"))))
		actortest.Elapse(time.Minute)
		assert.NotZero(t, dials.Load())
		assert.Zero(t, opens.Load())
		e.requireServes(c)
	})
}
