// Package bucketworker has the workers that change the copies and streams on KV nodes. There is one
// worker for each bucket on each node. To change something, send that worker a command of package
// workercmd.
//
// A worker only accepts the changes of one epoch at a time, so an earlier repair or rebalance can't
// disturb a later one. It carries out the changes to each vbucket in the order of their arrival.
package bucketworker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/supervisor"
)

// Pool runs one supervision tree per bucket and node. A tree consists of the replications into the
// node, and the worker that controls them. The methods of Pool may be called from any goroutine.
type Pool struct {
	Options

	// demoting keeps two calls of [Pool.startDemotion] for one bucket on one node from overlapping.
	demoting enginecmd.KeyedLock

	mu sync.Mutex
	// trees holds the replications in each worker's supervision tree. The pool reads their traffic
	// counters directly, rather than by messaging a process, because throttling a rebalance needs
	// up-to-date numbers.
	trees map[bucketOnNode]Replications
	// demotions are the names of the processes that [Pool.Demote] has started. Some may have ended.
	demotions map[string]bool
	// stopping has a channel for each tree that is being stopped. It is closed when the last Stop
	// has finished.
	stopping map[bucketOnNode]chan struct{}
	// endedTraffic counts the bytes of replications that have ended.
	endedTraffic uint64
}

// bucketOnNode is a bucket on a node.
type bucketOnNode struct{ bucket, node string }

var _ workercmd.Workers = (*Pool)(nil)

// New returns an empty pool. [Pool.Start] adds supervision trees to it.
func New(o Options) *Pool {
	return &Pool{
		Options: o, trees: map[bucketOnNode]Replications{}, demotions: map[string]bool{}, stopping: map[bucketOnNode]chan struct{}{},
	}
}

// poolName is the name of the supervisor above all of the pool's supervision trees.
const poolName = "members"

// Child describes the supervisor above all of the pool's supervision trees. That supervisor starts
// without children.
func (p *Pool) Child() supervisor.ChildSpec {
	return supervisor.Sub(poolName, supervisor.Spec{Name: poolName, Log: p.Log, Events: p.SupervisorEvents}, actors.WithName(poolName))
}

// treeName returns the name of the supervision tree of a bucket on a node. The name also appears in
// the log.
func treeName(bucket, node string) string { return bucket + " on " + node }

// workerName returns the registered name of a worker. For compatibility, it begins with "agent":
// released versions call workers that in the supervision tree, in logs and in events.
func workerName(bucket, node string) string { return "agent/" + bucket + "/" + node }

// Worker returns the process that answers commands with a [workercmd.Answer]. Commands that change
// the same vbucket run in the order they arrived.
func (p *Pool) Worker(bucket, node string) *actors.PID {
	return p.System.Whereis(workerName(bucket, node))
}

// IdleSince returns the time since which the copies of a bucket on a node have been unchanged, with
// everything on disk. It doesn't query the engine. The result is zero unless a poll has confirmed
// that state within the last second, over a connection that is still open.
func (p *Pool) IdleSince(ctx context.Context, bucket, node string) time.Time {
	since, _ := actors.Call[time.Time](ctx, p.Worker(bucket, node), idleSince{}) // without a worker, nothing is known
	return since
}

// LastPoll returns a worker's latest answer to a [workercmd.Query], and when that query began. It
// doesn't query the engine. The time is zero if there is no worker, or no answer yet.
func (p *Pool) LastPoll(ctx context.Context, bucket, node string) (workercmd.Copies, time.Time) {
	if last, _ := actors.Call[*poll](ctx, p.Worker(bucket, node), lastPoll{}); last != nil {
		return last.answer, last.asked
	}
	return workercmd.Copies{}, time.Time{}
}

// Start starts the supervision tree that runs a bucket's worker and replications for the given
// node, unless it is already running.
func (p *Pool) Start(ctx context.Context, bucket, node string) error {
	_, err := p.StartWith(ctx, bucket, node, p.Settings)
	return err
}

// StartWith is like Start, but uses the settings s. It reports whether the supervision tree was
// already running, in which case the tree keeps its old settings.
//
// After a restart of the supervisor, the previous worker may still be shutting down. StartWith then
// waits for it.
func (p *Pool) StartWith(ctx context.Context, bucket, node string, s Settings) (running bool, err error) {
	if err := p.awaitStop(ctx, bucket, node); err != nil {
		return false, err
	}
	if err := p.endDemotion(ctx, bucket, node); err != nil {
		return false, err
	}
	spec, err := p.tree(bucket, node, s)
	if err != nil {
		return false, err
	}
	for {
		_, err := supervisor.StartChild(ctx, p.System.Whereis(poolName), spec)
		if _, ok := errors.AsType[*supervisor.AlreadyStartedError](err); ok {
			return true, nil
		}
		if errors.Is(err, supervisor.ErrAlreadyPresent) {
			// The supervisor still lists the tree, because an earlier Stop terminated it, but was
			// interrupted before deleting it. Delete it now, and try again.
			if err := supervisor.DeleteChild(ctx, p.System.Whereis(poolName), spec.ID); err != nil &&
				!errors.Is(err, supervisor.ErrNotFound) {
				return false, err
			}
			continue
		}
		var orphan *actors.AlreadyStartedError
		if !errors.As(err, &orphan) {
			return false, err
		}
		select {
		case <-orphan.PID.Done():
		case <-ctx.Done():
			return false, err
		}
	}
}

