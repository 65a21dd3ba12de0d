package dcp

import (
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// If a busy 8.0 engine uses up a connection's time slice before it has sent anything, it sends
// nothing more, not even NOOPs, until it receives a frame. The consumer's next one may be an
// acknowledgement after 5 s, or may never come. So a producer that misses a NOOP gets an
// acknowledgement of zero bytes, which changes nothing and has no response.

const (
	// asleepAfter is longer than the time between two NOOPs.
	asleepAfter = 1500 * time.Millisecond
	// wakeFor ends the attempts, which would otherwise defeat the producer's idle timeout. A frozen
	// engine finds the earlier ones in its socket.
	wakeFor = 10 * time.Second
)

type sleepCheckDue struct{}

// watchForSleep starts the checks once the consumer enables NOOPs. Without them, silence is normal.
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
	// On the full second, so that all replications share one wake-up.
	c.SendAfter(time.Second-time.Duration(cc.now.Nanosecond()), sleepCheckDue{})
}
