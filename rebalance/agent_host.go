package rebalance

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/remote/nodeagent"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/release"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
	"github.com/shearpin/shearpin/supervisor"
)

// Agent runs the replications into one KV node, in a process on that node's machine: data crosses
// the network once, and keeps flowing while managers restart. A manager uses the agent if
// [Node].Agent is set to the agent's address. All methods may be called from any goroutine.
type Agent struct {
	host *nodeagent.Host
	// config holds the current settings for reaching nodes and authenticating managers.
	config atomic.Pointer[AgentConfig]
	// sources guards the calls of the embedding program's TLS sources.
	sources *tlsSources
	// closing is set when Close begins.
	closing atomic.Bool
}

// OpenAgent starts an agent. It does not wait for its node or for a manager, and changes nothing
// until a manager sends a command.
func OpenAgent(ctx context.Context, config AgentConfig) (*Agent, error) {
	sources := newTLSSources(config.Log)
	config.TLSSource, config.Peers = sources.guard(config.TLSSource), sources.guard(config.Peers)
	return openWith(ctx, sources, func() (*Agent, error) { return openAgent(ctx, config, sources) })
}

func openAgent(ctx context.Context, config AgentConfig, sources *tlsSources) (*Agent, error) {
	listener := config.Listener
	config, err := settings.CheckAgent(config)
	if err != nil && listener != nil {
		_ = listener.Close()
	}
	if err != nil {
		return nil, err
	}
	a, dialer := &Agent{sources: sources}, resolve.New(config.Dial, config.LookupHost)
	config.Dial = dialer.Dial
	a.config.Store(&config)
	options := nodeagent.Options{
		Node: config.Node, Engine: config.Engine, LocalTLS: config.LocalTLS,
		Certificate: settings.AgentHasCertificate(&config), Dialer: dialer,
		Own: func() kv.Endpoint {
			now := *a.config.Load()
			// Changing these needs a restart.
			now.Node = config.Node
			now.Engine = config.Engine
			now.Local = config.Local
			return settings.OwnEndpoint(&now)
		},
		Endpoint: func(node, addr string) kv.Endpoint { return settings.AgentEndpoint(a.config.Load(), node, addr) },
		Listen:   config.Listen, Listener: config.Listener, State: config.State, Errors: &catalog.PeerErrors,
		Log: config.Log, Metrics: config.Metrics, ActorSystem: config.ActorSystem,
		SetUsers: config.SetUsers, ClosesBucketsItself: config.ClosesBucketsItself, EngineFolder: config.EngineFolder,
		AfterAdmission: config.AfterAdmission, Expiries: config.Expiries, Release: cmp.Or(config.Release, release.Name),
	}
	if config.Peers != nil {
		options.Peers = func() (*tls.Config, error) { return a.config.Load().Peers() }
	}
	if a.host, err = nodeagent.Open(ctx, options); err != nil {
		return nil, fmt.Errorf("rebalance: agent of node %s: %w", config.Node, err)
	}
	return a, nil
}

// Reconfigure applies a changed configuration while the agent is open. If [OpenAgent] would refuse
// the configuration, Reconfigure changes nothing.
//
// New credentials and certificates, and the fields Mechanisms and AllowPlainAuth, apply to new
// connections. Some other fields only take effect with the next [OpenAgent]. Reconfigure returns
// the names of those that have changed.
//
// The fields Release, Log, Metrics, ActorSystem, SetUsers, ClosesBucketsItself, AfterAdmission,
// Expiries, Dial and LookupHost are ignored.
func (a *Agent) Reconfigure(config AgentConfig) (restart []string, err error) {
	if !a.host.Root().Alive() {
		return nil, a.closedError()
	}
	config.TLSSource, config.Peers = a.sources.guard(config.TLSSource), a.sources.guard(config.Peers)
	if config, err = settings.CheckAgent(config); err != nil {
		return nil, err
	}
	for {
		was := a.config.Load()
		now := config
		now.Dial = was.Dial
		if (was.Peers == nil) != (now.Peers == nil) {
			now.Peers = was.Peers
		}
		if a.config.CompareAndSwap(was, &now) {
			return settings.FixedAgentFields(was, &config), nil
		}
	}
}

