// Package bucketworker changes KV nodes: in one epoch at a time, and in order on each vbucket. To change something, send the worker a command of
// package workercmd.
package bucketworker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/supervisor"
)

// Fleet has a supervision tree for each bucket on each of its nodes: the replications into the node, and the worker that
// commands them. Its methods may be called from any goroutine.
type Fleet struct {
	Options

	mu sync.Mutex
	// trees has the replications of all workers. Traffic is counted here rather than in a process, because the throttle needs current numbers.
	trees map[place]Replications
	// demotions are the names of the processes that [Fleet.Demote] has started. Some may have ended.
	demotions map[string]bool
	// stopping has a channel for each tree that is being stopped. It is closed when the last Stop has finished.
	stopping map[place]chan struct{}
	// before is the traffic of replications that have ended.
	before uint64
}

// place is a bucket on a node.
type place struct{ bucket, node string }

var _ workercmd.Workers = (*Fleet)(nil)

// New returns a fleet without trees.
func New(o Options) *Fleet {
	return &Fleet{Options: o, trees: map[place]Replications{}, demotions: map[string]bool{}, stopping: map[place]chan struct{}{}}
}

// fleetName is the name of the supervisor of all trees.
const fleetName = "members"

// Child describes the supervisor of all trees. It starts empty.
func (f *Fleet) Child() supervisor.ChildSpec {
	return supervisor.Sub(fleetName, supervisor.Spec{Name: fleetName, Log: f.Log, Events: f.SupervisorEvents}, actors.WithName(fleetName))
}

// treeName names a tree, in the log too.
func treeName(bucket, node string) string { return bucket + " on " + node }

// workerName is the registered name of a worker. Released programs know workers as "agent" in the tree, in logs and in events.
func workerName(bucket, node string) string { return "agent/" + bucket + "/" + node }

// Worker returns the process that answers commands with a [workercmd.Answer]. Commands that change the same vbucket run in the order they arrived.
func (f *Fleet) Worker(bucket, node string) *actors.PID {
	return f.System.Whereis(workerName(bucket, node))
}

// IdleSince returns since when the copies of a bucket on a node have been unchanged and on disk, without asking the engine. The time is zero unless a
// poll has confirmed that within the last second, over a connection that is still open.
func (f *Fleet) IdleSince(ctx context.Context, bucket, node string) time.Time {
	since, _ := actors.Call[time.Time](ctx, f.Worker(bucket, node), idleSince{}) // without a worker, nothing is known
	return since
}

// Start starts a tree unless it runs.
func (f *Fleet) Start(ctx context.Context, bucket, node string) error {
	_, err := f.StartWith(ctx, bucket, node, f.Settings)
	return err
}

