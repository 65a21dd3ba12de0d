package engine

import (
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
	"github.com/shearpin/shearpin/test/long"
)

// slowStream makes a node report its checkpoint memory, with a mark of 900 bytes. A stream only
// begins after the second report.
type slowStream struct {
	used    string
	reports atomic.Int32
	begin   chan struct{}
}

func (s *slowStream) Accepted(session *kvnode.Session) kvnode.Tap { return slowTap{s, session} }
func (*slowStream) Disk(kvnode.DiskOp, <-chan struct{})           {}

type slowTap struct {
	*slowStream
	*kvnode.Session
}

func (t slowTap) Receive(f mcbp.Frame) error {
	if f.Opcode() == mcbp.OpDCPStreamReq {
		select {
		case <-t.begin:
		case <-t.Done():
			return net.ErrClosed
		}
	}
	if f.Opcode() == mcbp.OpStat && len(f.Key()) == 0 {
		for key, value := range map[string]string{"ep_checkpoint_memory": t.used, "ep_checkpoint_memory_recovery_upper_mark_bytes": "900"} {
			stat := mcbp.Response(f, mcbp.StatusSuccess)
			stat.Key, stat.Value = []byte(key), []byte(value)
			t.Reply(stat.Append(nil))
		}
		if t.reports.Add(1) == 2 {
			close(t.begin)
		}
	}
	return t.Act(f)
}

func (t slowTap) Send(frames []byte) error { return t.Write(frames) }
func (slowTap) Closed()                    {}

func TestAReadingEndsBeforeItsChangesUseUpTheEnginesMemory(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for used, want := range map[string]error{"899": nil, "900": errCheckpointsFull} {
		t.Run(used, func(t *testing.T) {
			t.Parallel()
			b := start(t, kvnode.Options{Faults: &slowStream{used: used, begin: make(chan struct{})}})
			require.NoError(t, b.direct(t, "orders").SetVBucket(t.Context(), 0, mcbp.VBucketActive, nil))
			client, err := kv.Connect(t.Context(), b.endpoint(), "orders")
			require.NoError(t, err)
			defer func() { require.NoError(t, client.Close()) }()
			require.NoError(t, client.EnableTraffic(t.Context()))
			_, err = client.Set(t.Context(), 0, "k", nil, 0, 0, 0)
			require.NoError(t, err)

			all, done, err := Direct(b.endpoint(), false).Documents(t.Context(), Copy{Bucket: "orders", End: 1})
			require.NoError(t, err)
			defer done()
			var results []error
			for _, err := range all {
				results = append(results, err)
				assert.False(t, vbstream.IsUnreadable(err))
			}
			assert.Equal(t, []error{want}, results)
		})
	}
}
