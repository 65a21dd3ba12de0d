package dcp

import (
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// This file works around a stall in version 8.0 engines. If a busy producer uses up a connection's
// time slice before it has sent anything, it stops sending on that connection, even NOOPs, until it
// receives a frame. The consumer may send its next frame only after 5 s, or never.
//
// So when a NOOP from the producer is overdue, we wake the producer with a buffer acknowledgement
// for zero bytes. That frame has no other effect, and gets no response.

const (
	// asleepAfter is how long a producer must be silent before we try to wake it. It is longer than
	// the interval between NOOPs.
	asleepAfter = 1500 * time.Millisecond
	// wakeFor limits how long we try to wake a silent producer. Our frames count as activity, so
	// sending them forever would keep the producer's engine from closing a dead connection as idle.
	//
	// An engine that was merely frozen still finds the earlier frames when it resumes.
	wakeFor = 10 * time.Second
)

type sleepCheckDue struct{}

// watchForSleep looks for the CONTROL with which the consumer enables NOOPs, and then starts the
// periodic check for a producer that has gone silent. Without NOOPs, silence is normal.
func (cc *consumerConn) watchForSleep(c *actors.Context, batch *askedFrames) {
	for _, f := range batch.frames {
		if !cc.expectsNoops && f.Opcode() == mcbp.OpDCPControl && string(f.Key()) == "enable_noop" {
			cc.expectsNoops = true
			c.SendAfter(asleepAfter, sleepCheckDue{})
		}
	}
}

func (cc *consumerConn) wakeProducer(c *actors.Context) {
	if cc.phase != phaseOpen {
		return
	}
	silent := cc.now.Sub(cc.relay.Stats().FromProducer.Last)
	if silent > asleepAfter && silent < wakeFor && !cc.hasUnwritten(relay.Producer) {
		if err := cc.relay.Inject(relay.Producer, mcbp.BufferAck{}.Append(nil)); err != nil {
			cc.handleRelayStopped(c, err)
			return
		}
	}
	// Check again on the next whole second, so that the program wakes up once for all replications.
	c.SendAfter(time.Second-time.Duration(cc.now.Nanosecond()), sleepCheckDue{})
}