// StartWith is Start with its own settings, and reports whether the tree was already running. A running tree keeps its settings. If a
// worker from before a supervisor restart is still shutting down, StartWith waits for it.
func (f *Fleet) StartWith(ctx context.Context, bucket, node string, s Settings) (running bool, err error) {
	if err := f.awaitStop(ctx, bucket, node); err != nil {
		return false, err
	}
	if err := f.endDemotion(ctx, bucket, node); err != nil {
		return false, err
	}
	spec, err := f.tree(bucket, node, s)
	if err != nil {
		return false, err
	}
	for {
		_, err := supervisor.StartChild(ctx, f.System.Whereis(fleetName), spec)
		var already *supervisor.AlreadyStartedError
		if errors.As(err, &already) {
			return true, nil
		}
		if errors.Is(err, supervisor.ErrAlreadyPresent) {
			// A Stop was interrupted between terminating and deleting it.
			if err := supervisor.DeleteChild(ctx, f.System.Whereis(fleetName), spec.ID); err != nil && !errors.Is(err, supervisor.ErrNotFound) {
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

// tree describes the tree of a bucket on a node. New replications have no prepared epoch, so the worker restarts with them.
func (f *Fleet) tree(bucket, node string, s Settings) (supervisor.ChildSpec, error) {
	child, handle, err := f.Replicate(bucket, node, s)
	if err != nil {
		return supervisor.ChildSpec{}, err
	}
	options := f.Options
	options.Settings = s
	return supervisor.Sub(treeName(bucket, node), supervisor.Spec{
		Name: treeName(bucket, node), Strategy: supervisor.RestForOne, Intensity: 3, Log: f.Log, Events: f.SupervisorEvents,
		Children: []supervisor.ChildSpec{
			child,
			supervisor.Worker("agent", func() actors.Process {
				f.enter(bucket, node, handle)
				return newProcess(options, bucket, node, handle)
			},
				actors.WithName(workerName(bucket, node)), actors.WithKind("agent")),
		},
	}), nil
}

// stopTimeout is far more than a tree needs to close its connections.
const stopTimeout = 10 * time.Second

// Stop ends a tree if it exists, and returns what the node has confirmed. It closes the connections without sending the node anything. If ctx
// ends first, Stop fails and the tree is stopped in the background, because a tree that is sealed but keeps running could never replicate again.
func (f *Fleet) Stop(ctx context.Context, bucket, node string) (workercmd.Confirmed, error) {
	var confirmed workercmd.Confirmed
	var err error
	at, done := place{bucket, node}, make(chan struct{})
	f.mu.Lock()
	earlier := f.stopping[at]
	f.stopping[at] = done
	f.mu.Unlock()
	go func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		defer cancel()
		if earlier != nil {
			<-earlier // the earlier Stop times out before this one does
		}
		confirmed, err = f.stop(ctx, bucket, node)
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.stopping[at] == done {
			delete(f.stopping, at)
		}
	}()
	select {
	case <-done:
		return confirmed, err
	case <-ctx.Done():
		return nil, fmt.Errorf("stopping %s: %w", treeName(bucket, node), context.Cause(ctx))
	}
}

// awaitStop waits until no Stop of a tree is in progress. Otherwise a start could find the old tree running, or the Stop could end the new one.
func (f *Fleet) awaitStop(ctx context.Context, bucket, node string) error {
	f.mu.Lock()
	done := f.stopping[place{bucket, node}]
	f.mu.Unlock()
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

func (f *Fleet) stop(ctx context.Context, bucket, node string) (workercmd.Confirmed, error) {
	trees, id := f.System.Whereis(fleetName), treeName(bucket, node)
	err := supervisor.TerminateChild(ctx, trees, id)
	confirmed := f.leave(bucket, node) // after the child is deleted, a new tree may have registered its replications here
	if err == nil || errors.Is(err, supervisor.ErrNotFound) {
		err = supervisor.DeleteChild(ctx, trees, id)
	}
	if errors.Is(err, supervisor.ErrNotFound) {
		err = nil
	}
	return confirmed, err
}

// enter adds the replications of a worker.
func (f *Fleet) enter(bucket, node string, r Replications) {
	f.mu.Lock()
	defer f.mu.Unlock()
	at := place{bucket, node}
	if last := f.trees[at]; last != nil && last != r {
		f.before += last.TrafficBytes()
	}
	f.trees[at] = r
}

// leave removes the replications of a worker. Their connections may take a moment to close, but confirm nothing any more.
func (f *Fleet) leave(bucket, node string) (confirmed workercmd.Confirmed) {
	f.mu.Lock()
	defer f.mu.Unlock()
	at := place{bucket, node}
	if last := f.trees[at]; last != nil {
		f.before += last.TrafficBytes()
		confirmed = last.Seal()
		delete(f.trees, at)
	}
	return confirmed
}

// each calls do for all workers.
func (f *Fleet) each(do func(at place, r Replications)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for at, r := range f.trees {
		do(at, r)
	}
}

// Buckets returns the buckets that have a worker on a node, in no particular order.
func (f *Fleet) Buckets(node string) (buckets []string) {
	f.each(func(at place, _ Replications) {
		if at.node == node {
			buckets = append(buckets, at.bucket)
		}
	})
	return buckets
}

// Count sets the vbuckets whose traffic to a node counts as move traffic.
func (f *Fleet) Count(bucket, node string, vbs []uint16) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if r := f.trees[place{bucket, node}]; r != nil {
		r.TrackTraffic(vbs)
	}
}

// CountNothing stops counting move traffic.
func (f *Fleet) CountNothing() { f.each(func(_ place, r Replications) { r.TrackTraffic(nil) }) }

// Silent says that a node no longer answers. Replications with it are closed and retried.
func (f *Fleet) Silent(node string, reason error) {
	f.each(func(_ place, r Replications) { r.Silent(node, reason) })
}

// Returned says that a node can be reached again. Replications waiting to reconnect to it try at once.
func (f *Fleet) Returned(node string) { f.each(func(_ place, r Replications) { r.Returned(node) }) }

// Expect sets which replications a bucket should have, for the metrics. A replication that was never requested, because its node has been
// away since the manager started, then counts as down. Without chains none are expected.
func (f *Fleet) Expect(bucket string, chains vbmap.Map) {
	producers := Producers(chains)
	f.each(func(at place, r Replications) {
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

// ExpectFrom is Expect for one node, which should replicate from these producers.
func (f *Fleet) ExpectFrom(bucket, node string, producers []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if r := f.trees[place{bucket, node}]; r != nil {
		r.Expect(producers)
	}
}

// Suspend says that the manager is gone. Requests not yet sent to a KV node fail with [dcp.ErrSuspended]. Lost streams are still restored.
func (f *Fleet) Suspend() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for at, r := range f.trees {
		f.Worker(at.bucket, at.node).Cast(suspended{})
		r.Suspend()
	}
	for name := range f.demotions {
		f.System.Whereis(name).Cast(suspended{})
	}
}

// Drop is [Fleet.Suspend] for one tree, which is about to be stopped.
func (f *Fleet) Drop(bucket, node string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if r := f.trees[place{bucket, node}]; r != nil {
		f.Worker(bucket, node).Cast(suspended{})
		f.Worker(bucket, node).Cast(replaced{}) // if it is started again, it must be prepared again
		r.Suspend()
	}
}

// Replace says that the last manager will not come back. The next one must prepare the workers.
func (f *Fleet) Replace() {
	f.each(func(at place, _ Replications) { f.Worker(at.bucket, at.node).Cast(replaced{}) })
}

// Continue says that the last manager is back.
func (f *Fleet) Continue() {
	f.each(func(at place, r Replications) {
		f.Worker(at.bucket, at.node).Cast(continued{})
		r.Continue()
	})
}

// Heard returns when each node last sent something over a replication.
func (f *Fleet) Heard() map[string]time.Time {
	last := map[string]time.Time{}
	f.each(func(_ place, r Replications) {
		for node, at := range r.Heard() {
			if at.After(last[node]) {
				last[node] = at
			}
		}
	})
	return last
}

// Carried returns the total traffic of moves in bytes. It never decreases.
func (f *Fleet) Carried() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	total := f.before
	for _, r := range f.trees {
		total += r.TrafficBytes()
	}
	return total
}
