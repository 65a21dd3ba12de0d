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
	m := *n.first
	m.minDurability = "none"
	var writers sync.WaitGroup
	for writer := range 20 {
		writers.Go(func() {
			for i := range 50 {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i)*20*time.Microsecond)
				_, _ = n.client.SendAs(ctx, PlainWrite+Kind(i%3), &m, 0, []mcbp.Packet{ // any outcome will do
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
	n.client.draining.Wait()
	all := n.client.lanes[n.node.Addr()]
	assert.Empty(t, all.pins)
	assert.Empty(t, all.queues)
	assert.Empty(t, all.durable)
	for _, l := range slices.Concat(all.pools[:]...) {
		assert.Equal(t, []int{0, 0}, []int{l.load, len(l.abandoned)})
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
		_, err := client.SendAs(t.Context(), Write, m, 0, []mcbp.Packet{{Opcode: mcbp.OpDelete, Key: []byte(key)}})
		assert.Equal(t, key == "lost", err != nil, "%s: %v", key, err)
	}
	client.Close()
	assert.Contains(t, log.String(), "brokenConn.SetLinger")
}

func TestAPanicInADrainIsLoggedAndReleasesTheKeys(t *testing.T) {
	var log bytes.Buffer
	c := New(Options{Log: slog.New(slog.NewTextHandler(&log, nil))})
	defer c.Close()
	n, _ := c.lanesTo("n0", nil)
	ticket, err := c.enter(t.Context(), n, PlainWrite, "n0", []string{"k"})
	require.NoError(t, err)
	n.abandon(ticket)
	assert.NotPanics(t, func() { c.drain(t.Context(), n, ticket.lane) }, "the lane's connection is nil")
	assert.Empty(t, n.pins)
	assert.Contains(t, log.String(), "panic_recovered")
}
