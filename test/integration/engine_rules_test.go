package integration

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

// Engines send the map of the whole cluster with every NOT_MY_VBUCKET: megabytes in a large
// cluster. Only that vbucket may lose its stream.
func TestARefusalWithALargeMapIsAnOrdinaryError(t *testing.T) {
	p := newPair(t, healthy, dcp.Limits{})
	require.NoError(t, p.apply(1))
	large := []byte(`{"rev":1,"text":"` + strings.Repeat("x", 3<<20) + `"}`)
	for _, name := range []string{producer, consumer} {
		require.NoError(t, p.clients[name].SetClusterConfig(p.ctx, bucket, 1, 1, large))
	}
	p.setState(consumer, 2, mcbp.VBucketActive)                     // the consumer will refuse ADD_STREAM
	require.NoError(t, p.clients[producer].DeleteVBucket(p.ctx, 3)) // the producer will refuse STREAM_REQ
	for range 2 {
		var refused *dcp.StreamStatusError
		for _, vb := range []uint16{2, 3} {
			err := p.apply(vb)
			require.ErrorAs(t, err, &refused, "vb %d", vb)
			require.ErrorIs(t, err, mcbp.StatusNotMyVBucket)
		}
	}
	assert.Equal(t, 1, p.incarnation(), "one connection for all of this")
	require.NoError(t, p.apply(4))
	p.write(1, 3)
	p.requireReplicated(1)
}

// A missing privilege is reported as such, whichever node the user lacks it on, and not as a broken
// connection.
func TestAMissingPrivilegeIsReportedByItsName(t *testing.T) {
	long.Only(t)
	for privilege, node := range map[string]string{"DcpConsumer": consumer, "DcpProducer": producer, "DcpStream": producer} {
		t.Run(privilege, func(t *testing.T) {
			p := newPair(t, healthy, dcp.Limits{Join: time.Second}, func(p *pair) { p.without = map[string][]string{node: {privilege}} })
			err := p.apply(1)
			require.ErrorIs(t, err, mcbp.StatusNoAccess)
			require.ErrorContains(t, err, "the user lacks the privilege "+privilege)
			assert.Empty(t, p.crashes())
		})
	}
}

// If connections are closed as soon as they are open, that need not be a name conflict: a
// restarting node does it too. The engine knows which connection has the name.
func TestUncontestedConnectionsReconnectAtOnce(t *testing.T) {
	long.Only(t)
	p := newPair(t, healthy, dcp.Limits{})
	require.NoError(t, p.apply(1))
	name := p.manager.ConnectionFor(producer, 1)
	for kicks := 0; kicks < 5; {
		if err := kv.Nuke(p.ctx, p.endpoint(consumer), bucket, name); err == nil {
			kicks++
		}
	}
	p.eventually("the stream is back", func() bool {
		status, err := p.manager.Status(p.ctx)
		require.NoError(t, err)
		return len(status.Links) == 1 && len(status.Links[0].Streams) == 1
	})
	for _, e := range p.events() {
		if gaveUp, ok := e.(dcp.ReplicationGaveUp); ok {
			var used *dcp.NameInUseError
			assert.NotErrorAs(t, gaveUp.Reason, &used)
		}
	}
}
