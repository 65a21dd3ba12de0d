package cluster

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Config is the configuration of a cluster, for rebalance.Open.
type Config struct {
	// Name is the cluster's name, shown to other managers that try to use its nodes. If empty, it
	// is derived from the cluster's UUID.
	Name string
	// Nodes lists nodes to add to the cluster, on top of the members recorded in the store. The
	// cluster must end up with at least one node. To add more later, use rebalance.Cluster.AddNode.
	//
	// If a node's settings here differ from those in the store, the ones that were changed last
	// apply. So an edit with rebalance.Cluster.EditNode stays in effect until you change the node's
	// entry here.
	Nodes []Node
	// KeepRemoved makes the removal of a node stick, even if the node is still listed in Nodes. By
	// default, a listed node that was removed with rebalance.Cluster.RemoveNode is added again.
	// With KeepRemoved, it stays out of the cluster until you change its entry in Nodes.
	KeepRemoved bool
	// NodesOnlySeed restricts the use of Config.Nodes to setting up a new cluster. Once the store
	// has had a bucket, rebalance.Open ignores that list. rebalance.Cluster.Reconfigure always
	// ignores it.
	//
	// Set NodesOnlySeed if there are standby managers, because a standby's list of nodes may be
	// outdated by the time it becomes the leader.
	NodesOnlySeed bool
	// DiskSpace maps a node's name to the total disk space that its buckets' files may use, in
	// bytes. Before a rebalance, the manager checks that the nodes have room for their new copies.
	// Unlike embedded nodes, real KV engines don't report their free space, so the check relies on
	// this field or on the node's agent, which measures the disk. If both are available, the one
	// that leaves less room applies.
	DiskSpace map[string]int64
	// Credentials are the manager's user and password on every node.
	Credentials kv.Credentials
	// TLS encrypts the connections to all nodes. Nil means plain TCP, unless TLSSource is set.
	TLS *tls.Config
	// TLSSource replaces TLS. It is called for each connection, so certificates can change while
	// the cluster is open. It should not block, because the connection waits for it without a
	// timeout. A call that does block may outlive the cluster. See [kv.Endpoint] and [kv.TLSFiles].
	TLSSource func() (*tls.Config, error)
	// Peers returns this manager's certificate and the CA that signed the agents' certificates. It
	// is called for each connection to an agent. Nil means no encryption, which agents accept only
	// from their own machine.
	Peers func() (*tls.Config, error)
	// Mechanisms are the SASL mechanisms to use, preferred first; see [kv.Endpoint].
	// Empty means all.
	Mechanisms []kv.Mechanism
	// AllowPlainAuth allows sending the password over an unencrypted connection. Without it, that
	// is refused even for connections to the local machine.
	AllowPlainAuth bool
	// Dial opens all connections, and must return soon after its context ends. Nil means a
	// net.Dialer.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// LookupHost resolves a host name, like [net.Resolver.LookupHost]. While lookups are slow or
	// fail, the cluster keeps using the last known addresses. Each lookup has a timeout of 30 s,
	// and may still be running after the cluster is closed.
	//
	// If LookupHost is nil, the system's resolver is used. But if it is nil and Dial is set, no
	// lookups are made, and Dial is passed the host names.
	LookupHost func(ctx context.Context, host string) ([]string, error)
	// Store keeps the manager's state, such as the members and the vbucket maps. The caller closes
	// it.
	//
	// Nil means an in-memory store, which is lost when the cluster is closed. Don't use that if
	// nodes have agents: an agent only accepts a new manager that has the previous manager's stored
	// state.
	//
	// If the store grants leadership through a lease (see [store.Leased]), every node needs an
	// agent, and the manager stops when it loses the lease.
	Store store.Store
	// DivergedFolder is where the manager backs up data before it deletes a diverged copy, that is,
	// a copy of a vbucket with changes that no other copy has. The default is the folder "diverged"
	// next to a store from [store.OpenFile]. With any other store there is no default, and the
	// manager keeps such a copy until a caller consents to discarding it.
	//
	// It only applies to nodes without an agent. An agent saves its node's changes itself, next to
	// its own state file.
	DivergedFolder string
	// Supersede lets this manager take over with a store that may be outdated, such as a copy of
	// the previous manager's store file. Without Supersede, the nodes' agents refuse to follow such
	// a manager.
	//
	// With it, the store is treated as if it had been restored with store.Restore. Before the
	// manager changes a bucket, it checks whether the bucket's nodes have a newer map than the
	// store. If they do, call rebalance.Cluster.Adopt to update the store.
	Supersede bool
	// Log gets one line per state change. Its handler must not block, because the work that logs a
	// line waits for it. Nil discards the lines, with one exception: if the cluster's top
	// supervisor gives up, it reports that to slog.Default().
	Log *slog.Logger
	// Metrics is where the cluster registers its metrics, for as long as it is open.
	// docs/monitoring.md lists them. Nil means no metrics. If several clusters share a registerer,
	// wrap it with prometheus.WrapRegistererWith, to give each cluster's metrics a label of their
	// own.
	Metrics prometheus.Registerer
	// ActorSystem is an optional Proto.Actor system for the cluster to run in. The cluster's
	// processes become actors in that system. The events of the cluster, its replications and its
	// supervisors are published on the system's EventStream, as values.
	//
	// To watch one of the processes, get its PID from a supervisor.Event or from
	// rebalance.Cluster.Tree, and use PID.Actor.
	//
	// Clusters that share a system need different names, because the cluster's name is part of some
	// actors' names, as in "shearpin/NAME/orchestrator". Shutting the system down does not stop the
	// cluster, so call rebalance.Cluster.Close first.
	ActorSystem *actor.ActorSystem
	// Limits sets timeouts and concurrency limits.
	Limits Limits
	// Connections is how many DCP connections replicate one bucket from one node to another, 1 to
	// 64; 0 means 1.
	Connections int
	// Verify selects how a rebalance compares each new copy with the active, before the vbucket
	// switches to its new chain. By default, nothing is compared.
	Verify Verification
	// VerifyInterval is how often the documents of each vbucket's copies are compared in the
	// background; 0 means never, and a week is recommended. [BucketStatus].Comparison has the
	// results.
	VerifyInterval time.Duration
	// Throttle slows rebalances down; rebalance.Cluster.SetThrottle changes it.
	Throttle Throttle
	// Management is the manager's HTTP port for clients.
	Management Management
	// Compaction says when nodes compact their files.
	Compaction Compaction
	// JanitorInterval is the time between two periodic runs of the janitor; 0 means 5 s.
	JanitorInterval time.Duration
	// Retry restarts failed rebalances automatically.
	Retry RetryConfig
	// AutoFailover configures the automatic failover of nodes that stay down. It requires an agent
	// on every node. A call to rebalance.Cluster.SetAutoFailover overrides each setting until you
	// next change it here.
	AutoFailover AutoFailoverSettings
	// EventLog is how many events rebalance.Cluster.EventLog keeps, up to 1,000,000. 0 means 20,000
	// events, which take about 10 MB.
	EventLog int
	// Seed is the seed for the random choices between equally good maps. With the same seed and the
	// same cluster, the manager generates the same maps.
	Seed uint64
}

