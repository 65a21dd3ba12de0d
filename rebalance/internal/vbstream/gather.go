package vbstream

import (
	"crypto/tls"
	"net"
	"time"
)

// During a backfill, the engine sends each frame as soon as it has read it. Waking up for a single
// frame costs the reader more than handling that frame. So in a long stream, the reader tells the
// kernel to let data gather in the socket before it wakes the reader.

const (
	// A stream only gathers data once it has had more than gatherAfter reads, so that a short
	// stream is never slowed down.
	gatherAfter = 8
	// While a stream gathers data, each read waits for gatherSize bytes. After gatherTime, it
	// accepts any amount.
	gatherSize = readSize / 2
	gatherTime = 5 * time.Millisecond
)

// gathering is the state of an optimisation for long streams. The kernel is told to buffer a batch
// of data before it wakes the reader, so that the reader wakes up less often.
type gathering struct {
	conn net.Conn
	// reads counts how often data has been read from the socket since the current stream was
	// requested.
	reads int
	isOn  bool
}

// handleRead is called after each read that has returned data. Once the stream has had more than
// gatherAfter such reads, it tells the kernel to collect gatherSize bytes before waking the reader,
// if the connection supports that.
func (g *gathering) handleRead() {
	if g.reads++; g.reads > gatherAfter && !g.isOn {
		g.isOn = setLowWaterMark(g.socket(), gatherSize) == nil
	}
}

// stop turns off the batching that [gathering.handleRead] has turned on, so that reads return
// without delay again.
func (g *gathering) stop() error {
	if !g.isOn {
		return nil
	}
	g.isOn = false
	return setLowWaterMark(g.socket(), 1)
}

func (g *gathering) socket() net.Conn {
	if encrypted, ok := g.conn.(*tls.Conn); ok {
		return encrypted.NetConn()
	}
	return g.conn
}
