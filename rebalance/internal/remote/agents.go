package remote

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/bucketworker"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/supervisor"
)

// Agents commands the agents of remote nodes. Its methods may be called from any goroutine. Methods
// without a context do not block.
type Agents struct {
	Options

	mu    sync.Mutex
	peers map[string]*peer
	// silent lists the nodes that have stopped responding, each with the error that showed it.
	silent map[string]error
	// The time in opened is when this manager started. The previous manager can't have renewed its
	// sessions with the agents any later, so [Agents.Release] can tell when they have expired.
	opened time.Time
}

var _ workercmd.Workers = (*Agents)(nil)

// New returns an [Agents] that isn't connected to any agent yet. It only works while the supervisor
// that [Agents.Child] describes is running.
func New(o Options) *Agents {
	return &Agents{Options: o, peers: map[string]*peer{}, silent: map[string]error{}, opened: time.Now()}
}

const (
	supervisorName = "remote agents"
	directoryName  = "directory"
)

// Child describes the processes that maintain the connections to the agents.
func (ag *Agents) Child() supervisor.ChildSpec {
	return supervisor.Sub(supervisorName, supervisor.Spec{
		Name: supervisorName, Intensity: 3, Log: ag.Log, Events: ag.SupervisorEvents,
		Children: []supervisor.ChildSpec{
			supervisor.Worker(directoryName, func() actors.Process { return &directory{agents: ag} },
				actors.WithName(supervisorName+"/"+directoryName)),
		},
	}, actors.WithName(supervisorName))
}

// peer returns a node's agent, or nil if it has none.
func (ag *Agents) peer(node string) *peer {
	ag.mu.Lock()
	defer ag.mu.Unlock()
	p := ag.peers[node]
	if p != nil {
		return p
	}
	if _, ok := ag.Options.Peer(node); !ok {
		return nil
	}
	p = newPeer(&ag.Options, node)
	for silent, reason := range ag.silent {
		p.updates.set(updateKey{wire.NodeRequest, silent}, wire.NodeChange{Node: silent, Silent: ag.Errors.Encode(reason)})
	}
	ag.peers[node] = p
	ag.connect()
	return p
}

// all returns all known agents.
func (ag *Agents) all() []*peer {
	ag.mu.Lock()
	defer ag.mu.Unlock()
	return slices.Collect(maps.Values(ag.peers))
}

// Start records that the node serves a bucket, and returns at once. The agent starts the bucket as
// soon as it can be reached.
func (ag *Agents) Start(ctx context.Context, bucket, node string) error {
	p := ag.peer(node)
	if p == nil {
		return ErrNoAgent
	}
	p.mu.Lock()
	b := p.bucketOf(bucket)
	b.wanted = true
	b.startRequested = true
	b.err = nil
	p.mu.Unlock()
	_, err := supervisor.StartChild(ctx, ag.System.Whereis(supervisorName), supervisor.Worker(processName(bucket, node),
		func() actors.Process { return &workerProxy{peer: p, bucket: bucket} },
		actors.WithName(processName(bucket, node)), actors.WithKind("remote agent")))
	if err != nil { // even if ctx has ended: commands wait for the start that was recorded above
		ag.Worker(bucket, node).Send(startDue{})
	}
	if errors.As(err, new(*supervisor.AlreadyStartedError)) {
		return nil
	}
	return err
}

// Stop makes a node's agent end the replications of a bucket that the node no longer serves. It
// returns the seqnos up to which the node may have acknowledged durable writes.
//
// If the agent is unreachable, Stop returns an error, but the request stays queued until the agent
// is back. The error wraps ECONNREFUSED if no agent runs at the address, in which case no
// replications run there either.
func (ag *Agents) Stop(ctx context.Context, bucket, node string) (workercmd.Confirmed, error) {
	p := ag.peer(node)
	if p == nil {
		return nil, nil
	}
	p.mu.Lock()
	p.bucketOf(bucket).wanted = false
	p.mu.Unlock()
	p.updates.forget(updateKey{wire.CountRequest, bucket})
	p.updates.forget(updateKey{wire.ExpectRequest, bucket})
	if err := ag.endChild(ctx, processName(bucket, node)); err != nil {
		return nil, err
	}
	confirmed, err := p.reconcile(ctx, bucket)
	return confirmed, p.publicError(err)
}

// endChild ends a process under the supervisor, if there is one of that name.
func (ag *Agents) endChild(ctx context.Context, name string) error {
	top := ag.System.Whereis(supervisorName)
	if err := supervisor.TerminateChild(ctx, top, name); err != nil && !errors.Is(err, supervisor.ErrNotFound) {
		return err
	}
	if err := supervisor.DeleteChild(ctx, top, name); err != nil && !errors.Is(err, supervisor.ErrNotFound) {
		return err
	}
	return nil
}

// Worker returns the process that forwards commands to the worker of a bucket, or nil
// if it was not started.
func (ag *Agents) Worker(bucket, node string) *actors.PID {
	return ag.System.Whereis(processName(bucket, node))
}

// Limit returns the timeout of a command, from the options.
func (ag *Agents) Limit(c workercmd.Command) time.Duration { return ag.Options.Limit(c) }

// Call sends any request to a node's agent. args and answer may be nil. Errors keep their types. If
// the answer gets lost, the request is sent again with the same ID, so that the agent executes it
// only once.
func (ag *Agents) Call(ctx context.Context, node, request, bucket string, args, answer any) error {
	p := ag.peer(node)
	if p == nil {
		return ErrNoAgent
	}
	return p.publicError(p.call(ctx, request, bucket, args, answer))
}