// HandOver tells the leading manager that the node's engine is about to be stopped. It then waits
// while the leader moves the node's actives to other nodes and fails the node over, so that the
// stop doesn't take any vbucket offline. This needs [AutoFailoverSettings].HandOver.
//
// When HandOver has returned, stop the engine, whatever the result, and then close the agent. An
// error says why the node has not been taken out of all its buckets.
//
// If [AgentConfig].EngineFolder is set, that folder must be writable, because the request is passed
// on through files in it.
//
// # Waiting
//
// Nodes hand over one at a time, so HandOver may have to wait for another node. Overlapping calls
// for the same node share one handover.
//
// HandOver returns by the deadline of ctx. If ctx has no deadline, it returns once no active has
// moved for 1 min, or after 5 min in all. No move starts in the last 8 s. HandOver also gives up
// after 10 s without an answer from a leader, unless a leader has told it to wait.
//
// # Afterwards
//
// The manager adds the node back automatically when its engine has restarted. If the engine is
// still running 1 min after the call, the manager assumes that the stop was called off, and adds
// the node back too.
//
// If HandOver fails before anything has moved, the next node may hand over, and automatic failover
// treats this node as usual.
func (a *Agent) HandOver(ctx context.Context) error { return a.HandOverWith(ctx, HandOverOptions{}) }

// HandOverOptions are the options of [Agent.HandOverWith].
type HandOverOptions struct {
	// AskPermission turns the handover into a request for permission to stop the engine. By setting
	// it, the caller promises to stop the engine only if [Agent.HandOverWith] returns nil.
	//
	// The handover then waits until the cluster is [Settled], and no other machine has a problem
	// with its node, disk, agent, manager or etcd member. While it waits, it moves no vbuckets and
	// delays no other work. Permission is only given once the other nodes have all of this node's
	// writes on disk.
	//
	// If a problem arises after the handover has begun, the call fails. The active vbuckets that
	// have already moved are returned to this node once all other nodes of the bucket are up.
	AskPermission bool
}

// HandOverWith is [Agent.HandOver] with options.
func (a *Agent) HandOverWith(ctx context.Context, options HandOverOptions) error {
	if !a.host.Root().Alive() {
		return a.closedError()
	}
	kind := handover.Certain
	if options.AskPermission {
		kind = handover.Permission
	}
	switch err := a.host.HandOver(ctx, kind); {
	case err == nil:
		return nil
	case !a.host.Root().Alive():
		return a.closedError()
	default:
		return fmt.Errorf("rebalance: %w", err)
	}
}

// Close stops the replications into the node, and all other work of the agent. The node itself is
// not changed. Close returns when everything has stopped, or when ctx is done. If the engine's
// service has been stopped, Close first waits up to 10 s for a manager to learn of that, so that
// the manager can tell the clean stop from a crash. After Close, methods fail with [ErrClosed], and
// a second Close does nothing.
func (a *Agent) Close(ctx context.Context) error {
	a.closing.Store(true)
	// A manager may have to connect to learn of a clean stop, so keep the sources for now.
	defer a.sources.cancel()
	defer context.AfterFunc(ctx, a.sources.cancel)()
	return a.host.Close(ctx)
}

// Addr is the host:port at which managers reach the agent.
func (a *Agent) Addr() string { return a.host.Addr() }

// Done is closed when the agent can no longer be used: after [Agent.Close], or because processes
// failed more often than their supervisors allow.
func (a *Agent) Done() <-chan struct{} { return a.host.Root().Done() }

// Err returns the error that stopped the agent. It is nil while the agent runs, and after
// [Agent.Close].
func (a *Agent) Err() error { return whyEnded(a.host.Root(), &a.closing) }

// Tree returns the current supervision tree.
func (a *Agent) Tree(ctx context.Context) (supervisor.Node, error) {
	tree, err := supervisor.Tree(ctx, a.host.Root())
	if err != nil && !a.host.Root().Alive() {
		err = a.closedError()
	}
	return tree, err
}

func (a *Agent) closedError() error {
	return fmt.Errorf("rebalance: agent of node %s: %w", a.host.Node, ErrClosed)
}

// Status returns the agent's current status.
func (a *Agent) Status() AgentStatus {
	status := a.host.Status()
	return AgentStatus{Node: a.host.Node, Cluster: status.Cluster, Silence: status.Silence, Orphaned: status.Orphaned}
}
