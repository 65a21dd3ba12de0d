package route

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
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
				w := &call{kind: PlainWrite + Kind(i)%(kinds-1), routed: n.first, addr: n.node.Addr(), isBatch: i%2 == 0}
				batch := []mcbp.Packet{
					{Opcode: mcbp.OpDelete, Key: fmt.Append(nil, i%5)},
					{Opcode: mcbp.OpDelete, Key: fmt.Append(nil, writer)},
				}
				w.keys = writtenKeys(batch[:1+writer%2])
				_, _ = n.client.sendTo(ctx, w, batch[:1+writer%2]) // any outcome will do
				cancel()
			}
		})
	}
	writers.Wait()
	require.Panics(t, func() {
		_ = n.client.Follow(t.Context(), "k", DurableWrite, func(context.Context, *kv.Client, uint16) error { panic("callback") })
	})
	n.client.doubtWatchers.Wait()
	all := n.client.nodes[n.node.Addr()]
	assert.Empty(t, all.keys)
	assert.Empty(t, slices.Concat(slices.Collect(maps.Values(all.waiting))...))
	for _, l := range slices.Concat(all.lanes[:]...) {
		assert.Zero(t, l.calls)
		assert.Zero(t, l.keysInDoubt)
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

// newNode returns the state of the writes to a node. Its lanes never connect.
func newNode(t *testing.T) *nodeWrites {
	c := New(Options{})
	t.Cleanup(c.Close)
	n, first, err := c.enqueue(&call{kind: PlainWrite})
	require.NoError(t, err)
	n.release(first)
	return n
}

func TestDeadReplicasLeaveLanesForOthers(t *testing.T) {
	n := newNode(t)
	var taken []int
	for replica := range 6 {
		g := group{DurableWrite, [2]string{fmt.Sprint(replica)}}
		for range 100 {
			n.enqueue(&call{group: g})
		}
		taken = append(taken, 100-len(n.waiting[g]))
	}
	assert.Equal(t, []int{24, 12, 6, 3, 2, 1}, taken)
}

func TestOnlyTheNextLockOfAKeyIsWoken(t *testing.T) {
	n := newNode(t)
	var locks []*keyLock
	for _, kind := range []Kind{DurableWrite, PlainWrite, PlainWrite, DurableWrite, DurableWrite} {
		locks = append(locks, n.enqueue(&call{kind: kind, keys: []string{"k"}}))
	}
	assert.Same(t, locks[1], locks[2], "plain writes share a lock")
	for i, current := range locks {
		n.release(n.enqueue(&call{kind: DurableWrite, keys: []string{"other"}}))
		for _, later := range locks[i:] {
			assert.Equal(t, later == current, later.phase == writing)
		}
		n.release(current)
	}
}

func TestALockThatWasOvertakenWaitsForThePlainWrite(t *testing.T) {
	n := newNode(t)
	var busy []*keyLock
	for range maxLanes[DurableWrite] / 2 {
		busy = append(busy, n.enqueue(&call{kind: DurableWrite}))
	}
	durable := n.enqueue(&call{kind: DurableWrite, keys: []string{"k"}})
	batch := n.enqueue(&call{kind: PlainWrite, keys: []string{"k"}, isBatch: true})
	assert.Equal(t, writing, batch.phase)
	n.release(busy[0])
	assert.Equal(t, overtaken, durable.phase)
	later := n.enqueue(&call{kind: PlainWrite, keys: []string{"k"}})
	n.release(batch)
	assert.Equal(t, writing, durable.phase)
	assert.Equal(t, awaitingKeys, later.phase, "the durable write doesn't starve")
}

func TestOnlyRunningCallbacksArePassed(t *testing.T) {
	waiting := &keyLock{call: &call{kind: Callback}}
	running := &keyLock{call: waiting.call, phase: writing, lane: &lane{session: new(session)}}
	inDoubt := &keyLock{call: running.call, phase: writing, callsInDoubt: 1}
	for _, w := range []*call{{kind: PlainWrite}, {kind: DurableWrite, isNested: true}} {
		assert.Equal(t, 0, w.placeIn([]*keyLock{running, waiting}))
		assert.Equal(t, 1, w.placeIn([]*keyLock{inDoubt, running}))
		assert.Equal(t, 2, w.placeIn([]*keyLock{running, inDoubt}))
	}
	batch := &call{kind: PlainWrite, isBatch: true}
	assert.Equal(t, 1, batch.placeIn([]*keyLock{running}))
}
