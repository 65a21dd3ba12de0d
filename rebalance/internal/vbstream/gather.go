package vbstream

import (
	"crypto/tls"
	"net"
	"time"
)

// A backfill sends each frame as soon as it has it. Waking up for one costs a reader more than
// handling it, so in a long stream the kernel is told to let frames gather.

const (
	// gatherAfter is how many reads a stream takes at once. Short streams end without a delay.
	gatherAfter = 8
	// A read then waits for gatherSize bytes, but no longer than gatherTime.
	gatherSize = readSize / 2
	gatherTime = 5 * time.Millisecond
)

// gathering controls when a connection counts as readable.
type gathering struct {
	conn net.Conn
	// reads counts the reads of the current stream.
	reads int
	isOn  bool
}

// handleRead turns gathering on after a read that has got data, if the connection supports that.
func (g *gathering) handleRead() {
	if g.reads++; g.reads > gatherAfter && !g.isOn {
		g.isOn = setLowWaterMark(g.socket(), gatherSize) == nil
	}
}

// stop makes the next read return as soon as there is any data.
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
