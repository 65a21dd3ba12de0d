package nodes

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/bucketworker"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/supervisor"
)

// workerHost runs the bucket workers of nodes, either in this process or in the nodes' agents.
type workerHost interface {
	workercmd.Workers
	Buckets(node string) []string
}

// Router routes calls to the bucket workers of all nodes. A node's workers run in its agent if it
// has one, and otherwise in this process. A node can switch between the two once its workers have
// been stopped.
type Router struct {
	Local   *bucketworker.Pool
	Remote  *remote.Agents
	Members *catalog.Members
}

// hostOf returns the host that has the bucket workers of a node.
func (r *Router) hostOf(node string) workerHost {
	if _, remote := r.Members.AgentOf(node); remote {
		return r.Remote
	}
	return r.Local
}

// Children returns the processes of the local bucket workers, and those that connect to agents.
func (r *Router) Children() []supervisor.ChildSpec {
	return []supervisor.ChildSpec{r.Local.Child(), r.Remote.Child()}
}

// AgentUnreachable reports whether a node has an agent that does not answer. It checks with a
// request that changes nothing.
func (r *Router) AgentUnreachable(ctx context.Context, node string) bool {
	if peer, hasAgent := r.Remote.Peer(node); !hasAgent || peer.State != remote.Connected {
		return hasAgent
	}
	ctx, cancel := context.WithTimeout(ctx, IdentifyTimeout)
	defer cancel()
	return r.Remote.Call(ctx, node, wire.DirectoryRequest, "", r.Members.Directory(), nil) != nil
}

// Start starts the worker of a bucket on a node unless it is already running.
func (r *Router) Start(ctx context.Context, bucket, node string) error {
	return r.hostOf(node).Start(ctx, bucket, node)
}

// Stop ends the worker of a bucket on a node. For each vbucket, it returns the highest seqno up to
// which the node may have acknowledged durable writes.
func (r *Router) Stop(ctx context.Context, bucket, node string) (workercmd.Confirmed, error) {
	return r.hostOf(node).Stop(ctx, bucket, node)
}

// Worker returns the process that takes commands for a bucket on a node.
func (r *Router) Worker(bucket, node string) *actors.PID { return r.hostOf(node).Worker(bucket, node) }

// Limit returns the timeout of a command.
func (r *Router) Limit(c workercmd.Command) time.Duration { return r.Local.Limit(c) }

// Count selects the vbuckets whose streams into a node are counted as the traffic of moves.
func (r *Router) Count(bucket, node string, vbs []uint16) { r.hostOf(node).Count(bucket, node, vbs) }

// CountNothing stops counting move traffic.
func (r *Router) CountNothing() {
	r.Local.CountNothing()
	r.Remote.CountNothing()
}

// Carried returns how many bytes all moves have transferred so far.
func (r *Router) Carried() uint64 { return r.Local.Carried() + r.Remote.Carried() }

// Buckets returns the buckets that have a worker on a node, in no particular order.
func (r *Router) Buckets(node string) []string { return r.hostOf(node).Buckets(node) }

// Silent reports to all workers that a node no longer answers.
func (r *Router) Silent(node string, reason error) {
	r.Local.Silent(node, reason)
	r.Remote.Silent(node, reason)
}

// Returned reports to all workers that a node can be reached again.
func (r *Router) Returned(node string) {
	r.Local.Returned(node)
	r.Remote.Returned(node)
}

// Expect tells the metrics which replications a bucket should have according to the given chains.
// If chains is nil, the metrics expect no replications.
func (r *Router) Expect(bucket string, chains vbmap.Map) {
	r.Local.Expect(bucket, chains)
	r.Remote.Expect(bucket, chains)
}

// Heard returns when each node last sent something over a replication.
func (r *Router) Heard() map[string]time.Time {
	last := r.Local.Heard()
	for node, at := range r.Remote.Heard() {
		if at.After(last[node]) {
			last[node] = at
		}
	}
	return last
}

// Records asks all agents about their replications.
func (r *Router) Records(ctx context.Context, flights bool) []bucketworker.Record {
	return append(r.Local.Records(ctx, flights), r.Remote.Records(ctx, flights)...)
}

// Listen returns a function that opens connections for health checks.
func (r *Router) Listen(frozen time.Duration) func(ctx context.Context, node string) (health.Connection, error) {
	through := engine.Health(r.Remote.Call, frozen)
	directly := health.Connector(func(node string) (kv.Endpoint, bool) {
		if _, remote := r.Members.AgentOf(node); remote { // the node got an agent after the health check began
			return kv.Endpoint{}, false
		}
		return r.Members.Endpoint(node)
	}, frozen, r.Local.IdleSince)
	return func(ctx context.Context, node string) (health.Connection, error) {
		if _, remote := r.Members.AgentOf(node); remote {
			return through(ctx, node)
		}
		return directly(ctx, node)
	}
}