// tree returns the specification of the supervision tree for a bucket on a node: the replications,
// followed by the worker that controls them.
//
// If the replications crash and restart, they forget the current epoch. So the worker is restarted
// with them, and refuses all changes until a manager announces an epoch with [workercmd.Prepare].
func (p *Pool) tree(bucket, node string, s Settings) (supervisor.ChildSpec, error) {
	child, handle, err := p.Replicate(bucket, node, s)
	if err != nil {
		return supervisor.ChildSpec{}, err
	}
	options := p.Options
	options.Settings = s
	return supervisor.Sub(treeName(bucket, node), supervisor.Spec{
		Name: treeName(bucket, node), Strategy: supervisor.RestForOne, Intensity: 3, Log: p.Log, Events: p.SupervisorEvents,
		Children: []supervisor.ChildSpec{
			child,
			supervisor.Worker("agent", func() actors.Process {
				p.register(bucket, node, handle)
				return newProcess(options, bucket, node, handle)
			},
				actors.WithName(workerName(bucket, node)), actors.WithKind("agent")),
		},
	}), nil
}

// stopTimeout is the timeout for stopping the supervision tree of a bucket on a node. It is far
// more than the tree needs to close its connections.
const stopTimeout = 10 * time.Second

// Stop stops the supervision tree of a bucket on a node, if there is one. It closes the tree's
// connections without sending the node anything. It returns, for each vbucket, the highest seqno up
// to which the node may have acknowledged durable writes to the active.
//
// If ctx ends first, Stop returns an error, but the tree is still stopped in the background.
// Stopping can't be abandoned halfway: it permanently bars the replications from acknowledging
// writes, so they could never work again.
func (p *Pool) Stop(ctx context.Context, bucket, node string) (workercmd.Confirmed, error) {
	var confirmed workercmd.Confirmed
	var err error
	at, done := bucketOnNode{bucket, node}, make(chan struct{})
	p.mu.Lock()
	earlier := p.stopping[at]
	p.stopping[at] = done
	p.mu.Unlock()
	task.Start(func() (err error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		defer cancel()
		if earlier != nil {
			<-earlier // the earlier Stop times out before this one does
		}
		confirmed, err = p.stop(ctx, bucket, node)
		return err
	}, func(result error) {
		defer close(done)
		task.Report(p.Log, result)
		err = result
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.stopping[at] == done {
			delete(p.stopping, at)
		}
	})
	select {
	case <-done:
		return confirmed, err
	case <-ctx.Done():
		return nil, fmt.Errorf("stopping %s: %w", treeName(bucket, node), context.Cause(ctx))
	}
}

// awaitStop waits until no call of [Pool.Stop] is in progress for bucket on node. Without this
// wait, a start could find the old supervision tree still running, or the Stop could end the new
// tree.
func (p *Pool) awaitStop(ctx context.Context, bucket, node string) error {
	p.mu.Lock()
	done := p.stopping[bucketOnNode{bucket, node}]
	p.mu.Unlock()
	if done == nil {
		return nil
	}
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%s is still stopping: %w", treeName(bucket, node), context.Cause(ctx))
	}
}

func (p *Pool) stop(ctx context.Context, bucket, node string) (workercmd.Confirmed, error) {
	trees, id := p.System.Whereis(poolName), treeName(bucket, node)
	err := supervisor.TerminateChild(ctx, trees, id)
	confirmed := p.unregister(bucket, node) // after the child is deleted, a new tree may have registered its replications here
	if err == nil || errors.Is(err, supervisor.ErrNotFound) {
		err = supervisor.DeleteChild(ctx, trees, id)
	}
	if errors.Is(err, supervisor.ErrNotFound) {
		err = nil
	}
	return confirmed, err
}

// register adds the replications of a worker.
func (p *Pool) register(bucket, node string, r Replications) {
	p.mu.Lock()
	defer p.mu.Unlock()
	at := bucketOnNode{bucket, node}
	if last := p.trees[at]; last != nil && last != r {
		p.endedTraffic += last.TrafficBytes()
	}
	p.trees[at] = r
}

// unregister removes a worker's replications from the pool, and bars them from acknowledging any
// more durable writes, even though their connections may take a moment to close. It returns, for
// each vbucket, the highest seqno that they may have acknowledged.
func (p *Pool) unregister(bucket, node string) (confirmed workercmd.Confirmed) {
	p.mu.Lock()
	defer p.mu.Unlock()
	at := bucketOnNode{bucket, node}
	if last := p.trees[at]; last != nil {
		p.endedTraffic += last.TrafficBytes()
		confirmed = last.Seal()
		delete(p.trees, at)
	}
	return confirmed
}

