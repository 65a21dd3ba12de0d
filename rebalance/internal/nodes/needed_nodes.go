package nodes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// When a node dies, a rebalance first sees a closed connection, which does not show which end
// failed, or why. When a node freezes, the rebalance sees nothing at all. So rebalances also use
// the results of the health checks.

// NeededNodes checks whether the nodes that a rebalance needs are down, or out of memory or disk
// space.
type NeededNodes struct {
	health *health.Monitor
	send   enginecmd.Send
	limits *cluster.Limits

	Names []string
	// changed delivers changes of node state to [NeededNodes.Explain].
	changed *actors.Bus[cluster.NodeChanged]
	// DownTimeout is how long a rebalance waits for a node that is down but may just be restarting,
	// provided that no move has started yet. See also [NeededNodes.FullTimeout].
	DownTimeout time.Duration
}

// Needed returns a [NeededNodes] whose field Names is empty. Each rebalance makes a copy of that
// value, and sets Names to the nodes that it needs.
func (n *Nodes) Needed(changed *actors.Bus[cluster.NodeChanged]) NeededNodes {
	return NeededNodes{health: n.Health, send: n.send, limits: n.Limits, changed: changed, DownTimeout: n.Limits.Frozen}
}

// DownError returns the error for work that needs a node that is down. err is its
// cause, if there is one.
func DownError(status cluster.NodeStatus, err error) error {
	return &cluster.NodeDownError{Node: status.Node, Problem: status.Problem, Reason: status.Reason, Err: err}
}

// Verdict says whether a rebalance can continue, given the state of one node.
type Verdict int

const (
	// Fine means that the node gives no reason to end the rebalance.
	Fine Verdict = iota
	// MayReturn means that the node is down, but may just be restarting, so it is worth waiting
	// for.
	MayReturn
	// Hopeless means that the node is down, and the rebalance should fail without waiting for it.
	Hopeless
)

// Judge decides whether a rebalance can continue, given the health of the named node and whether
// moves have started. Unless the verdict is [Fine], it also returns an error that says that the
// node is down. Running moves continue if the node may still serve its existing connections, as
// when it only rejects new logins.
func (n *NeededNodes) Judge(name string, moving bool) (Verdict, error) {
	node := n.health.Node(name)
	err := DownError(NodeStatus(node), nil)
	switch {
	case !slices.Contains(n.Names, name), node.State != cluster.NodeDown, node.Starting(), moving && !node.Gone():
		return Fine, nil
	case moving, node.Silent():
		return Hopeless, err
	}
	return MayReturn, err
}

// explainTimeout is how long a rebalance that has lost a connection waits to find out
// which node is down.
const explainTimeout = 3 * time.Second

// Explain checks whether err was caused by a node being down, and if so adds that node to the
// error.
//
// If the cause is already known, wait is nil and explained is the final error. Otherwise explained
// is err, and the caller gets the final error from wait, which blocks for up to 3 s.
func (n *NeededNodes) Explain(err error) (wait func(ctx context.Context) error, explained error) {
	changes := n.changed.Subscribe(1)
	explained, final := n.explain(err)
	if final {
		changes.Close()
		return nil, explained
	}
	return func(ctx context.Context) error {
		defer changes.Close()
		var asking task.Group
		defer asking.Wait()
		ctx, cancel := context.WithTimeout(ctx, explainTimeout)
		defer cancel()
		if !engineconn.WithoutBucket(err) { // a missing bucket means that the engine is restarting
			asking.Go(func() {
				if n.areAlive(ctx, err) {
					cancel()
				}
			})
		}
		for {
			select {
			case <-changes.C():
				if explained, _ := n.explain(err); explained != err { //nolint:errorlint // an annotated error is another value
					return explained
				}
			case <-ctx.Done():
				return err
			}
		}
	}, err
}

// explain checks whether an error was caused by a node that is down or full, and if so, adds that
// cause to the error. The second result is false if it is too early to tell, because the health
// checks may not have noticed the node's failure yet.
func (n *NeededNodes) explain(err error) (explained error, final bool) { //nolint:revive // the error is the result
	if _, ok := errors.AsType[*cluster.NodeDownError](err); ok {
		return err, true
	}
	if full := n.ExplainFull(err); full != err { //nolint:errorlint // an annotated error is another value
		return full, true
	}
	final = true
	for _, name := range nodesIn(err) {
		switch node := n.health.Node(name); {
		case !slices.Contains(n.Names, name):
		case node.State == cluster.NodeDown && !node.Starting():
			return DownError(NodeStatus(node), err), true
		case node.State == cluster.NodeUp && lostConnection(err), engineconn.WithoutBucket(err): // an engine that restarts has no buckets
			final = false
		}
	}
	return err, final
}

