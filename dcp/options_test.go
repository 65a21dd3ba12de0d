package dcp

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Some limits are multiplied, and the longest possible duration must not overflow.
func TestHugeTimeoutsDoNotOverflow(t *testing.T) {
	const forever = time.Duration(math.MaxInt64)
	limits := Limits{
		Add: forever, AddAfterRollback: forever, Close: forever, Takeover: forever,
		Connect: forever, Join: forever, Stall: forever, Grace: forever,
	}
	for name, d := range map[string]time.Duration{
		"an accepted add": maxAddFactor * limits.withDefaults().Add,
		"a fence":         engines{opts: Options{Limits: limits.withDefaults()}}.fenceLimit(),
		"a stop":          2 * limits.withDefaults().Close,
		"a late tick":     limits.withDefaults().Stall + limits.withDefaults().Stall/8,
	} {
		assert.Greater(t, d, 24*time.Hour, name)
	}

	s := newScript(t)
	s.m.limits = limits.withDefaults()
	s.call(opAdd, 7)
	s.streamReq(7, 1)
	s.reqAnswer(1, mcbp.StatusSuccess)
	s.pass(time.Second)
	require.NoError(t, s.crash)
}

// An error that came from another process may lack fields.
func TestErrorWithMissingFieldsStillHasMessage(t *testing.T) {
	assert.Equal(t, "add_stream_timeout: ADD_STREAM made no progress: vb=3 add_opaque=- stream_opaque=-",
		(&AddStreamTimeout{VBs: []uint16{3}}).Error())
	half := &AddStreamTimeout{VBs: []uint16{3, 4}, AddOpaques: []mcbp.Opaque{{0xff, 0, 1, 0xff}}, StreamOpaques: []*mcbp.Opaque{nil}}
	assert.Equal(t, "add_stream_timeout: ADD_STREAM made no progress: "+
		"vb=3 add_opaque=ff0001ff stream_opaque=-; vb=4 add_opaque=- stream_opaque=-", half.Error())
}

// Names that ns_server gives, to the byte.
func TestConnectionNameVectors(t *testing.T) {
	x := func(i int) string {
		return fmt.Sprintf("n@kv-00%d.region-a.db.example-cloud-provider.internal.cluster-of-seven-nodes.example.org", i)
	}
	const y = "orders-history-archive-with-a-quite-long-name-2024-2025-2026-and-more"
	const long = "replication:2.region-a.db.example-cloud-provide->1.region-a.db.example-cloud-provide:" +
		"orders-history-archive-with-a-quite-long-name-2024-2025-2026:"
	for _, v := range []struct {
		consumer, producer, bucket string
		conn                       int
		name                       string
	}{
		{"node-a.example", "node-b.example", "orders", 0, "replication:node-b.example->node-a.example:orders"},
		{"node-a.example", "node-b.example", "orders", 3, "replication:node-b.example->node-a.example:orders/3"},
		{x(1), x(2), "orders", 0, "replication:" + x(2) + "->" + x(1) + ":orders"},
		{x(1), x(2), y, 0, long + "YqGPIcfjMy3aedzqPfEUiGLr3uA="},
		{x(1), x(2), y, 5, long + "ge4MDhWMUvOUjOBgFiOzN2bPXbU="},
	} {
		assert.Equal(t, v.name, ConnectionName(v.producer, v.consumer, v.bucket, v.conn))
		assert.LessOrEqual(t, len(v.name), 200)
	}
}