// each calls do for all workers.
func (p *Pool) each(do func(at bucketOnNode, r Replications)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for at, r := range p.trees {
		do(at, r)
	}
}

// Buckets returns the buckets that have a worker on a node, in no particular order.
func (p *Pool) Buckets(node string) (buckets []string) {
	p.each(func(at bucketOnNode, _ Replications) {
		if at.node == node {
			buckets = append(buckets, at.bucket)
		}
	})
	return buckets
}

// Count tells the pool which of the bucket's vbuckets are being moved to node. The traffic of those
// vbuckets is added to the total that [Pool.Carried] returns.
func (p *Pool) Count(bucket, node string, vbs []uint16) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r := p.trees[bucketOnNode{bucket, node}]; r != nil {
		r.TrackTraffic(vbs)
	}
}

// CountNothing stops counting move traffic.
func (p *Pool) CountNothing() { p.each(func(_ bucketOnNode, r Replications) { r.TrackTraffic(nil) }) }

// Silent notifies the pool that node is unresponsive. Replications with that node are
// closed and retried.
func (p *Pool) Silent(node string, reason error) {
	p.each(func(_ bucketOnNode, r Replications) { r.Silent(node, reason) })
}

// Returned notifies the pool that node is reachable again. Replications that are waiting to
// reconnect to it retry at once.
func (p *Pool) Returned(node string) {
	p.each(func(_ bucketOnNode, r Replications) { r.Returned(node) })
}

// Expect tells the metrics which replications a bucket should have according to its chains. Nil
// chains mean none.
//
// This lets the metrics count a replication as down even if it was never started, as happens if its
// node has been unreachable ever since the manager started.
func (p *Pool) Expect(bucket string, chains vbmap.Map) {
	producers := Producers(chains)
	p.each(func(at bucketOnNode, r Replications) {
		if at.bucket == bucket {
			r.Expect(producers[at.node])
		}
	})
}

// Producers returns the nodes that each node replicates from according to a bucket's chains.
func Producers(chains vbmap.Map) map[string][]string {
	producers := map[string][]string{}
	for _, chain := range chains {
		for _, node := range chain.Replicas() {
			if from := chain.Active(); from != vbmap.Undefined && !slices.Contains(producers[node], from) {
				producers[node] = append(producers[node], from)
			}
		}
	}
	return producers
}

// ExpectFrom tells the metrics which producers a node should replicate a bucket from, so that a
// missing replication counts as down. [Pool.Expect] does the same for all nodes.
func (p *Pool) ExpectFrom(bucket, node string, producers []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r := p.trees[bucketOnNode{bucket, node}]; r != nil {
		r.Expect(producers)
	}
}

// Suspend notifies the workers that the manager is gone. Requests that have not been sent to a KV
// node yet fail with [dcp.ErrSuspended]. Replication continues, and streams that break are still
// reopened.
func (p *Pool) Suspend() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for at, r := range p.trees {
		p.Worker(at.bucket, at.node).Cast(suspended{})
		r.Suspend()
	}
	for name := range p.demotions {
		p.System.Whereis(name).Cast(suspended{})
	}
}

// Drop is like [Pool.Suspend], but only for the worker of bucket on node. It is called when that
// worker's supervision tree is about to be stopped.
func (p *Pool) Drop(bucket, node string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r := p.trees[bucketOnNode{bucket, node}]; r != nil {
		p.Worker(bucket, node).Cast(suspended{})
		p.Worker(bucket, node).Cast(replaced{}) // if it is started again, it must be prepared again
		r.Suspend()
	}
}

// Replace notifies the workers that their previous manager will not come back. They accept no
// changes until the next manager sends them a [workercmd.Prepare].
func (p *Pool) Replace() {
	p.each(func(at bucketOnNode, _ Replications) { p.Worker(at.bucket, at.node).Cast(replaced{}) })
}

// Continue undoes [Pool.Suspend]: it notifies the workers that the same manager is back.
func (p *Pool) Continue() {
	p.each(func(at bucketOnNode, r Replications) {
		p.Worker(at.bucket, at.node).Cast(continued{})
		r.Continue()
	})
}

// Heard returns when each node last sent something over a replication.
func (p *Pool) Heard() map[string]time.Time {
	last := map[string]time.Time{}
	p.each(func(_ bucketOnNode, r Replications) {
		for node, at := range r.Heard() {
			if at.After(last[node]) {
				last[node] = at
			}
		}
	})
	return last
}

// Carried returns the total number of bytes that have been replicated for vbucket moves. It never
// decreases.
func (p *Pool) Carried() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	total := p.endedTraffic
	for _, r := range p.trees {
		total += r.TrafficBytes()
	}
	return total
}
