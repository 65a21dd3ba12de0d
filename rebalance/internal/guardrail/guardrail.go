// Package guardrail makes a node refuse writes that no disk can store.
//
// An engine acknowledges a write from memory, and goes on doing so for as long as its memory lasts,
// even if its disk is full or stalled. That is harmless while a replica can store the write. Once a
// vbucket has no such copy, this package sets the engine's guardrail for the bucket on the active's
// node. The engine then refuses sets and touches, while reads, deletes and replication go on.
//
// The process runs next to the bucket workers: in a node's agent, or in the manager for nodes
// without one. It polls the replicas' engines itself, and needs no manager, because disks that fill
// up together may well take the managers' store with them.
//
// A guardrail outlives the process that has set it, so that a restart lets no writes through.
// Nothing but such a process lifts it, short of a restart of the engine. So each process looks for
// guardrails that it hasn't set, takes them over, and lifts them as soon as a disk works again.
package guardrail

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/backlog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/supervisor"
)

const (
	name = "guardrail"
	// interval is the time between two checks. They run checkDelay after the manager's polls of the
	// bucket workers, which have the same interval, so that they can use those polls' answers.
	interval   = 2 * time.Second
	checkDelay = 500 * time.Millisecond
	// surveyInterval is the time between two searches for buckets and guardrails that another
	// process has left on an engine.
	surveyInterval = 30 * time.Second
	// requestTimeout bounds each request.
	requestTimeout = 3 * time.Second
)

// Workers are the bucket workers of the guarded nodes.
type Workers interface {
	Buckets(node string) []string
	// LastPoll returns a worker's latest answer to a query, and when it was asked. The time is zero
	// if there is none.
	LastPoll(ctx context.Context, bucket, node string) (workercmd.Copies, time.Time)
}

// Guard sets and lifts the guardrails of some nodes. Its methods may be called from any goroutine.
type Guard struct {
	// Guarded returns the nodes whose guardrails this process controls, and Members all nodes that
	// may have replicas.
	Guarded, Members func() []string
	Workers          Workers
	Dial             engineconn.Dial
	Log              *slog.Logger

	stalls atomic.Pointer[backlog.Stalls]
}

// Learn tells the guard which stalls the manager knows of, so that it needn't time them again.
func (g *Guard) Learn(stalls backlog.Stalls) { g.stalls.Store(&stalls) }

func (g *Guard) knownStall(node, bucket string) *backlog.Stall {
	if all := g.stalls.Load(); all != nil {
		if stall, isKnown := (*all)[node][bucket]; isKnown {
			return &stall
		}
	}
	return nil
}

// Child describes the process that checks the disks.
func (g *Guard) Child() supervisor.ChildSpec {
	return supervisor.Worker(name, func() actors.Process {
		return &process{guard: g, nodes: map[string]*node{}}
	}, actors.WithName(name), actors.WithKind(name))
}

type process struct {
	actors.Base
	guard *Guard
	// nodes belongs to the goroutine that runs the checks.
	nodes map[string]*node
}

func (p *process) Init(c *actors.Context) error {
	c.Go(func(ctx context.Context) any {
		defer inParallel(p.nodes, (*node).disconnect)
		for timing.Sleep(ctx, time.Until(timing.NextTick(time.Now(), interval, checkDelay))) {
			p.check(ctx)
		}
		return nil
	})
	return nil
}

func inParallel[T any](all map[string]T, do func(T)) {
	_, _ = engineconn.Each(slices.Collect(maps.Keys(all)), func(key string) (none struct{}, _ error) {
		do(all[key])
		return none, nil
	})
}

func (p *process) check(ctx context.Context) {
	guarded := p.guard.Guarded()
	for _, name := range guarded {
		if p.nodes[name] == nil {
			p.nodes[name] = &node{Guard: p.guard, name: name, buckets: map[string]*bucket{}}
		}
	}
	inParallel(p.nodes, func(n *node) {
		if slices.Contains(guarded, n.name) {
			n.check(ctx)
			return
		}
		n.liftAll(ctx)
		n.disconnect()
	})
	maps.DeleteFunc(p.nodes, func(name string, _ *node) bool { return !slices.Contains(guarded, name) })
}

// node is a guarded node.
type node struct {
	*Guard
	name string
	// server is a connection without a selected bucket. It is nil until it is needed.
	server   engineconn.KV
	surveyed time.Time
	buckets  map[string]*bucket
}

// bucket is a bucket on a guarded node.
type bucket struct {
	name    string
	machine machine
	engines engines
	// isWithoutWorker means that the engine runs the bucket for a manager, although this process
	// has no worker for it. An agent has none from its start until a leader reaches it.
	isWithoutWorker bool
	// mayBeSet means that the engine may have the guardrail in place.
	mayBeSet bool
	// isFailing keeps a lasting failure from being logged at every check.
	isFailing bool
}

func (n *node) bucket(name string) *bucket {
	if n.buckets[name] == nil {
		n.buckets[name] = &bucket{name: name, engines: engines{dial: n.Dial, bucket: name}}
	}
	return n.buckets[name]
}

