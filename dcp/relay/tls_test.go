package relay_test

import (
	"bytes"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/relay"
)

// withAndWithoutBatches runs a test in virtual time, on TLS connections with and without
// [relay.UnderTLS].
func withAndWithoutBatches(t *testing.T, test func(*testing.T, *rig)) {
	for name, dial := range map[string]func(testing.TB) (near, far net.Conn){
		"records": tlsPipe,
		"batches": func(t testing.TB) (near, far net.Conn) {
			a, b := net.Pipe()
			return handshake(t, relay.UnderTLS(a), b)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, start(t, dial, relay.Config{Stall: stall})) })
		})
	}
}

// tappedSocket counts calls. While captured is set, writes go there.
type tappedSocket struct {
	net.Conn
	calls    atomic.Int64
	captured *bytes.Buffer
}

func (s *tappedSocket) Read(p []byte) (int, error) {
	s.calls.Add(1)
	return s.Conn.Read(p)
}

func (s *tappedSocket) Write(p []byte) (int, error) {
	s.calls.Add(1)
	if s.captured != nil {
		return s.captured.Write(p)
	}
	return s.Conn.Write(p)
}

// tappedRig is a relay whose producer can send many records at once, or parts of one.
type tappedRig struct {
	*rig
	ours     []*tappedSocket
	producer *tappedSocket
}

// startTapped returns a relay whose buffer has grown.
func startTapped(t *testing.T) *tappedRig {
	g := &tappedRig{}
	g.rig = start(t, func(t testing.TB) (near, far net.Conn) {
		a, b := net.Pipe()
		ours := &tappedSocket{Conn: a}
		g.ours, g.producer = append(g.ours, ours), &tappedSocket{Conn: b} // the producer is dialled last
		return handshake(t, relay.UnderTLS(ours), g.producer)
	}, relay.Config{})
	load := bytes.Repeat(mutation(1, 1, 1000), 1000)
	g.send(g.encrypt(load))
	g.expect(relay.Consumer, load)
	return g
}

func (g *tappedRig) encrypt(b []byte) []byte {
	g.producer.captured = new(bytes.Buffer)
	g.write(relay.Producer, b)
	return g.producer.captured.Bytes()
}

func (g *tappedRig) send(records []byte) {
	go func() { _, _ = g.producer.Conn.Write(records) }()
}

func TestOneSystemCallCarriesManyTLSRecords(t *testing.T) {
	for _, size := range []int{1000, 1 << 20} {
		synctest.Test(t, func(t *testing.T) {
			const records = 256
			g := startTapped(t)
			load := bytes.Repeat(mutation(1, 1, size), records*16<<10/size)
			g.send(g.encrypt(load))
			g.expect(relay.Consumer, load)
			for _, socket := range g.ours {
				assert.Less(t, socket.calls.Load(), int64(records/4))
			}
		})
	}
}

func TestPartialTLSRecordHoldsBackNoFramesAndSurvivesAPause(t *testing.T) {
	for cut := 1; cut < 40; cut += 4 {
		synctest.Test(t, func(t *testing.T) {
			g := startTapped(t)
			first, second := g.encrypt(noop(1)), g.encrypt(noop(2))
			since := time.Now()
			g.send(append(first, second[:cut]...))
			g.expect(relay.Consumer, noop(1))
			assert.Zero(t, time.Since(since))
			<-time.After(time.Minute)
			g.send(second[cut:])
			g.expect(relay.Consumer, noop(2))
		})
	}
}

func TestDamagedTLSRecordEndsTheRelayAfterTheFramesBeforeIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startTapped(t)
		records := append(g.encrypt(noop(1)), g.encrypt(noop(2))...)
		records[len(records)-1]++
		g.send(records)
		got, err := io.ReadAll(g.far[relay.Consumer])
		require.NoError(t, err)
		assert.EqualValues(t, noop(1), got)
		assert.Equal(t, relay.Producer, g.failure().Side)
		assert.ErrorContains(t, g.err, "bad record MAC")
	})
}
