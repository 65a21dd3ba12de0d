package engine

import (
	"fmt"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Above 96 % of a bucket's quota, an engine refuses new streams with a temporary failure. A user is
// exempt by name, not by privilege.
func TestFullBucketAcceptsStreamsOnlyFromNsServerUser(t *testing.T) {
	on := realEngine(t, "memory threshold for streams")
	on.mustBeOurs(t)
	name := newName()
	b := createConfigured(t, on, name, bucketConfig(name, 16, "ephemeral")+";ephemeral_full_policy=fail_new_data") // it cannot free memory
	b.serve()
	b.become(4, mcbp.VBucketActive)
	for i := range 64 {
		_, err := b.Set(t.Context(), 3, fmt.Sprint("k", i), make([]byte, 1<<20), 0, 0, 0)
		require.NoError(t, err)
	}
	streams := 0
	stream := func(user string) mcbp.Status {
		as := *b
		as.node = &node{name: on.name, endpoint: on.endpoint}
		as.node.endpoint.Credentials.User = user
		streams++
		consumer := as.dcp(fmt.Sprint("replication:full", streams), kv.Producer)
		consumer.send(mcbp.StreamRequest{VBucket: 4, Opaque: mcbp.Opaque{1}, End: mcbp.EndSeqnoForever}.Append(nil))
		return consumer.until(mcbp.OpDCPStreamReq, true).Status()
	}
	// Clients cannot fill a bucket that far, so the test lowers the threshold to the
	// memory in use instead.
	assert.Equal(t, "96", b.stat("config", "ep_backfill_mem_threshold"))
	used, err := strconv.Atoi(b.stat("", "mem_used"))
	require.NoError(t, err)
	threshold := func(percent int) {
		const flush = "\x00\x00\x00\x01" // the category of the setting
		answer, err := b.Do(t.Context(), &mcbp.Packet{
			Opcode: mcbp.OpSetParam, Extras: []byte(flush), Key: []byte("backfill_mem_threshold"), Value: []byte(strconv.Itoa(percent)),
		})
		require.NoError(t, err)
		require.Equal(t, mcbp.StatusSuccess, answer.Status(), "%s", answer.Value())
	}
	threshold(used*100/(256<<20) - 5)
	assert.Equal(t, mcbp.StatusTemporaryFailure, stream(otherManager))
	assert.Equal(t, mcbp.StatusSuccess, stream("@ns_server"))
	threshold(96)
	assert.Equal(t, mcbp.StatusSuccess, stream(otherManager))
}

// When applications have used up their connections, the port decides who still gets one: the
// manager's user is refused too, except on a system port.
func TestSystemPortsHaveSeparateConnectionLimit(t *testing.T) {
	realEngine(t, "system ports").mustBeOurs(t)
	const all, reserved = 30, 20
	on, err := startDaemon(t.TempDir(), "n1", map[string]any{"max_connections": all, "system_connections": reserved})
	require.NoError(t, err)
	t.Cleanup(on.close)
	fill := func(addr string) (accepted int) {
		to := on.endpoint
		to.Addr = addr
		for ; accepted <= all; accepted++ {
			client, err := kv.Connect(t.Context(), to, "")
			if err != nil {
				break
			}
			t.Cleanup(func() { _ = client.Close() })
		}
		return accepted
	}
	free := all - reserved
	if theNode(t).is76(t) {
		free -= 3 // it counts its listening sockets as connections
	}
	assert.InDelta(t, free, fill(on.endpoint.Addr), 1, "engines count a new connection after they have checked the limit")
	assert.Equal(t, reserved, fill(on.system))
}
