package bucketworker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// worker executes commands on the node. It runs outside the mailbox loop and does not touch the process's state.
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
}

// nodeConnections are a worker's connections to its node. Persistence waits have their own, because nodes answer in order.
type nodeConnections struct {
	main        engineconn.KV
	persistence *persistenceWaits
	files       *downloads
}

// run executes a command. When fence ends, the next part of the command does not start. Requests already sent to the node are not
// cancelled, because it may still act on them.
func (a *worker) run(ctx, fence context.Context, command workercmd.Change) (answer any, err error) {
	if fence.Err() != nil {
		return nil, context.Cause(fence)
	}
	defer a.idle.command()()
	if !keepsData(command) {
		ended := a.snapshots.reset()
		defer func() { ended(err) }()
	}
	if r, ok := command.(workercmd.DownloadFiles); ok {
		return a.downloadFiles(ctx, fence, r)
	}
	return nil, a.change(ctx, fence, command)
}

// change executes a command whose only answer is success or failure.
func (a *worker) change(ctx, fence context.Context, command workercmd.Change) error {
	switch r := command.(type) {
	case workercmd.SetState:
		return a.setState(ctx, fence, a.admitted, workercmd.CopyState{VB: r.VB, State: r.State, Topology: r.Topology})
	case workercmd.SetStream:
		return ofVBucket(a.replications.Resume(ctx, r.Epoch, r.Owner, map[uint16]string{r.VB: r.Producer}), r.VB)
	case workercmd.Takeover:
		return ofVBucket(a.replications.Takeover(ctx, r.Epoch, r.Owner, r.VB, r.Producer), r.VB)
	case workercmd.DeleteCopy:
		return a.deleteCopy(ctx, fence, a.admitted, r.VB)
	case workercmd.ReleaseFiles:
		return a.releaseFiles(ctx, fence, r)
	case workercmd.LoadFiles:
		return a.loadFiles(ctx, fence, r)
	case workercmd.ApplyStates:
		return a.applyStates(ctx, fence, r)
	case workercmd.EndStreams:
		return a.endStreams(ctx, fence, r)
	case workercmd.OpenStreams:
		return a.openStreams(ctx, r)
	case workercmd.EnableTraffic:
		return a.admit(ctx, fence, r)
	case workercmd.Release:
		return a.replications.Release(ctx, r.Epoch, r.Owner)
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

// until returns a context that also ends with another one, for the same reason.
func until(ctx, other context.Context) (both context.Context, cancel func()) {
	both, end := context.WithCancelCause(ctx)
	stop := context.AfterFunc(other, func() { end(context.Cause(other)) })
	return both, func() {
		stop()
		end(nil)
	}
}

// tell calls f, which sends the node a request. If fence ends before the node is connected, nothing is sent.
func tell(ctx, fence context.Context, connect connector, limit time.Duration, f func(context.Context, engineconn.KV) error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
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

func (a *worker) setState(ctx, fence context.Context, connect connector, s workercmd.CopyState) error {
	err := tell(ctx, fence, connect, a.Limits.State, func(ctx context.Context, node engineconn.KV) error {
		return node.SetVBucket(ctx, s.VB, s.State, s.Topology)
	})
	if err == nil {
		a.log.Debug("agent_state_set", "vb", s.VB, "state", s.State)
		a.StateSet(a.bucket, a.node, s)
	}
	if errors.Is(err, mcbp.StatusKeyExists) { // see loadFiles
		return fmt.Errorf("an interrupted file copy blocks the vbucket; restart the node's engine: %w", err)
	}
	return err
}

// deleteCopy never deletes an active copy, no matter who asks.
func (a *worker) deleteCopy(ctx, fence context.Context, connect connector, vb uint16) error {
	err := tell(ctx, fence, connect, a.Limits.State, func(ctx context.Context, node engineconn.KV) error {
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
		a.log.Debug("agent_copy_deleted", "vb", vb)
	}
	return err
}

// applyStates is the janitor's first phase. It tries all states and returns the failures.
func (a *worker) applyStates(ctx, fence context.Context, r workercmd.ApplyStates) error {
	if err := a.replications.Retain(ctx, r.Epoch, r.Owner, r.Retain); err != nil {
		return err
	}
	node := a.named(r.Token)
	err := enginecmd.EachVBucket(fence, r.States, func(s workercmd.CopyState) (uint16, error) { return s.VB, a.setState(ctx, fence, node, s) })
	if err != nil {
		return err
	}
	return enginecmd.EachVBucket(fence, r.Delete, func(vb uint16) (uint16, error) { return vb, a.deleteCopy(ctx, fence, node, vb) })
}

// openStreams is the janitor's second phase. Vbuckets whose streams crash connections are in quarantine: their streams are requested, but
// not waited for. A vbucket that would be rolled back is requested at once, because the refusal makes the janitor compare the copies again.
// Rollbacks are never deferred, since the comparison could be out of date by then.
func (a *worker) openStreams(ctx context.Context, r workercmd.OpenStreams) error {
	if !r.Resume {
		return a.replications.RollBack(ctx, r.Epoch, r.Owner, r.Streams)
	}
	status, err := a.replications.Status(ctx)
	if err != nil {
		return err
	}
	for _, link := range status.Links {
		if errors.Is(link.LastError, mcbp.StatusTemporaryFailure) { // the repair has just admitted clients, for which the link is waiting
			a.replications.Returned(link.Producer)
			a.replications.Returned(a.node)
		}
	}
	now, apart := map[uint16]string{}, map[uint16]string{}
	for vb, producer := range r.Streams {
		_, kept := status.KeptApart[vb]
		_, held := status.Held[vb]
		if kept && !held {
			apart[vb] = producer
		} else {
			now[vb] = producer
		}
	}
	waiting := ctx
	if r.Patience > 0 {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, r.Patience)
		defer cancel()
	}
	err = a.resume(waiting, r, now)
	if waiting.Err() != nil && ctx.Err() == nil {
		err = nil
	}
	if err != nil || len(apart) == 0 {
		return err
	}
	return a.replications.ResumeLater(ctx, r.Epoch, apart)
}

// read executes a command that changes nothing.
func (a *worker) read(ctx context.Context, r workercmd.Command) (any, error) {
	if limit := a.Limit(r); limit > 0 {
		return workercmd.WithTimeout(ctx, limit, func(ctx context.Context) (any, error) { return a.readNode(ctx, r) })
	}
	return a.readNode(ctx, r)
}

func (a *worker) readNode(ctx context.Context, r workercmd.Command) (any, error) {
	switch r := r.(type) {
	case workercmd.ReadSeqno:
		node, err := a.admitted(ctx)
		if err != nil {
			return workercmd.Seqnos{}, err
		}
		info, err := node.VBucketSeqno(ctx, r.VB)
		return workercmd.Seqnos{High: info.High, Persisted: info.Persisted}, err
	case workercmd.ReadBackfill:
		connection := dcp.ConnectionName(a.node, r.Consumer, a.bucket, int(r.VB)%a.Connections)
		estimate, err := a.nodes.main.TakeoverEstimate(ctx, r.VB, connection)
		return workercmd.Backfill{Status: estimate.Status, Items: estimate.Items}, err
	case workercmd.AwaitPersisted:
		// No deadline, because engines decide how long to wait and the move watches the progress. The wait ends with the
		// connection or the worker.
		err := a.nodes.persistence.wait(ctx, r.VB, r.Seqno)
		if errors.Is(err, mcbp.StatusTemporaryFailure) {
			return workercmd.Persisted{Again: true}, nil
		}
		return workercmd.Persisted{}, err
	case workercmd.ReadDownload:
		return a.readDownload(ctx, r.VB)
	case workercmd.ReadDigest:
		return a.readDigest(ctx, r)
	case workercmd.ReadHistory:
		return a.readHistory(ctx, r)
	case workercmd.ReadReplication:
		status, err := a.replications.Status(ctx)
		return replicationOf(status, r.VB, int(r.VB)%a.Connections), err
	case workercmd.Query:
		return a.query(ctx, r.Items)
	case workercmd.EndReplications:
		return nil, a.replications.Shut(ctx)
	case workercmd.Expel:
		return a.expel(ctx, r)
	}
	return nil, fmt.Errorf("%w: %T", errUnknownCommand, r)
}

// expel reads the copies' states last, when nothing changes them any more.
func (a *worker) expel(ctx context.Context, r workercmd.Expel) (any, error) {
	if err := a.replications.Expel(ctx, r.Consumers); err != nil {
		return workercmd.Expelled{}, err
	}
	copies, err := a.nodes.main.VBucketStates(ctx)
	answer := workercmd.Expelled{}
	for _, vb := range slices.Sorted(maps.Keys(copies)) {
		if copies[vb].State == mcbp.VBucketDead {
			answer.Dead = append(answer.Dead, vb)
		}
	}
	return answer, err
}

// readHistory reads the log first, so that the seqnos belong to this log or a newer one.
func (a *worker) readHistory(ctx context.Context, r workercmd.ReadHistory) (any, error) {
	node, load, err := a.nodes.main.Pin(ctx)
	if err != nil {
		return workercmd.History{}, err
	}
	entries, err := node.FailoverLog(ctx, r.VB)
	if err != nil {
		return workercmd.History{}, err
	}
	now, err := node.VBucketSeqno(ctx, r.VB)
	if errors.Is(err, mcbp.StatusNotMyVBucket) { // engines return this for a dead copy
		err = nil
	}
	return workercmd.History{Entries: entries, High: now.High, HighPrepared: now.HighPrepared, Load: load}, err
}

func (a *worker) readDigest(ctx context.Context, r workercmd.ReadDigest) (any, error) {
	if r.Data {
		answer, err := digestOfCopy(ctx, a.nodes.main, r.VB)
		if !engineconn.NotOffered(err) && !errors.Is(err, errNoDigest) {
			return answer, err
		}
	}
	info, err := a.nodes.main.VBucketSeqno(ctx, r.VB)
	return workercmd.Digest{High: info.High, UUID: info.UUID, Inside: info.SnapshotEnd > info.High}, err
}

var errNoDigest = errors.New("no digest")

// digestOfCopy reads the node's statistic.
func digestOfCopy(ctx context.Context, node engineconn.KV, vb uint16) (workercmd.Digest, error) {
	said, prefix := map[string]string{}, fmt.Sprintf("vb_%d:", vb)
	err := node.Stats(ctx, fmt.Sprintf("vbucket-digest %d", vb), func(key, value string) { said[strings.TrimPrefix(key, prefix)] = value })
	if err != nil {
		return workercmd.Digest{}, err
	}
	high, noHigh := strconv.ParseUint(said["high_seqno"], 10, 64)
	uuid, noUUID := strconv.ParseUint(said["uuid"], 10, 64)
	end, noEnd := strconv.ParseUint(cmp.Or(said["snap_end"], "0"), 10, 64) // older nodes don't have it
	if unreadable := errors.Join(noHigh, noUUID, noEnd); unreadable != nil || said["digest"] == "" {
		return workercmd.Digest{}, errors.Join(errNoDigest, unreadable)
	}
	return workercmd.Digest{High: high, UUID: uuid, Digest: said["digest"], Inside: end > high}, nil
}

// ActiveCopy refuses to delete a copy because it is active.
type ActiveCopy struct{ VB uint16 }

func (e *ActiveCopy) Error() string {
	return fmt.Sprintf("refused to delete the copy of vb %d: it is active", e.VB)
}

// closeLimit is the timeout for closing streams, closeAttempts the number of attempts.
const (
	closeLimit    = 2 * time.Second
	closeAttempts = 3
)

// endStreams closes the connections first, because closing a stream needs both nodes and a failed-over producer may not respond. Streams
// that a live producer has restored meanwhile are closed properly.
func (a *worker) endStreams(ctx, fence context.Context, r workercmd.EndStreams) (err error) {
	ctx, cancel := context.WithTimeout(ctx, a.Limit(r))
	defer cancel()
	ctx, done := until(ctx, fence)
	defer done()
	for range closeAttempts {
		if err = a.tryEndStreams(ctx, r); err == nil || ctx.Err() != nil {
			break
		}
	}
	return err
}

func (a *worker) tryEndStreams(ctx context.Context, r workercmd.EndStreams) error {
	from := func(producer string) bool { return slices.Contains(r.Producers, producer) }
	status, err := a.replications.Status(ctx)
	if err != nil {
		return err
	}
	links := slices.DeleteFunc(status.Links, func(l dcp.ReplicationStatus) bool { return !from(l.Producer) })
	if err := a.breakLinks(ctx, links); err != nil {
		return err
	}
	if status, err = a.replications.Status(ctx); err != nil {
		return err
	}
	retain := liveStreams(status)
	maps.Copy(retain, status.Desired)
	maps.DeleteFunc(retain, func(_ uint16, producer string) bool { return from(producer) })
	ctx, cancel := context.WithTimeout(ctx, closeLimit)
	defer cancel()
	return a.replications.Retain(ctx, r.Epoch, r.Owner, retain)
}

// breakLinks closes the connections of replications. When it returns, the producers get no more acknowledgements over them.
func (a *worker) breakLinks(ctx context.Context, links []dcp.ReplicationStatus) error {
	var group errgroup.Group
	for _, l := range links {
		group.Go(func() error {
			if err := a.breakLink(ctx, l); err != nil {
				return fmt.Errorf("replication %s→%s/%d is not broken: %w", l.Producer, a.node, l.Conn, err)
			}
			return nil
		})
	}
	return group.Wait()
}

// confirmLimit is how long the consumer's engine gets to confirm that it has ended the streams of a closed connection.
const confirmLimit = time.Second

// breakLink doesn't insist on that confirmation, because it needs a new DCP connection, and those may hang while the engine answers everything
// else. Without it, the engine may still apply frames that it has received. But it can't acknowledge them, so no durable write depends on them.
func (a *worker) breakLink(ctx context.Context, l dcp.ReplicationStatus) error {
	for {
		waiting, cancel := context.WithTimeout(ctx, confirmLimit)
		err := a.replications.Fence(waiting, uint16(l.Conn), l.Producer) // any vbucket on that connection will do
		unconfirmed := err != nil && waiting.Err() != nil && ctx.Err() == nil
		cancel()
		if !unconfirmed {
			return err
		}
		status, err := a.replications.Status(ctx)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(status.Links, func(now dcp.ReplicationStatus) bool {
			return now.Producer == l.Producer && now.Conn == l.Conn && (now.State == "up" || now.State == "stopping")
		}) {
			a.log.Warn("end_of_streams_unconfirmed", "producer", l.Producer)
			return nil
		}
	}
}