func (n *node) check(ctx context.Context) {
	if n.server == nil {
		server, err := n.Dial(n.name, "")
		if err != nil {
			return // it has just left the cluster
		}
		n.server = server
	}
	if time.Since(n.surveyed) >= surveyInterval {
		if err := n.survey(ctx); err != nil {
			n.Log.Debug("guardrails_not_listed", "node", n.name, "err", err) // health checks report an engine that is down
		}
	}
	served := n.Workers.Buckets(n.name)
	for _, name := range served {
		n.bucket(name)
	}
	for name, b := range n.buckets {
		if !b.mayBeSet && !b.isWithoutWorker && !slices.Contains(served, name) {
			b.engines.keepOnly()
			delete(n.buckets, name)
		}
	}
	inParallel(n.buckets, func(b *bucket) {
		n.judge(ctx, b)
		n.apply(ctx, b, b.machine.refuses)
	})
}

// survey takes over the guardrails that this process hasn't set, and finds the buckets for which it
// has no worker.
func (n *node) survey(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	client, err := n.server.Client(ctx)
	if err != nil {
		return err
	}
	n.surveyed = time.Now()
	all, err := client.AllBucketDetails(ctx)
	served := n.Workers.Buckets(n.name)
	for _, details := range all {
		b := n.bucket(details.Name)
		b.isWithoutWorker = details.State == kv.BucketReady && details.Type == "Couchbase" && !slices.Contains(served, b.name)
		if details.HasDiskGuardrail() && !b.mayBeSet {
			b.mayBeSet = true
			b.machine.inherit()
		}
	}
	return err
}

// judge polls the engines that the bucket's machine needs to hear from.
func (n *node) judge(ctx context.Context, b *bucket) {
	own, err := n.pollOwn(ctx, b)
	isForeign := err == nil && b.isWithoutWorker && !b.mayBeSet && own.Load == "" // a manager gives each load an ID
	switch {
	case engineconn.WithoutBucket(err), isForeign:
		b.machine, b.isWithoutWorker = machine{}, false
		return
	case err != nil: // the verdict stands
		n.Log.Debug("disk_not_polled", "bucket", b.name, "node", n.name, "err", err)
		return
	case !b.machine.handleOwn(own):
		b.engines.keepOnly(n.name)
		return
	}
	members := n.Members()
	b.engines.keepOnly(append(members, n.name)...)
	others, readings := lists.Exclude(members, n.name), map[string]*reading{}
	answers, _ := engineconn.Each(others, func(other string) (*reading, error) {
		r, err := b.engines.poll(ctx, other, true)
		r.stall = n.knownStall(other, b.name)
		if engineconn.WithoutBucket(err) { // it has no copies
			return &reading{asked: time.Now()}, nil
		}
		return &r, err
	})
	for _, other := range others {
		readings[other] = answers[other]
	}
	b.machine.handlePeers(readings, time.Now())
}

// pollOwn polls the guarded node. While its disk keeps up and a manager polls it anyway, that costs
// the engine nothing.
func (n *node) pollOwn(ctx context.Context, b *bucket) (r reading, err error) {
	asking, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r.Copies, r.asked = n.Workers.LastPoll(asking, b.name, n.name)
	if needsFailures := b.machine.needsFailures(); needsFailures || time.Since(r.asked) > 2*interval {
		r, err = b.engines.poll(ctx, n.name, needsFailures)
	}
	r.stall = n.knownStall(n.name, b.name)
	return r, err
}

// apply sets or lifts the guardrail. It sets it again each time, because the engine drops it with
// each restart.
func (n *node) apply(ctx context.Context, b *bucket, refuse bool) {
	if !refuse && !b.mayBeSet {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	isChange := refuse != b.mayBeSet || b.isFailing
	client, err := n.server.Client(ctx)
	if err == nil {
		err = client.SetDiskGuardrail(ctx, b.name, refuse)
	}
	if errors.Is(err, mcbp.StatusKeyNotFound) { // the guardrail has gone with the bucket
		b.machine, refuse, err = machine{}, false, nil
	}
	switch {
	case errors.Is(ctx.Err(), context.Canceled): // the process is stopping
	case err != nil && !b.isFailing:
		n.Log.Error("guardrail_not_changed", "bucket", b.name, "node", n.name, "refuse", refuse, "err", err)
	case err != nil || !isChange:
	case refuse:
		n.Log.Warn("guardrail_set", "bucket", b.name, "node", n.name)
	default:
		n.Log.Info("guardrail_lifted", "bucket", b.name, "node", n.name)
	}
	b.mayBeSet, b.isFailing = refuse || err != nil, err != nil
}

func (n *node) liftAll(ctx context.Context) {
	inParallel(n.buckets, func(b *bucket) { n.apply(ctx, b, false) })
}

func (n *node) disconnect() {
	if n.server != nil {
		_ = n.server.Close()
	}
	for _, b := range n.buckets {
		b.engines.keepOnly()
	}
}
