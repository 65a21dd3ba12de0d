package nodeagent

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
)

// idleListener is a listener to which nobody connects.
type idleListener struct{ closed chan struct{} }

func (l idleListener) Accept() (net.Conn, error) {
	<-l.closed
	return nil, net.ErrClosed
}

func (l idleListener) Close() error {
	close(l.closed)
	return nil
}

func (l idleListener) Addr() net.Addr {
	one, _ := net.Pipe()
	return one.LocalAddr()
}

// open starts an agent whose node is not running.
func open(t *testing.T, state string, log *slog.Logger) (*Host, error) {
	t.Helper()
	endpoint := func(node, addr string) kv.Endpoint {
		return kv.Endpoint{
			Node: node, Addr: addr, Dial: func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("not there") },
		}
	}
	return Open(t.Context(), Options{
		Node: "n1", Engine: "127.0.0.1:1", Listener: idleListener{make(chan struct{})}, State: state, Log: log, Errors: &errdata.Codecs{},
		Endpoint: endpoint, Own: func() kv.Endpoint { return endpoint("n1", "127.0.0.1:1") },
	})
}

func discard() *slog.Logger { return slog.New(slog.DiscardHandler) }

// Managers must restart the replications that were lost with the pool, so the agent must appear as
// a new process.
func TestAnAgentThatHasLostItsReplicationsCountsAsRestarted(t *testing.T) {
	state := filepath.Join(t.TempDir(), "agent.state")
	synctest.Test(t, func(t *testing.T) {
		h, err := open(t, state, discard())
		require.NoError(t, err)
		before := h.Status().Instance
		require.NotEmpty(t, before)
		h.system.Whereis("members").Exit(actors.Killed)
		synctest.Wait()
		assert.NotEmpty(t, h.Status().Instance)
		assert.NotEqual(t, before, h.Status().Instance)
		require.NoError(t, h.Close(t.Context()))
	})
}

func TestOneAgentPerNode(t *testing.T) {
	state := filepath.Join(t.TempDir(), "agent.state")
	synctest.Test(t, func(t *testing.T) {
		h, err := open(t, state, discard())
		require.NoError(t, err)
		_, err = open(t, state, discard())
		require.ErrorIs(t, err, ErrStateInUse)
		var where *StateError
		require.ErrorAs(t, err, &where)
		assert.EqualError(t, err, where.Error(), "the error does not name the failed process")
		require.NoError(t, h.Close(t.Context()))
	})
}

func TestAgentLogsMissingManagerOncePerMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var output bytes.Buffer
		h, err := open(t, "", slog.New(slog.NewTextHandler(&output, nil)))
		require.NoError(t, err)
		actortest.Elapse(3*time.Minute + time.Second)
		require.NoError(t, h.Close(t.Context()))
		assert.Equal(t, 3, bytes.Count(output.Bytes(), []byte("no_manager")))
		assert.Contains(t, output.String(), "msg=no_manager part=server node=n1 silence=3m0s orphaned_vbuckets=0")
	})
}
