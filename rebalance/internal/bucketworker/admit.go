package bucketworker

import (
	"context"
	"sync/atomic"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// After a restart, an engine's copies revert to their states on disk: a copy may lack writes, and
// an outdated copy may be active again. So a command must only reach the incarnation of the bucket
// that its sender has checked; each restart begins a new incarnation. A repair names the
// incarnation in its commands. A move instead requires that the bucket admits clients. That proves
// that the incarnation has been checked, because only a repair admits clients.

// connector returns the connection to use for one command. That connection doesn't reconnect.
type connector func(context.Context) (engineconn.KV, error)

// repairConnector is the connector for the commands of a repair.
func (w *worker) repairConnector(t workercmd.Token) connector {
	return func(ctx context.Context) (engineconn.KV, error) {
		return engineconn.PinIncarnation(ctx, w.nodes.main, t.Load)
	}
}

// moveConnector is the connector for the commands of a move. A move may notice an engine's restart
// before the rebalancer does. The connector then returns the same error that the rebalancer would
// report for the restart.
func (w *worker) moveConnector(ctx context.Context) (engineconn.KV, error) {
	node, _, err := w.nodes.main.Pin(ctx)
	if err != nil {
		return nil, err
	}
	admits, err := node.Admits(ctx)
	if err == nil && !admits {
		err = &cluster.NodeRestartedError{Node: w.node}
	}
	return node, err
}

// firstReading detects a restart of the engine for commands that name no incarnation of the bucket.
// A command names none if the manager or the engine has no ID for the incarnation. Since a restart
// breaks the connection, firstReading remembers the connection on which the copies were first read
// in this epoch. It stores the channel that is closed when that connection breaks. It is safe for
// concurrent use.
type firstReading struct {
	lost atomic.Pointer[<-chan struct{}]
}

// forget clears the remembered connection. It must be called when an epoch begins.
func (r *firstReading) forget() { r.lost.Store(nil) }

// note remembers the current connection to node, unless one is remembered already. It must be
// called before the copies are read.
func (r *firstReading) note(ctx context.Context, node engineconn.KV) error {
	lost, err := node.Connected(ctx)
	if err == nil {
		r.lost.CompareAndSwap(nil, &lost)
	}
	return err
}

// admit admits clients.
func (w *worker) admit(ctx, fence context.Context, r workercmd.EnableTraffic) error {
	return sendFenced(ctx, fence, w.repairConnector(r.Token), w.Limit(r), func(ctx context.Context, node engineconn.KV) error {
		if lost := w.first.lost.Load(); r.Load == "" && lost != nil {
			select {
			case <-*lost:
				return engineconn.ErrRestarted
			default:
			}
		}
		return node.EnableTraffic(ctx)
	})
}
