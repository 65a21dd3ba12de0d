package embedding

import (
	"bytes"
	"context"
	"crypto/tls"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

// slowTakeover is a connection that holds up the last frame of each takeover.
type slowTakeover struct {
	net.Conn
	hold func()
}

func (s slowTakeover) Write(b []byte) (int, error) {
	const headerSize = 24
	setState := []byte{0x80, 0x5b, 0, 0, 1} // a request DCP_SET_VBUCKET_STATE, whose only extra is the state
	if at := bytes.LastIndex(b, setState); at >= 0 && len(b) > at+headerSize && b[at+headerSize] == byte(mcbp.VBucketActive) {
		s.hold()
	}
	return s.Conn.Write(b)
}

// inTakeover returns a manager in the middle of a takeover, which takes the given time.
func (e *testEnv) inTakeover(takes time.Duration) *rebalance.Cluster {
	nodes := e.startNew("n0", "n1")
	reached := make(chan struct{})
	reach := sync.OnceFunc(func() { close(reached) })
	config := e.config(nodes[0])
	config.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := e.dialer("manager")(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return slowTakeover{conn, func() { reach(); <-time.After(takes) }}, nil // in virtual time
	}
	c := e.open(config)
	require.NoError(e.t, c.CreateBucket(e.ctx, rebalance.BucketConfig{Name: bucket, VBuckets: 2, NoReplicas: true}))
	e.write(e.client("n0"), "paid")
	require.NoError(e.t, c.AddNode(e.ctx, nodes[1]))
	_, err := c.Rebalance(e.ctx, rebalance.Request{})
	require.NoError(e.t, err)
	select {
	case <-reached:
	case <-e.ctx.Done():
		require.Fail(e.t, "no takeover has begun")
	}
	synctest.Wait()
	return c
}

func TestCloseLetsATakeoverFinish(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		c := e.inTakeover(20 * time.Second) // longer than Run.Stop would wait
		require.NoError(t, c.Close(e.ctx))
		e.requireValue(e.client("n0", "n1"), "paid")

		reports, err := e.open(e.config()).Reports(e.ctx)
		require.NoError(t, err)
		require.Len(t, reports, 1)
		assert.Equal(t, rebalance.Interrupted, reports[0].Outcome)
	})
}

func TestCloseReportsATakeoverThatOutlastsItsContext(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		c := e.inTakeover(20 * time.Second)
		ctx, cancel := context.WithTimeout(e.ctx, time.Second)
		defer cancel()
		err := c.Close(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "takeover")
		actortest.Elapse(time.Minute)
		e.open(e.config())
		e.requireValue(e.client("n0", "n1"), "paid")
	})
}

// requireEnded reads a subscription's buffered events, and fails unless it is then closed.
func requireEnded[T any](t *testing.T, events *actors.Subscription[T]) {
	t.Helper()
	for isOpen := true; isOpen; {
		select {
		case _, isOpen = <-events.C():
		default:
			require.Fail(t, "the subscription is still open")
		}
	}
}

func TestCloseEndsSubscriptions(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		c := e.cluster("n0", "n1")
		events, replications, exits := c.Events().Subscribe(9), c.ReplicationEvents().Subscribe(9), c.SupervisorEvents().Subscribe(9)
		require.NoError(t, c.Close(e.ctx))
		requireEnded(t, events)
		requireEnded(t, replications)
		requireEnded(t, exits)
		requireEnded(t, c.Events().Subscribe(1))
	})
}

// blockedSource returns a TLS source that blocks until the test ends, and counts its calls.
func blockedSource(t *testing.T, calls *atomic.Int32) func() (*tls.Config, error) {
	return func() (*tls.Config, error) {
		calls.Add(1)
		<-t.Context().Done()
		return nil, t.Context().Err()
	}
}

func TestOpenObeysItsContextIfATLSSourceBlocks(t *testing.T) {
	type source = func() (*tls.Config, error)
	node := rebalance.Node{Name: "n0", Addr: "127.0.0.1" + enginePort}
	for name, open := range map[string]func(context.Context, *testEnv, source) error{
		"TLSSource": func(ctx context.Context, e *testEnv, blocked source) error {
			_, err := rebalance.Open(ctx, rebalance.Config{Nodes: []rebalance.Node{node}, Dial: e.dialer("manager"), TLSSource: blocked})
			return err
		},
		"Peers": func(ctx context.Context, e *testEnv, blocked source) error {
			config := e.config(node)
			config.Peers = blocked
			_, err := rebalance.Open(ctx, config)
			return err
		},
		"an agent's TLSSource": func(ctx context.Context, e *testEnv, blocked source) error {
			_, err := rebalance.OpenAgent(ctx, rebalance.AgentConfig{
				Node: "n0", Engine: "n0" + enginePort, Listener: e.net.Listen("n0" + agentPort), Dial: e.dialer("n0"), TLSSource: blocked,
			})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, false, func(t *testing.T, e *testEnv) {
				ctx, cancel := context.WithTimeout(e.ctx, time.Second)
				defer cancel()
				require.ErrorIs(t, open(ctx, e, blockedSource(t, new(atomic.Int32))), context.DeadlineExceeded)
			})
		})
	}
}

func TestCloseDoesNotWaitForATLSSourceThatBlocks(t *testing.T) {
	withEnv(t, false, func(t *testing.T, e *testEnv) {
		var calls atomic.Int32
		config := e.config(e.startNew("n0")...)
		config.TLSSource = blockedSource(t, &calls)
		c := e.open(config)
		actortest.Elapse(time.Minute)
		require.Positive(t, calls.Load())
		require.NoError(t, c.Close(e.ctx))
	})
}
