package enginecmd

import (
	"context"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

// slowNode answers only when the test lets it.
type slowNode struct {
	engineconn.KV
	answers chan struct{}
	closed  *int
}

func (n slowNode) VBucketStates(context.Context) (map[uint16]kv.VBucketInfo, error) {
	<-n.answers
	return map[uint16]kv.VBucketInfo{1: {}}, nil
}

func (n slowNode) Close() error { *n.closed++; return nil }
func (slowNode) Reset()         {}

func TestCommandsOnAWholeBucketRunOneAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answers, dialled, closed := make(chan struct{}), 0, 0
		engines := NewEngines(func(string, string) (engineconn.KV, error) {
			dialled++
			return slowNode{answers: answers, closed: &closed}, nil
		}, func(string) string { return "" })
		ended := make(chan error, 4)
		abandoned, cancel := context.WithCancel(t.Context())
		for _, ctx := range []context.Context{abandoned, t.Context()} {
			go func() { ended <- Exec(ctx, engines.Send, 0, "n1", "orders", DeleteEmpty{Bucket: "orders"}) }()
			synctest.Wait()
		}
		assert.Equal(t, 1, dialled, "the second one waits")
		cancel()
		synctest.Wait()
		assert.Empty(t, ended, "it also waits for an abandoned command")
		go func() {
			_, err := Ask(t.Context(), engines.Send, 0, "n1", "orders", ReadCopies{})
			ended <- err
		}()
		synctest.Wait()
		assert.Equal(t, 2, dialled, "a query does not wait")
		for range 3 {
			answers <- struct{}{}
			require.NoError(t, <-ended)
			synctest.Wait()
		}
		assert.Equal(t, 3, dialled)
		assert.Equal(t, 1, closed, "one that was given up")
		go func() { answers <- struct{}{} }()
		_, err := Ask(t.Context(), engines.Send, 0, "n1", "orders", ReadCopies{})
		require.NoError(t, err)
		assert.Equal(t, 3, dialled, "connections are used again")
		engines.Forget("n1")
		assert.Equal(t, 3, closed)
		engines.Close()
		require.ErrorIs(t, Exec(t.Context(), engines.Send, 0, "n1", "orders", Reach{}), kv.ErrClosed)
	})
}

// replacedEngine is a connection to an engine whose machine is replaced without closing
// its sockets.
type replacedEngine struct {
	engineconn.KV
	lost *chan struct{}
}

func (l replacedEngine) Connected(context.Context) (<-chan struct{}, error) { return *l.lost, nil }
func (l replacedEngine) Pin(context.Context) (engineconn.KV, string, error) { return l, "", nil }
func (replacedEngine) Admits(context.Context) (bool, error)                 { return true, nil }
func (replacedEngine) EnableTraffic(context.Context) error                  { return nil }
func (replacedEngine) Close() error                                         { return nil }

// Idle connections don't notice that a machine was replaced, and still have cached answers of the
// old engine.
func TestCommandsReconnectAfterAnEngineWasLost(t *testing.T) {
	lost, dialled := make(chan struct{}), 0
	engines := NewEngines(func(string, string) (engineconn.KV, error) {
		dialled++
		return replacedEngine{lost: &lost}, nil
	}, func(string) string { return "" })
	defer engines.Close()
	conn, err := engines.DialLiveness("n1", "orders")
	require.NoError(t, err)
	use := func() int {
		_, err := conn.Connected(t.Context())
		require.NoError(t, err)
		require.NoError(t, Exec(t.Context(), engines.Send, 0, "n1", "orders", Admit{}))
		return dialled
	}
	assert.Equal(t, 2, use())
	assert.Equal(t, 2, use())
	lost = make(chan struct{})
	assert.Equal(t, 3, use())
	assert.Equal(t, 3, use())
}

// A command for a node that is back doesn't wait for a dial that began during the outage.
func TestCommandToRecoveredNodeDoesNotWaitForOldDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		away := true
		endpoint := func() kv.Endpoint {
			return kv.Endpoint{Node: "n1", Addr: "n1:1", Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
				if away {
					<-ctx.Done()
					return nil, context.Cause(ctx)
				}
				return nil, syscall.ECONNREFUSED
			}}
		}
		engines := NewEngines(func(_, bucket string) (engineconn.KV, error) { return engineconn.New(endpoint, bucket, nil), nil },
			func(string) string { return "" })
		defer engines.Close()
		demote := func() error {
			_, err := Ask(t.Context(), engines.Send, time.Second, "n1", "orders", Demote{})
			return err
		}
		require.ErrorIs(t, demote(), context.DeadlineExceeded)
		away = false
		require.ErrorIs(t, demote(), syscall.ECONNREFUSED)
	})
}