// String names the nodes, the user, and whether connections are encrypted.
func (c Config) String() string {
	names := make([]string, len(c.Nodes))
	for i, n := range c.Nodes {
		names[i] = n.Name
	}
	transport := "tcp"
	if c.TLS != nil || c.TLSSource != nil {
		transport = "tls"
	}
	return fmt.Sprintf("cluster of %v (%s, %v)", names, transport, c.Credentials)
}

// Format prints [Config.String] for every verb, because printing the fields would reveal the
// password.
func (c Config) Format(f fmt.State, _ rune) { fmt.Fprint(f, c.String()) }

// LogValue is [Config.String], for log records.
func (c Config) LogValue() slog.Value { return slog.StringValue(c.String()) }

// Limits are the timeouts and concurrency limits of a cluster. A zero field means its default.
type Limits struct {
	// Replication holds the limits for DCP connections and their streams.
	Replication dcp.Limits
	// Move holds the timeouts for the steps of a move.
	Move MoveLimits
	// Schedule bounds how many moves run at once.
	Schedule schedule.Limits
	// Grace is how long a rebalance, failover or repair waits for commands that earlier operations
	// on the bucket have left unanswered. After that time, the connections of those commands are
	// closed. Default 5 s.
	Grace time.Duration
	// Prepare is the timeout for the first phase of a rebalance, failover or repair, which fences
	// off earlier operations on the bucket. The operation sends a new, higher epoch number to all
	// the bucket's nodes, which from then on refuse commands with a lower one. Default 30 s.
	//
	// This phase also closes the connections of any DCP takeovers that an earlier operation has
	// abandoned. To leave enough time for that, the actual timeout is never less than
	// [dcp.Limits.PrepareTime].
	Prepare time.Duration
	// Query is how long a node may take to report the states of its vbuckets. Default 10 s.
	Query time.Duration
	// Apply is how long a node may take for one phase of a repair. If it is zero, the limit is 5
	// min, with one exception: the backup of diverged copies may take any time, as long as it makes
	// progress every 5 min.
	Apply time.Duration
	// Ready is how long a node may take to create a bucket and load it. By default there is no
	// overall limit, and the wait only times out after 60 s without progress.
	Ready time.Duration
	// Stop is how long a rebalance that is being stopped may wait for moves that have already begun
	// to switch to the new chain. Default 8 s.
	Stop time.Duration
	// Frozen is how long a node may be completely silent before it counts as down. Silent means
	// that the node answers no request, and sends nothing on any connection. Default 5 s. The
	// minimum is 1 s, or 3 s for nodes with agents.
	Frozen time.Duration
	// Stuck is how long a rebalance may make no progress before it is reported as stuck. A stuck
	// rebalance keeps running, unless a step exceeds its own timeout. Default 30 min.
	Stuck time.Duration
}

