package bucketworker

import (
	"context"
	"sync/atomic"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// After a restart, an engine's copies revert to their states on disk: a copy may lack writes, and
// an outdated copy may be active again. Each restart therefore begins a new incarnation of the
// bucket, and a command must only reach the incarnation that its sender has checked.
//
// A repair ensures that by naming the incarnation in its commands. The commands of a move name
// none, and instead require that the bucket admits clients. After a restart, only a repair admits
// clients again, so a bucket that admits them has been checked.

// connector returns the connection to use for one command. That connection doesn't reconnect.
type connector func(context.Context) (engineconn.KV, error)

// repairConnector is the connector for the commands of a repair.
func (w *worker) repairConnector(t workercmd.Token) connector {
	return func(ctx context.Context) (engineconn.KV, error) {
		return engineconn.PinIncarnation(ctx, w.nodes.main, t.Load)
	}
}

// moveConnector returns the connection for one command of a move. It fails if the bucket doesn't
// admit clients, which means that the engine has restarted. A move may notice that restart before
// the rebalancer does, so the error is the same that the rebalancer would report.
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

// firstReading detects a restart of the engine when a command doesn't say which incarnation of the
// bucket it expects. That happens if the manager or the engine has no ID for the incarnation.
//
// A restart breaks all connections. So firstReading remembers the connection on which the copies
// were first read in this epoch, by storing the channel that is closed when that connection breaks.
// It is safe for concurrent use.
type firstReading struct {
	lost atomic.Pointer[<-chan struct{}]
}

// forget clears the remembered connection. It must be called when an epoch begins, so that only
// restarts after the new epoch's first reading of the copies are detected.
func (r *firstReading) forget() { r.lost.Store(nil) }

// note remembers the current connection to node, unless one is remembered already. It must be
// called before the copies are read, so that no restart after that reading goes unnoticed.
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