// Leave makes a node's agent stop all replications and leave the cluster. After Leave has
// succeeded, the agent gets no more requests until the node has been removed from [Options].Peer
// and added again.
func (ag *Agents) Leave(ctx context.Context, node string) error {
	p := ag.peer(node)
	if p == nil {
		return ErrNoAgent
	}
	p.left.Store(true)
	err := p.call(ctx, wire.LeaveRequest, "", nil, nil)
	if err != nil {
		p.left.Store(false)
		p.checkNow()
	}
	return p.publicError(err)
}

// Peer returns the known state of a node's agent; ok is false if it has none.
func (ag *Agents) Peer(node string) (Peer, bool) {
	p := ag.peer(node)
	if p == nil {
		return Peer{}, false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.status(), true
}

// Answers detects mixed-up agent addresses. It reports whether the address that is configured for
// one node (the second argument) actually leads to the agent of another node (the first).
func (ag *Agents) Answers(other, node string) bool {
	p := ag.peer(node)
	if p == nil {
		return false
	}
	var wrong *wire.WrongNode
	var certificate *transport.IdentityError
	err := p.snapshot().Err
	return (errors.As(err, &wrong) && wrong.Is == other) ||
		(errors.As(err, &certificate) && slices.Contains(certificate.Is, transport.Agent(other)))
}

// EverReached reports whether any of the agents has accepted this manager, now or earlier.
func (ag *Agents) EverReached() bool {
	return slices.ContainsFunc(ag.all(), func(p *peer) bool { return p.snapshot().Instance != "" })
}

// Release makes a node's agent drop the requests that it hasn't started yet. It works even if the
// agent is unreachable: the manager stops renewing its session, and the agent drops the requests
// when the session expires.
//
// It returns a time by which both this manager's session and any session of the previous manager
// have certainly expired. No new session is opened before that time.
func (ag *Agents) Release(node string) time.Time {
	ag.mu.Lock()
	p := ag.peers[node]
	ag.mu.Unlock()
	lapsed := ag.opened.Add(lease + clocks.LeaseDrift)
	if p == nil {
		return lapsed
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.expires.After(lapsed) {
		lapsed = p.expires
	}
	if p.session != nil {
		p.session.end()
	}
	p.released = lapsed
	return lapsed
}

// DirectoryChanged must be called when the addresses of engines or agents have changed.
func (ag *Agents) DirectoryChanged() {
	nodes := ag.Directory()
	names := map[string]bool{}
	for _, node := range nodes.Nodes {
		names[node.Name] = true
		ag.peer(node.Name)
	}
	ag.mu.Lock()
	maps.DeleteFunc(ag.silent, func(node string, _ error) bool { return !names[node] })
	ag.mu.Unlock()
	for _, p := range ag.all() {
		p.updates.retain(func(key updateKey) bool { return key.request != wire.NodeRequest || names[key.about] })
		p.updates.set(updateKey{request: wire.DirectoryRequest}, nodes)
	}
	ag.connect()
}

// Buckets returns the buckets that were started on a node, in no particular order.
func (ag *Agents) Buckets(node string) []string {
	ag.mu.Lock()
	p := ag.peers[node]
	ag.mu.Unlock()
	if p == nil {
		return nil
	}
	return p.wantedBuckets()
}

// Count tells a node's agent which vbuckets of a bucket are being moved to the node. The agent
// counts the bytes that it replicates for them, and [Agents.Carried] returns the total.
func (ag *Agents) Count(bucket, node string, vbs []uint16) {
	if p := ag.peer(node); p != nil {
		p.updates.change(updateKey{wire.CountRequest, bucket}, wire.Count{VBuckets: vbs})
	}
}

// CountNothing stops counting move traffic.
func (ag *Agents) CountNothing() {
	for _, p := range ag.all() {
		for _, bucket := range p.wantedBuckets() {
			p.updates.change(updateKey{wire.CountRequest, bucket}, wire.Count{})
		}
	}
}

// Carried returns the total traffic of moves in bytes, as last reported by the agents. It never
// decreases.
func (ag *Agents) Carried() (total uint64) {
	for _, p := range ag.all() {
		total += p.transferredBytes()
	}
	return total
}

// Silent reports to all agents that a node no longer answers, and why.
func (ag *Agents) Silent(node string, reason error) { ag.announceNode(node, reason) }

// Returned reports to all agents that a node can be reached again.
func (ag *Agents) Returned(node string) { ag.announceNode(node, nil) }

func (ag *Agents) announceNode(node string, silent error) {
	ag.mu.Lock()
	defer ag.mu.Unlock()
	if silent != nil {
		ag.silent[node] = silent
	} else {
		delete(ag.silent, node)
	}
	for _, p := range ag.peers {
		p.updates.set(updateKey{wire.NodeRequest, node}, wire.NodeChange{Node: node, Silent: ag.Errors.Encode(silent)})
	}
}

// Expect tells the agents which replications a bucket should have, according to the given chains.
// The agents only use that for their metrics. If the map is empty, they expect no replications.
func (ag *Agents) Expect(bucket string, chains vbmap.Map) {
	producers := bucketworker.Producers(chains)
	for _, p := range ag.all() {
		if slices.Contains(p.wantedBuckets(), bucket) {
			p.updates.change(updateKey{wire.ExpectRequest, bucket}, wire.Expect{Producers: producers[p.node]})
		}
	}
}

// Heard returns, for each node, the last time that any agent received something from that node's
// engine over a replication.
func (ag *Agents) Heard() map[string]time.Time {
	last := map[string]time.Time{}
	for _, p := range ag.all() {
		p.heardFrom(func(node string, at time.Time) {
			if at.After(last[node]) {
				last[node] = at
			}
		})
	}
	return last
}
