package hooks_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/hooks"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// echo answers each request with its own content.
type echo struct{ node string }

func (e echo) Received(c kvnode.Connection, vb uint16, f mcbp.Frame) kvnode.Action {
	return kvnode.Action{
		Drop: true, End: vb == 7, Reason: mcbp.EndStateChanged, Send: []mcbp.Frame{f, []byte(e.node + c.Name + c.Role.String())},
	}
}

func (echo) Sending(kvnode.Connection, uint16, mcbp.Frame) kvnode.Action {
	return kvnode.Action{Close: true}
}

func TestInterceptorActionsReachNodeInAnotherProcess(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	server, err := hooks.Serve(t.Context(), path, func(node string) kvnode.Interceptor { return echo{node} })
	require.NoError(t, err)
	node, err := hooks.Dial(t.Context(), path)
	require.NoError(t, err)

	connection := kvnode.Connection{Node: "n1", Bucket: "orders", Name: "c", Role: kvnode.RoleProducer}
	frame := mcbp.StreamEnd{VBucket: 7, Reason: mcbp.EndClosed}.Append(nil)
	assert.Equal(t, kvnode.Action{
		Drop: true, End: true, Reason: mcbp.EndStateChanged, Send: []mcbp.Frame{frame, []byte("n1cproducer")},
	}, node.Received(connection, 7, frame))
	assert.Equal(t, kvnode.Action{Close: true}, node.Sending(connection, 7, frame))

	require.NoError(t, server.Close())
	assert.Zero(t, node.Sending(connection, 7, frame), "without anybody to ask, frames are left alone")
}
