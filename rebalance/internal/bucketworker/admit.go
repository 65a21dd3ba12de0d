package bucketworker

import (
	"context"
	"errors"
	"sync/atomic"
)

// A repair reads the copies, corrects their states, and then admits clients. If the engine crashes in between, its copies are back in the
// states that they have on disk, and an outdated one may be active again. So before it admits clients, the worker checks that the connection of
// the epoch's first reading is still open.

var errReconnected = errors.New("the engine may have restarted since its copies were read")

// firstReading remembers that connection, by the channel that is closed when it breaks. It is safe for concurrent use.
type firstReading struct {
	lost atomic.Pointer[<-chan struct{}]
}

// forget must be called when an epoch begins.
func (r *firstReading) forget() { r.lost.Store(nil) }

// noteReading must be called before the copies are read.
func (a *worker) noteReading(ctx context.Context) error {
	if a.first.lost.Load() != nil {
		return nil
	}
	lost, err := a.nodes.main.Connected(ctx)
	if err == nil {
		a.first.lost.CompareAndSwap(nil, &lost)
	}
	return err
}

// admit lets clients in, unless the connection has broken since the epoch's first reading.
func (a *worker) admit(ctx context.Context) error {
	if lost := a.first.lost.Load(); lost != nil {
		select {
		case <-*lost:
			return errReconnected
		default:
		}
	}
	return a.nodes.main.EnableTraffic(ctx)
}
