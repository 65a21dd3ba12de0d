package bucketworker

import (
	"context"
	"sync/atomic"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file keeps some commands from reaching an engine that has restarted without the sender's
// knowledge. A restart reverts the engine's copies to their state on disk, so a copy may lack
// writes, or an outdated copy may be active again.
//
// There are two main checks:
//   - [worker.repairConnector] fails if the bucket's incarnation ID has changed. The janitor's
//     repairs use it.
//   - [worker.moveConnector] fails if client traffic is disabled, as it is from a restart until the
//     janitor has examined the copies. Vbucket moves use it.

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

// moveConnector is the [connector] with which a vbucket move sets a copy's state, deletes the copy,
// or reads its seqnos. It fails if the bucket doesn't accept client traffic, which means that the
// engine has restarted. It returns the same error that the rebalancer reports for a restart,
// because either of the two may notice it first.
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

// firstReading detects whether the engine has restarted since the current janitor run or rebalance
// first read the vbucket states. It does so by watching whether that connection breaks.
//
// It is only needed when [workercmd.Token].Load is empty. It is safe for concurrent use.
type firstReading struct {
	lost atomic.Pointer[<-chan struct{}]
}

// forget stops watching the connection. Call it when a janitor run or rebalance begins, so that the
// new run isn't failed by an engine restart that happened earlier.
func (r *firstReading) forget() { r.lost.Store(nil) }

// note starts watching the current connection to the engine, unless one is being watched already. A
// restart will break that connection. Call note before reading the vbucket states, so that no
// restart after the read is missed.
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