// areAlive reports whether all nodes named in err accept a new connection. If so, none of them is
// down, even if its last connection broke.
func (n *NeededNodes) areAlive(ctx context.Context, err error) bool {
	for _, name := range nodesIn(err) {
		if enginecmd.Exec(ctx, n.send, explainTimeout, name, "", enginecmd.Reach{}) != nil {
			return false
		}
	}
	return true
}

// ExplainFull annotates err if it may be due to a node that is out of memory or disk space.
// Otherwise it returns err unchanged.
func (n *NeededNodes) ExplainFull(err error) error {
	if !lackOfRoom(err) {
		return err
	}
	for _, name := range nodesIn(err) {
		if n.Full(name) {
			return DownError(NodeStatus(n.health.Node(name)), err)
		}
	}
	return err
}

// Full reports whether the node is out of memory or disk space.
func (n *NeededNodes) Full(name string) bool {
	return n.health.Node(name).Problem == cluster.NodeFull
}

// FullTimeout returns how long a rebalance waits for a node that is out of memory or disk space,
// and makes no progress.
func (n *NeededNodes) FullTimeout(name string, full *FullNode) time.Duration {
	// Wait longer if the node has data to write and a working disk. An engine only reports progress
	// after writing a whole batch, which may be half of the bucket's memory quota.
	if node, limits := n.health.Node(name), n.limits.Move; full.unpersisted && !node.DiskFails {
		// Expire before the move's own timeouts, whose errors wouldn't say that the node is full.
		return max(n.DownTimeout, min(limits.Backfill, limits.Persistence)/2)
	}
	return n.DownTimeout
}

// FullNode tracks whether a node that is out of memory or disk space is still making progress.
type FullNode struct {
	// persisted is the sum of the persisted seqnos of the node's copies. The field unpersisted is
	// true if some copy has changes that aren't on disk yet.
	persisted   uint64
	unpersisted bool
	watch       stall.Watch[string]
}

// StuckFor records a poll of a node that is out of memory or disk space, and returns how long the
// node has made no progress. Progress means that the node has persisted something, or that a move
// to it has started or ended. The result is 0 if nothing is being moved to the node.
//
// The first parameter lists the vbuckets that are being moved to the node. The second has the
// node's copies, or is nil if the node has not answered.
func (f *FullNode) StuckFor(receiving []uint16, copies map[uint16]workercmd.Copy, now time.Time) time.Duration {
	if copies != nil {
		f.persisted, f.unpersisted = 0, false
	}
	// Merely receiving data isn't progress, because unpersisted data takes up memory that the node
	// can't free.
	for _, vbCopy := range copies {
		f.persisted += vbCopy.Persisted
		f.unpersisted = f.unpersisted || vbCopy.Persisted < vbCopy.HighSeqno
	}
	idle := f.watch.Idle(fmt.Sprint(receiving, f.persisted), now)
	if len(receiving) == 0 {
		return 0
	}
	return idle
}

// lostConnection reports whether an error may come from a node that has died.
func lostConnection(err error) bool {
	var refused *kv.ConnectError
	return errors.Is(err, dcp.ErrSocketClosed) || errors.Is(err, kv.ErrClosed) || errors.As(err, &refused)
}

// lackOfRoom reports whether err may mean that a node is out of memory or disk space. This is a
// guess, because engines have no status code that means only that.
func lackOfRoom(err error) bool {
	for _, status := range []mcbp.Status{mcbp.StatusNoMemory, mcbp.StatusTemporaryFailure, mcbp.StatusInternalError} {
		if errors.Is(err, status) {
			return true
		}
	}
	// A lost connection can also mean a lack of memory: an engine closes the connection if it has
	// no memory for a request.
	return errors.Is(err, context.DeadlineExceeded) || lostConnection(err)
}

// nodesIn lists the nodes named in an error.
func nodesIn(err error) (names []string) {
	switch e := err.(type) { //nolint:errorlint // the recursion visits each layer
	case *cluster.NodeError:
		names = []string{e.Node}
	case *kv.ConnectError:
		names = []string{e.Node}
	case *dcp.ReplicationError:
		names = []string{e.Producer, e.Consumer}
	}
	for _, cause := range errdata.Causes(err) {
		names = lists.Union(names, nodesIn(cause))
	}
	return names
}
