package route

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

func TestLanesAreEmptyAfterTimeoutsAndPanics(t *testing.T) {
	n := startOneNode(t)
	var writers sync.WaitGroup
	for writer := range 20 {
		writers.Go(func() {
			for i := range 50 {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i)*20*time.Microsecond)
				to := call{kind: PlainWrite + Kind(i)%(kinds-1), routed: n.first, addr: n.node.Addr()}
				n.client.sendPart(ctx, to, []mcbp.Packet{ // any outcome will do
					{Opcode: mcbp.OpDelete, Key: fmt.Append(nil, writer)}, {Opcode: mcbp.OpDelete, Key: fmt.Append(nil, i)},
				})
				cancel()
			}
		})
	}
	writers.Wait()
	require.Panics(t, func() {
		_ = n.client.Follow(t.Context(), "k", DurableWrite, func(context.Context, *kv.Client, uint16) error { panic("callback") })
	})
	n.client.probing.Wait()
	all := n.client.lanes[n.node.Addr()]
	assert.Empty(t, n.client.inDoubt)
	assert.Empty(t, n.client.claims)
	assert.Empty(t, all.durable)
	for _, l := range slices.Concat(all.pools[:]...) {
		assert.Zero(t, l.load())
	}
}

// brokenConn panics in SetLinger. It breaks at a request for the key "lost".
type brokenConn struct{ net.Conn }

func (brokenConn) SetLinger(int) error { panic("not a TCP socket") }

func (c brokenConn) Write(p []byte) (int, error) {
	if bytes.HasSuffix(p, []byte("lost")) {
		return 0, io.ErrClosedPipe
	}
	return c.Conn.Write(p)
}

func TestAPanicInSetLingerOnlyEndsTheConnection(t *testing.T) {
	n := startOneNode(t)
	var log bytes.Buffer
	client := New(Options{
		Bucket: "orders", Seeds: []string{n.node.Addr()}, Log: slog.New(slog.NewTextHandler(&log, nil)),
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, addr)
			return brokenConn{conn}, err
		},
	})
	m, err := client.Map(t.Context())
	require.NoError(t, err)
	for _, key := range []string{"lost", "k"} {
		answers := client.Batch(t.Context(), m, []mcbp.Packet{{Opcode: mcbp.OpDelete, Key: []byte(key)}})
		assert.Equal(t, key == "lost", answers[0] == nil, key)
	}
	client.Close()
	assert.Contains(t, log.String(), "brokenConn.SetLinger")
}

func TestAPanicInAProbeIsLoggedAndReleasesTheKeys(t *testing.T) {
	n := startOneNode(t)
	var log bytes.Buffer
	c := New(Options{Bucket: "orders", Seeds: []string{n.node.Addr()}, Log: slog.New(slog.NewTextHandler(&log, nil))})
	defer n.node.Resume()
	require.Error(t, c.Follow(t.Context(), "k", Write, func(ctx context.Context, node *kv.Client, vb uint16) (err error) {
		n.node.Pause()
		for node.Abandoned() == 0 {
			ctx, cancel := context.WithTimeout(ctx, time.Millisecond)
			_, err = node.Delete(ctx, vb, "k", 0)
			cancel()
		}
		node.HoldBack(func([]mcbp.Packet) int { panic("callback") })
		return err
	}))
	c.probing.Wait()
	c.Close()
	assert.Empty(t, c.inDoubt)
	assert.Contains(t, log.String(), "panic_recovered")
}

func TestLanesAreBounded(t *testing.T) {
	for kind := PlainWrite; kind < kinds; kind++ {
		var n lanes
		fill := func(replica string) (taken int) {
			for ; ; taken++ {
				l := n.choose(kind, replica, time.Now())
				if l == nil {
					return taken
				}
				require.Zero(t, l.load(), "a silent lane with doubts takes no more")
				*l = lane{session: new(session), replica: replica, doubts: make([][]string, 1)}
			}
		}
		assert.Equal(t, widths[kind]+sparesPerReplica, fill("n1"))
		assert.Equal(t, spareLanes-sparesPerReplica, fill("n2")+fill("n3")+fill("n4"))
	}
}
