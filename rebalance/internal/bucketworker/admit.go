package bucketworker

import (
	"context"
	"sync/atomic"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file keeps commands from reaching an engine that has restarted without the sender's
// knowledge.
//
// A restart reverts an engine's copies to their state on disk: a copy may lack writes, and an
// outdated copy may be active again. So each restart begins a new "incarnation" of the bucket, and
// a command must only reach an incarnation that has been checked. There are two ways to ensure
// that:
//   - The commands of a janitor's repair name the incarnation that the janitor has checked.
//   - The commands of a vbucket move require that the bucket accepts client traffic. After a
//     restart, only a repair enables traffic again, so such a bucket has been checked.

// connector returns the engine connection to use for one command. The connection doesn't reconnect
// if it breaks, so the command can't reach an engine that has restarted in the meantime.
type connector func(context.Context) (engineconn.KV, error)

// repairConnector returns the [connector] for a command that is part of a repair. If the token
// names an incarnation of the bucket, the connector fails if the engine has restarted since.
func (w *worker) repairConnector(t workercmd.Token) connector {
	return func(ctx context.Context) (engineconn.KV, error) {
		return engineconn.PinIncarnation(ctx, w.nodes.main, t.Load)
	}
}

// moveConnector is the [connector] for the commands of a vbucket move. It fails if the bucket
// doesn't accept client traffic, which means that the engine has restarted. It returns the same
// error that the rebalancer reports for a restart, because either of the two may notice it first.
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

// firstReading detects that the engine has restarted since the manager first read its vbuckets'
// states in the current epoch. It is a fallback for commands that carry no ID of the bucket's
// incarnation, because the manager or the engine has none.
//
// A restart breaks all connections. So firstReading keeps a channel that is closed when the
// connection of that first read breaks. It is safe for concurrent use.
type firstReading struct {
	lost atomic.Pointer[<-chan struct{}]
}

// forget clears the remembered connection. Call it when a new epoch begins, so that an engine
// restart only counts if it happens after the vbuckets' states have been read in that epoch.
func (r *firstReading) forget() { r.lost.Store(nil) }

// note remembers the current connection to the engine, unless one is remembered already. Call it
// before reading the vbuckets' states, so that a restart just after the read can't go unnoticed.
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
