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
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/supervisor"
)

// Agents commands the agents of remote nodes. Its methods may be called from any goroutine. Methods without a context do not block.
type Agents struct {
	Options

	mu    sync.Mutex
	peers map[string]*peer
	// silent has the nodes that no longer answer, with the reason.
	silent map[string]error
	// opened is when this manager started. The previous one may have had sessions with the agents until then.
	opened time.Time
}

var _ workercmd.Workers = (*Agents)(nil)

// New returns a client without connections. It works while its Child runs.
func New(o Options) *Agents {
	return &Agents{Options: o, peers: map[string]*peer{}, silent: map[string]error{}, opened: time.Now()}
}

const (
	supervisorName = "remote agents"
	directoryName  = "directory"
)

// Child describes the processes that maintain the connections to the agents.
func (f *Agents) Child() supervisor.ChildSpec {
	return supervisor.Sub(supervisorName, supervisor.Spec{
		Name: supervisorName, Intensity: 3, Log: f.Log, Events: f.SupervisorEvents,
		Children: []supervisor.ChildSpec{
			supervisor.Worker(directoryName, func() actors.Process { return &directory{agents: f} }, actors.WithName(supervisorName+"/"+directoryName)),
		},
	}, actors.WithName(supervisorName))
}

// peer returns a node's agent, or nil if it has none.
func (f *Agents) peer(node string) *peer {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.peers[node]
	if p != nil {
		return p
	}
	if _, ok := f.Options.Peer(node); !ok {
		return nil
	}
	p = newPeer(&f.Options, node)
	for silent, reason := range f.silent {
		p.updates.set(updateKey{wire.NodeRequest, silent}, wire.NodeChange{Node: silent, Silent: f.Errors.Encode(reason)})
	}
	f.peers[node] = p
	f.connect()
	return p
}

// all returns all known agents.
func (f *Agents) all() []*peer {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Collect(maps.Values(f.peers))
}

// Start records that the node serves a bucket, and returns at once. The agent starts the bucket as soon as it can be reached.
func (f *Agents) Start(ctx context.Context, bucket, node string) error {
	p := f.peer(node)
	if p == nil {
		return ErrNoAgent
	}
	p.mu.Lock()
	b := p.bucketOf(bucket)
	b.wanted, b.startRequested, b.err = true, true, nil
	p.mu.Unlock()
	_, err := supervisor.StartChild(ctx, f.System.Whereis(supervisorName), supervisor.Worker(processName(bucket, node),
		func() actors.Process { return &workerProxy{peer: p, bucket: bucket} }, actors.WithName(processName(bucket, node)), actors.WithKind("remote agent")))
	if err != nil { // even if ctx has ended: commands wait for the start that was recorded above
		f.Worker(bucket, node).Send(startDue{})
	}
	if errors.As(err, new(*supervisor.AlreadyStartedError)) {
		return nil
	}
	return err
}

// Stop records that the node no longer serves a bucket, and makes the agent end its replications. It returns what the node has confirmed,
// unless the agent's release is too old to say. If the agent cannot be reached, Stop fails, and the request is repeated once it can. The
// error wraps ECONNREFUSED if no agent runs at the address, and so no replications either.
func (f *Agents) Stop(ctx context.Context, bucket, node string) (workercmd.Confirmed, error) {
	p := f.peer(node)
	if p == nil {
		return nil, nil
	}
	p.mu.Lock()
	p.bucketOf(bucket).wanted = false
	p.mu.Unlock()
	p.updates.forget(updateKey{wire.CountRequest, bucket})
	p.updates.forget(updateKey{wire.ExpectRequest, bucket})
	if err := f.endChild(ctx, processName(bucket, node)); err != nil {
		return nil, err
	}
	confirmed, err := p.reconcile(ctx, bucket)
	return confirmed, p.public(err)
}

// endChild ends a process under the supervisor, if there is one of that name.
func (f *Agents) endChild(ctx context.Context, name string) error {
	top := f.System.Whereis(supervisorName)
	if err := supervisor.TerminateChild(ctx, top, name); err != nil && !errors.Is(err, supervisor.ErrNotFound) {
		return err
	}
	if err := supervisor.DeleteChild(ctx, top, name); err != nil && !errors.Is(err, supervisor.ErrNotFound) {
		return err
	}
	return nil
}

// Worker returns the process that forwards commands to the worker of a bucket, or nil if it was not started.
func (f *Agents) Worker(bucket, node string) *actors.PID {
	return f.System.Whereis(processName(bucket, node))
}

// Limit returns the timeout of a command, from the options.
func (f *Agents) Limit(c workercmd.Command) time.Duration { return f.Options.Limit(c) }