// Access returns an [engine.Access] for a node's engine, with which the manager checks clients'
// logins and reads documents. If certificate is true, the manager may authenticate to the engine
// with its client certificate. ok is false if there is no such node.
func (r *Router) Access(node string, certificate bool) (a engine.Access, ok bool) {
	if _, remote := r.Members.AgentOf(node); remote {
		return engine.Through(r.Remote.Call, node), true
	}
	endpoint, ok := r.Members.Endpoint(node)
	return engine.Direct(endpoint, certificate), ok
}

// PublicAgentError turns errors from a remote agent, or from the connection to it, into
// public ones.
func PublicAgentError(node string, err error) error {
	var (
		old         *wire.OldTerm
		taken       *wire.TermTaken
		restarted   *wire.AgentRestarted
		wrong       *wire.WrongCluster
		other       *wire.WrongNode
		protocol    *wire.NoCommonProtocol
		unknown     *wire.UnknownRequest
		late        *wire.TooLate
		session     *wire.NoSession
		lost        *remote.LostEventsError
		unreachable *remote.UnreachableError
		identity    *transport.IdentityError
		plain       *transport.PlainError
		certificate *tls.CertificateVerificationError
	)
	problem := func(refused bool, cause error, format string, args ...any) error {
		return &cluster.AgentError{Node: node, Problem: fmt.Sprintf(format, args...), Refused: refused, Err: cause}
	}
	switch {
	case err == nil:
		return nil
	case errors.As(err, &old):
		return &cluster.ReplacedError{Node: node}
	case errors.As(err, &taken):
		return &cluster.ReplacedError{Node: node, Copied: true}
	case errors.As(err, &restarted):
		return &cluster.AgentRestartedError{Node: node}
	case errors.As(err, &wrong):
		return &cluster.NodeTakenError{Node: node, UUID: wrong.Cluster, Left: wrong.Left}
	case errors.As(err, &other):
		return problem(true, nil, "has the wrong address: the agent at that address belongs to %s", other.Is)
	case errors.As(err, &protocol):
		return problem(true, protocol, "runs an incompatible release")
	case errors.As(err, &identity):
		return problem(true, identity, "cannot be trusted")
	case errors.As(err, &plain):
		return problem(true, plain, "cannot be trusted")
	case errors.As(err, &certificate): // from another CA, or expired; not final, because a renewed one will be accepted
		return problem(false, certificate, "cannot be trusted")
	case errors.As(err, &lost):
		return problem(false, nil, "has lost contact: the state of the node's incoming replications is unknown")
	case errors.As(err, &unreachable):
		return problem(false, unreachable.Err, "does not answer")
	case errors.As(err, &unknown):
		return problem(false, nil, "is too old for %q: upgrade it", unknown.Request)
	case errors.As(err, &late):
		return problem(false, nil, "could not begin %q in time", late.Request)
	case errors.As(err, &session):
		return problem(false, nil, "has ended this manager's session")
	case errors.Is(err, remote.ErrNoAgent):
		return problem(true, nil, "is no longer used")
	}
	return err
}

// Commands sends commands to the engines of all nodes: through the node's remote agent if it has
// one, otherwise directly.
type Commands struct {
	Members *catalog.Members
	// Call sends a request to a remote agent.
	Call     engine.Caller
	Directly *enginecmd.Engines
	// While returns the context for a command. The context is cancelled when the node can no longer
	// be expected to answer.
	While func(ctx context.Context, node string) (context.Context, context.CancelFunc)
}

// Send is a [enginecmd.Send].
func (c *Commands) Send(ctx context.Context, node, bucket string, o enginecmd.Order) error {
	ctx, done := c.While(ctx, node)
	defer done()
	if _, remote := c.Members.AgentOf(node); remote {
		return engine.Send(c.Call)(ctx, node, bucket, o)
	}
	return c.Directly.Send(ctx, node, bucket, o)
}

// DialLiveness returns a connection that shows whether a node's engine is up. It
// connects on first use.
func (c *Commands) DialLiveness(node, bucket string) (enginecmd.LivenessConn, error) {
	if _, remote := c.Members.AgentOf(node); remote {
		return engine.NewLivenessConn(func(ctx context.Context, node, request, bucket string, args, answer any) error {
			ctx, done := c.While(ctx, node)
			defer done()
			return c.Call(ctx, node, request, bucket, args, answer)
		}, node, bucket), nil
	}
	conn, err := c.Directly.DialLiveness(node, bucket)
	return boundedLivenessConn{conn, c, node}, err
}

// boundedLivenessConn is an [enginecmd.LivenessConn] that stops waiting for a connection once its
// node counts as unresponsive.
type boundedLivenessConn struct {
	enginecmd.LivenessConn
	commands *Commands
	node     string
}

func (c boundedLivenessConn) Connected(ctx context.Context) (<-chan struct{}, error) {
	ctx, done := c.commands.While(ctx, c.node)
	defer done()
	return c.LivenessConn.Connected(ctx)
}
