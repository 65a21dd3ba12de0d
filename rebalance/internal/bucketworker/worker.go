package bucketworker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// worker executes commands on the node. It runs outside the mailbox loop and does not touch the
// process's state.
type worker struct {
	Options
	bucket, node string
	replications Replications
	log          *slog.Logger
	nodes        nodeConnections
	positions    positions
	idle         idleDetector
	ephemeral    ephemeralCopies
	snapshots    snapshotTracker
	seqnos       seqnoLister
	answers      lastAnswer
	first        firstReading
	// lastPoll is the latest answer to a query, or nil.
	lastPoll atomic.Pointer[poll]
}

// nodeConnections are a worker's connections to its node. Persistence waits use separate
// connections, because a node answers the requests on a connection in order.
type nodeConnections struct {
	main        engineconn.KV
	persistence *persistenceWaits
	files       *downloads
}

// run executes a command. Cancelling fence keeps any further part of the command from starting. It
// doesn't cancel requests that have already been sent, because the node may still act on them.
func (w *worker) run(ctx, fence context.Context, command workercmd.Change) (answer any, err error) {
	if fence.Err() != nil {
		return nil, context.Cause(fence)
	}
	defer w.idle.noteCommand()()
	if vbs := resetBy(command); len(vbs) > 0 {
		ended := w.snapshots.reset(vbs...)
		defer func() { ended(err) }()
	}
	if r, ok := command.(workercmd.DownloadFiles); ok {
		return w.downloadFiles(ctx, fence, r)
	}
	return nil, w.change(ctx, fence, command)
}

// change executes a command whose only answer is success or failure.
func (w *worker) change(ctx, fence context.Context, command workercmd.Change) error {
	switch r := command.(type) {
	case workercmd.SetState:
		return w.setState(ctx, fence, w.moveConnector, workercmd.CopyState{VB: r.VB, State: r.State, Topology: r.Topology})
	case workercmd.SetStream:
		return ofVBucket(w.replications.Resume(ctx, r.Epoch, r.Owner, map[uint16]string{r.VB: r.Producer}), r.VB)
	case workercmd.Takeover:
		return ofVBucket(w.replications.Takeover(ctx, r.Epoch, r.Owner, r.VB, r.Producer), r.VB)
	case workercmd.DeleteCopy:
		return w.deleteCopy(ctx, fence, w.moveConnector, r.VB)
	case workercmd.ReleaseFiles:
		return w.releaseFiles(ctx, fence, r)
	case workercmd.LoadFiles:
		return w.loadFiles(ctx, fence, r)
	case workercmd.ApplyStates:
		return w.applyStates(ctx, fence, r)
	case workercmd.EndStreams:
		return w.endStreams(ctx, fence, r)
	case workercmd.OpenStreams:
		return w.openStreams(ctx, r)
	case workercmd.EnableTraffic:
		return w.admit(ctx, fence, r)
	case workercmd.Release:
		return w.replications.Release(ctx, r.Epoch, r.Owner)
	}
	return fmt.Errorf("%w: %T", errUnknownCommand, command)
}

var errUnknownCommand = errors.New("the bucket worker does not know the command")

// ofVBucket extracts the error of the only vbucket in a request.
func ofVBucket(err error, vb uint16) error {
	var apply *dcp.ApplyError
	if errors.As(err, &apply) && apply.ByVB[vb] != nil {
		return apply.ByVB[vb]
	}
	return err
}

// until returns a child of ctx that is also cancelled when other ends, with the same cause.
func until(ctx, other context.Context) (both context.Context, cancel func()) {
	both, end := context.WithCancelCause(ctx)
	stop := context.AfterFunc(other, func() { end(context.Cause(other)) })
	return both, func() {
		stop()
		end(nil)
	}
}

// sendFenced connects to the node and calls f, which sends a request. Cancelling the context named
// fence keeps f from starting, but doesn't interrupt it.
func sendFenced(ctx, fence context.Context, connect connector, timeout time.Duration, f func(context.Context, engineconn.KV) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	connecting, done := until(ctx, fence)
	defer done()
	node, err := connect(connecting)
	if err != nil {
		return err
	}
	if fence.Err() != nil {
		return context.Cause(fence)
	}
	return f(ctx, node)
}

func (w *worker) setState(ctx, fence context.Context, connect connector, s workercmd.CopyState) error {
	err := sendFenced(ctx, fence, connect, w.Limits.State, func(ctx context.Context, node engineconn.KV) error {
		return node.SetVBucket(ctx, s.VB, s.State, s.Topology)
	})
	if err == nil {
		w.log.Debug("agent_state_set", "vb", s.VB, "state", s.State)
		w.StateSet(w.bucket, w.node, s)
	}
	if errors.Is(err, mcbp.StatusKeyExists) { // see loadFiles
		return fmt.Errorf("an interrupted file copy blocks the vbucket; restart the node's engine: %w", err)
	}
	return err
}

// deleteCopy deletes the copy of vb. It refuses to delete an active copy, no matter who asks.
func (w *worker) deleteCopy(ctx, fence context.Context, connect connector, vb uint16) error {
	err := sendFenced(ctx, fence, connect, w.Limits.State, func(ctx context.Context, node engineconn.KV) error {
		state, err := node.VBucketState(ctx, vb)
		if err == nil && state == mcbp.VBucketActive {
			err = &ActiveCopy{VB: vb}
		}
		if err == nil {
			err = context.Cause(fence)
		}
		if err != nil {
			return err
		}
		return node.DeleteVBucket(ctx, vb)
	})
	if err == nil {
		w.log.Debug("agent_copy_deleted", "vb", vb)
	}
	return err
}

// applyStates executes a [workercmd.ApplyStates]. It tries to set every requested state, even if
// some fail, and returns the failures. It only deletes copies if all states were set.
func (w *worker) applyStates(ctx, fence context.Context, r workercmd.ApplyStates) error {
	if err := w.replications.Retain(ctx, r.Epoch, r.Owner, r.Retain); err != nil {
		return err
	}
	node := w.repairConnector(r.Token)
	err := enginecmd.EachVBucket(fence, r.States, func(s workercmd.CopyState) (uint16, error) {
		return s.VB, w.setState(ctx, fence, node, s)
	})
	if err != nil {
		return err
	}
	return enginecmd.EachVBucket(fence, r.Delete, func(vb uint16) (uint16, error) { return vb, w.deleteCopy(ctx, fence, node, vb) })
}

// ActiveCopy is the error for an attempt to delete an active copy.
type ActiveCopy struct{ VB uint16 }

func (e *ActiveCopy) Error() string {
	return fmt.Sprintf("refused to delete the copy of vb %d: it is active", e.VB)
}