// Call sends any request to a node's agent. args and answer may be nil. Errors keep their types. If the answer gets lost, the request is
// sent again with the same ID, so that the agent executes it only once.
func (f *Agents) Call(ctx context.Context, node, request, bucket string, args, answer any) error {
	p := f.peer(node)
	if p == nil {
		return ErrNoAgent
	}
	err := p.call(ctx, request, bucket, args, answer)
	if errors.As(err, new(*wire.UnknownRequest)) {
		return err // the caller may fall back to another request
	}
	return p.public(err)
}

// Leave makes a node's agent end all replications and leave the cluster. No further requests are sent to it until it has been removed from
// [Options].Peer.
func (f *Agents) Leave(ctx context.Context, node string) error {
	p := f.peer(node)
	if p == nil {
		return ErrNoAgent
	}
	p.left.Store(true)
	err := p.call(ctx, wire.LeaveRequest, "", nil, nil)
	if err != nil {
		p.left.Store(false)
		p.checkNow()
	}
	return p.public(err)
}

// Peer returns what is known about a node's agent; ok is false if it has none.
func (f *Agents) Peer(node string) (Peer, bool) {
	p := f.peer(node)
	if p == nil {
		return Peer{}, false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.status(), true
}

// Answers reports whether the address of node's agent leads to the agent of other.
func (f *Agents) Answers(other, node string) bool {
	p := f.peer(node)
	if p == nil {
		return false
	}
	var wrong *wire.WrongNode
	var certificate *transport.IdentityError
	err := p.snapshot().Err
	return errors.As(err, &wrong) && wrong.Is == other || errors.As(err, &certificate) && slices.Contains(certificate.Is, transport.Agent(other))
}

// Release makes a node's agent drop requests that it has not started, even if it can't be reached: the session is no longer renewed, and ends. It
// returns the time by which that has certainly happened. No new session is opened before then. Requests from the previous manager are covered too.
func (f *Agents) Release(node string) time.Time {
	f.mu.Lock()
	p := f.peers[node]
	f.mu.Unlock()
	lapsed := f.opened.Add(lease + clockMargin)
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
func (f *Agents) DirectoryChanged() {
	nodes := f.Directory()
	names := map[string]bool{}
	for _, node := range nodes.Nodes {
		names[node.Name] = true
		f.peer(node.Name)
	}
	f.mu.Lock()
	maps.DeleteFunc(f.silent, func(node string, _ error) bool { return !names[node] })
	f.mu.Unlock()
	for _, p := range f.all() {
		p.updates.retain(func(key updateKey) bool { return key.request != wire.NodeRequest || names[key.about] })
		p.updates.set(updateKey{request: wire.DirectoryRequest}, nodes)
	}
	f.connect()
}

// Buckets returns the buckets that were started on a node, in no particular order.
func (f *Agents) Buckets(node string) []string {
	f.mu.Lock()
	p := f.peers[node]
	f.mu.Unlock()
	if p == nil {
		return nil
	}
	return p.wanted()
}

// Count sets the vbuckets whose traffic to a node counts as move traffic.
func (f *Agents) Count(bucket, node string, vbs []uint16) {
	if p := f.peer(node); p != nil {
		p.updates.change(updateKey{wire.CountRequest, bucket}, wire.Count{VBuckets: vbs})
	}
}

// CountNothing stops counting move traffic.
func (f *Agents) CountNothing() {
	for _, p := range f.all() {
		for _, bucket := range p.wanted() {
			p.updates.change(updateKey{wire.CountRequest, bucket}, wire.Count{})
		}
	}
}

// Carried returns the total traffic of moves in bytes, as last reported by the agents. It never decreases.
func (f *Agents) Carried() (total uint64) {
	for _, p := range f.all() {
		total += p.carried()
	}
	return total
}

// Silent reports to all agents that a node no longer answers, and why.
func (f *Agents) Silent(node string, reason error) { f.announceNode(node, reason) }

// Returned reports to all agents that a node can be reached again.
func (f *Agents) Returned(node string) { f.announceNode(node, nil) }

func (f *Agents) announceNode(node string, silent error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if silent != nil {
		f.silent[node] = silent
	} else {
		delete(f.silent, node)
	}
	for _, p := range f.peers {
		p.updates.set(updateKey{wire.NodeRequest, node}, wire.NodeChange{Node: node, Silent: f.Errors.Encode(silent)})
	}
}

// Expect sets which replications a bucket should have, for the metrics. Without chains none are expected.
func (f *Agents) Expect(bucket string, chains vbmap.Map) {
	producers := bucketworker.Producers(chains)
	for _, p := range f.all() {
		if slices.Contains(p.wanted(), bucket) {
			p.updates.change(updateKey{wire.ExpectRequest, bucket}, wire.Expect{Producers: producers[p.node]})
		}
	}
}

// Heard returns when each node's engine last sent something over a replication.
func (f *Agents) Heard() map[string]time.Time {
	last := map[string]time.Time{}
	for _, p := range f.all() {
		p.heardFrom(func(node string, at time.Time) {
			if at.After(last[node]) {
				last[node] = at
			}
		})
	}
	return last
}
