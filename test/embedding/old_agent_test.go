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

// The old agent knows its engine by a name that follows the node, and never hears of the move.
func TestAnOldAgentDoesNotReplicateIntoTheNewEngine(t *testing.T) {
	long.Only(t)
	onSite(t, true, func(t *testing.T, s *site) {
		s.startNew("a", "b", "c")
		old := s.machines["b"]
		var moved atomic.Bool
		var dials, opens atomic.Int32
		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr != old.Addr || !moved.Load() {
				return s.dialer("b")(ctx, network, addr)
			}
			conn, err := s.dialer("b")(ctx, network, "elsewhere"+enginePort)
			if err != nil {
				return nil, err
			}
			dials.Add(1)
			return countingOpens{conn, &opens}, nil
		}
		require.NoError(t, old.agent.Close(s.ctx))
		var err error
		old.agent, err = rebalance.OpenAgent(s.ctx, rebalance.AgentConfig{
			Node: "b", Engine: old.Addr, Listener: s.net.Listen(old.Agent), Dial: dial, State: filepath.Join(t.TempDir(), "agent"),
		})
		require.NoError(t, err)
		c := s.open(s.config(s.machines["a"].Node, old.Node, s.machines["c"].Node))
		require.NoError(t, c.CreateBucket(s.ctx, orders))
		s.write(s.client("a"), "first")
		s.await(c, rebalance.Settled)

		s.cut("b", "manager", true)
		require.NoError(t, old.engine.Close())
		moved.Store(true)
		require.NoError(t, c.EditNodes(s.ctx, editsTo(s.clone("b", "elsewhere"))))
		actortest.Elapse(time.Minute)
		assert.NotZero(t, dials.Load())
		assert.Zero(t, opens.Load())
		s.requireServes(c)
	})
}
