package interop

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/needs"
	"github.com/shearpin/shearpin/test/support/realtime"
)

var (
	diskRate = flag.Int64("disk.rate", 0,
		"the bytes per second that each node's disk writes; nodes that are processes need -engine and a C compiler")
	diskSync  = flag.Duration("disk.sync", 0, "the time that each sync takes on top of that, such as 5ms; it needs the same")
	linkRate  = flag.Int64("link.rate", 0, "the bytes per second that pass through each node's ports, in each direction")
	linkDelay = flag.Duration("link.delay", 0, "the round trip from a manager or an agent to another machine")
	linkLoss  = flag.Float64("link.loss", 0, "the share of packets that are lost there, such as 0.005")
)

// slowness describes the disks and links of a cluster. Zero values mean no limit.
type slowness struct {
	diskRate, linkRate int64
	sync, delay        time.Duration
	loss               float64
}

// slowness returns the values of the flags, until [processCluster.setSlowness] is called.
func (pc *processCluster) slowness() slowness {
	return *cmp.Or(pc.slow.Load(), &slowness{*diskRate, *linkRate, *diskSync, *linkDelay, *linkLoss})
}

// setSlowness takes effect at once. But only disks and links that were slow when their node was
// created can be slowed down.
func (pc *processCluster) setSlowness(slow slowness) {
	pc.slow.Store(&slow)
	require.NoError(pc.t, os.WriteFile(pc.path("disk-rate.new"), fmt.Append(nil, slow.diskRate, slow.sync.Nanoseconds()), 0o600))
	require.NoError(pc.t, os.Rename(pc.path("disk-rate.new"), pc.path("disk-rate")))
}

var slowDiskLibrary = sync.OnceValues(func() (string, error) {
	path := filepath.Join(scratch, "slow_disk.so")
	if output, err := exec.Command("cc", "-shared", "-fPIC", "-o", path, "testdata/slow_disk.c").CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w: %s", err, output)
	}
	return path, nil
})

// slowDisk returns the environment that slows down an engine's disk, if disks are slow.
func (pc *processCluster) slowDisk() []string {
	if slow := pc.slowness(); slow.diskRate == 0 && slow.sync == 0 {
		return nil
	}
	needs.That(pc.t, *engine != "", "-engine for a slow disk") // the embedded node doesn't use the C library
	needs.Program(pc.t, "cc")
	library, err := slowDiskLibrary()
	require.NoError(pc.t, err)
	pc.setSlowness(pc.slowness())
	return []string{"LD_PRELOAD=" + library, "SLOW_DISK_RATE=" + pc.path("disk-rate")}
}

// slowLink returns where a process must listen to be reached at addr. If links are slow, that is
// behind a link, which is also returned.
func (pc *processCluster) slowLink(addr string) (listen string, l *link) {
	if slow := pc.slowness(); slow.linkRate == 0 && slow.delay == 0 && slow.loss == 0 {
		return addr, nil
	}
	host, _, _ := net.SplitHostPort(addr)
	listen = net.JoinHostPort(host, freePort(pc.t))
	l = newLinkAt(pc.t, addr, listen)
	l.refuse() // until the process starts
	l.in.slowness, l.out.slowness = pc.slowness, pc.slowness
	return listen, l
}

// wire is one direction of a link. All connections share its rate.
type wire struct {
	// slowness is nil if the link isn't slow.
	slowness func() slowness

	mu        sync.Mutex
	busyUntil time.Time
}

// send waits until the wire has room for some bytes, and returns when they arrive.
func (w *wire) send(bytes int) time.Time {
	const (
		packetSize     = 1448
		retransmission = 200 * time.Millisecond // Linux's shortest timeout
		queue          = 20 * time.Millisecond  // keeps the wire busy while the sender waits for a processor
	)
	slow, sent := w.slowness(), time.Now()
	if slow.linkRate > 0 {
		w.mu.Lock()
		sent = sent.Add(max(0, w.busyUntil.Sub(sent)) + time.Duration(bytes)*time.Second/time.Duration(slow.linkRate))
		w.busyUntil = sent
		w.mu.Unlock()
		realtime.Latency(time.Until(sent) - queue)
	}
	if rand.Float64() >= math.Pow(1-slow.loss, float64(1+bytes/packetSize)) {
		sent = sent.Add(retransmission)
	}
	return sent.Add(slow.delay / 2)
}

// before returns a writer whose data reaches a connection over the wire. Unlike with
// [link.setLatency], a write doesn't wait for the one before it to arrive.
func (w *wire) before(conn net.Conn) io.WriteCloser {
	c := &delayedConn{wire: w, inFlight: make(chan delayedWrite, 1024)}
	c.delivering.Go(func() {
		defer conn.Close()
		for write := range c.inFlight {
			realtime.Latency(time.Until(write.arrives))
			_, _ = conn.Write(write.data) // the connection's reader notices a failure
		}
	})
	return c
}

type delayedConn struct {
	wire       *wire
	inFlight   chan delayedWrite
	delivering sync.WaitGroup
}

type delayedWrite struct {
	data    []byte
	arrives time.Time
}

func (c *delayedConn) Write(data []byte) (int, error) {
	c.inFlight <- delayedWrite{append([]byte(nil), data...), c.wire.send(len(data))}
	return len(data), nil
}

// Close first delivers what is in flight.
func (c *delayedConn) Close() error {
	close(c.inFlight)
	c.delivering.Wait()
	return nil
}