// RetryConfig configures automatic retries of rebalances and graceful failovers that have failed. A
// run is not retried if it was stopped, or if it was started from a [Plan]. Pending retries are
// lost when the manager stops.
type RetryConfig struct {
	// Enabled turns retries on.
	Enabled bool
	// After is how long to wait before each retry, 5 s to 1 h; 0 means 5 min.
	After time.Duration
	// MaxAttempts is the number of retries, 1 to 3; 0 means 1.
	MaxAttempts int
}

// Compaction says when the manager has nodes compact their vbucket files. The files are
// append-only, and most KV engines never compact them unless told to, so they would otherwise grow
// forever.
type Compaction struct {
	// Disabled turns compaction off, for when something else compacts the files.
	Disabled bool
	// Threshold is the percentage of a file that must be unused before it is compacted; 0 means 30.
	Threshold int
	// PerNode is how many vbuckets a node compacts at once; 0 means 3.
	PerNode int
}

// Management configures the HTTP port that the manager serves for SDK clients, known as "mgmt" in
// cluster maps. Clients use it to check whether the cluster is ready. Some also use it to receive
// map updates or to manage collections. The port accepts the same users as the nodes, with the same
// permissions for collections. It uses TLS if the nodes do.
//
// Clients reject a map that has no management port. So every map lists the manager as an extra
// node, which offers this port and holds no data.
type Management struct {
	// Listen is the host:port to listen on. If it is empty and a node has a loopback address, the
	// manager picks a free port on 127.0.0.1, and prefers the port that it used last time.
	//
	// If it is empty and no node has a loopback address, the port is off, as with Disabled. Clients
	// can still use a bucket, but an SDK's Cluster.WaitUntilReady needs the port, and times out.
	Listen string
	// Advertise is the host:port that clients are given, if it differs from Listen. It is required
	// if Listen is a wildcard address.
	Advertise string
	// TLS provides the management port's server certificate. If it is nil, the port falls back on
	// the certificate that the manager uses to connect to the nodes, if there is one. The port only
	// uses TLS if the nodes do.
	TLS *tls.Config
	// Disabled stops the manager from serving the management port. Cluster maps then point clients
	// at port 8091 on each node (18091 with TLS), which another program has to serve.
	Disabled bool
	// External is the host:port of the management port as it is advertised to clients that use the
	// nodes' external addresses: see [Node].External. If it is empty, those clients are given the
	// same address as all others.
	External string
	// Listener is used instead of Listen, for example on an in-memory network. The cluster
	// closes it.
	Listener net.Listener
}

// ManagementError means that a [Management] cannot be used.
type ManagementError struct {
	// Field names the field at fault.
	Field string
	Err   error
}

func (e *ManagementError) Error() string {
	return fmt.Sprintf("rebalance: Config.Management.%s: %v", e.Field, e.Err)
}

// Unwrap returns the cause.
func (e *ManagementError) Unwrap() error { return e.Err }

// MoveLimits say how long each step of a move may go without progress. A zero field
// means its default.
type MoveLimits struct {
	// Backfill is how long a backfill may go without progress. Default 2 min.
	//
	// The move polls the DCP producer for the number of items left and for the stream's status. A
	// change in either of those, or in a seqno, counts as progress.
	Backfill time.Duration
	// Persistence is the timeout for persisting a new copy. A higher persisted seqno counts as
	// progress. Default 2 min.
	Persistence time.Duration
	// Takeover is how long a DCP takeover may go without progress, that is, without the new
	// active's seqno advancing. Default 2 min.
	//
	// This is only a backstop, because the replication that carries out the takeover has a stricter
	// timeout of its own. The backstop is needed if the replication's response is lost, or if the
	// old active stays short of memory.
	Takeover time.Duration
	// State is the timeout for changing the state of a copy, for deleting a copy, and for writing a
	// vbucket's new chain to the store. Default 2 min.
	State time.Duration
	// Stream is the timeout for opening or closing a DCP stream. Default 11 min.
	//
	// This is only a backstop, because each attempt has stricter timeouts of its own. It applies if
	// the replication's response is lost, or if a move keeps retrying because the producer refuses
	// the stream for lack of memory.
	Stream time.Duration
	// Missing is how long the DCP producer may keep reporting that a move's connection or stream
	// doesn't exist, before the move fails. Such a report is normal for a moment after connecting.
	// Default 10 s.
	Missing time.Duration
	// CaughtUp is not a timeout, but a number of items. A backfill counts as done when the new copy
	// lacks fewer than this many items; the takeover transfers the rest. Default 1000.
	CaughtUp uint64
}
