package cluster

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/dcp/kv"
)

// AgentConfig is the configuration of an agent, for rebalance.OpenAgent.
type AgentConfig struct {
	// Node is the name that managers use for the agent's KV node.
	Node string
	// Engine is the host:port of that node's KV service, as the agent reaches it.
	Engine string
	// Local is a loopback host:port of the same engine, without TLS. If it is set, the agent uses
	// it instead of Engine, and logs in with SCRAM. It should be one of the engine's system ports,
	// whose connections applications can't use up.
	Local string
	// LocalTLS is the host:port of one of the engine's TLS ports on this machine. If it is set, the
	// agent doesn't report a newly started engine as up until a TLS handshake on that port
	// succeeds. The plain-text port in the field Local can't show that, because it responds even
	// before the engine has its certificate.
	LocalTLS string
	// EngineFolder is the engine's working directory on this machine. If it is set, the agent
	// reports the machine's memory, and the free space of the disks that hold the buckets. That
	// needs Linux.
	//
	// If the folder contains a file daemon.lock, the engine's process must hold an exclusive flock
	// on it, as it does under "shearpin engine". If nobody holds the lock, the agent takes that as
	// proof that the engine has exited and its ephemeral copies are gone.
	EngineFolder string
	// Listen is the host:port at which managers reach the agent. Port 0 picks a free one.
	Listen string
	// Listener replaces Listen, for example with a socket that another process has opened, or an
	// in-memory one for tests. The agent closes it, even if it fails to start.
	Listener net.Listener
	// Peers returns the agent's certificate and the CA that must have signed the managers'
	// certificates. It is called for each connection.
	//
	// If Peers is nil, the agent neither encrypts its connections nor authenticates managers. For
	// safety, it must then listen either on a unix socket, given as Listener, or on a loopback
	// address. Note that on a loopback address, any local user can send it commands.
	Peers func() (*tls.Config, error)
	// State is the file in which the agent records its cluster and its current manager, so that it
	// still refuses a replaced manager after a restart. The file also prevents a second agent for
	// the same node from starting. Diverged changes are saved next to it, in the folder "diverged".
	// If State is empty, no file is kept and diverged changes can't be saved.
	State string

	// Credentials are the agent's user and password on its own node, and on the nodes that it
	// replicates from.
	Credentials kv.Credentials
	// TLS, TLSSource, Mechanisms, AllowPlainAuth, Dial and LookupHost are as in [Config], for
	// connections to KV nodes.
	TLS            *tls.Config
	TLSSource      func() (*tls.Config, error)
	Mechanisms     []kv.Mechanism
	AllowPlainAuth bool
	Dial           func(ctx context.Context, network, addr string) (net.Conn, error)
	LookupHost     func(ctx context.Context, host string) ([]string, error)
	// EngineTLS names the TLS files that the node's engine uses to connect to other engines, as in
	// [kv.Endpoint]. If TLS is in use and EngineTLS is not set, copies on this node are never built
	// from files.
	EngineTLS kv.TLSPaths

	// SetUsers installs the application accounts in the engine. The arguments are JSON objects in
	// the formats of the engine's password file and RBAC file. They replace the accounts of the
	// previous call, and don't include the engine's own users. SetUsers must not return nil until
	// the engine uses the new accounts. Calls never overlap, and often have the same arguments as
	// the previous call. Each should take less than 2 s, because the manager only waits 5 s for a
	// call and the one before it. Leave SetUsers nil if the engine's users are managed elsewhere.
	//
	// The agent also uses SetUsers to keep applications out of a restarted engine, which serves
	// reads, touches and deletions while its copies may still be outdated. It leaves a bucket out
	// of their privileges until the manager has checked the copies. If that call fails, the engine
	// doesn't get to load the bucket. If the call that lets them in again fails, the agent repeats
	// it, and logs privileges_not_updated, but the manager's status doesn't show that.
	SetUsers func(ctx context.Context, passwords, privileges []byte) error
	// ClosesBucketsItself means that the program keeps applications out of a restarted engine, as
	// the command does. SetUsers then always gets their full privileges.
	ClosesBucketsItself bool
	// AfterAdmission is called when the agent has enabled client traffic on a bucket, before it
	// tells the manager. It may be nil.
	//
	// A program that keeps applications out of a restarted engine by itself can let them in again
	// in this callback.
	//
	// Calls may overlap. If the agent dies just after it has enabled traffic, the callback is never
	// called.
	AfterAdmission func(ctx context.Context, bucket string)
	// Expiries returns when the certificates on the agent's machine expire, so that the manager's
	// status can warn of that. It is called every few seconds, and must not block. It may be nil.
	Expiries func() []CertificateExpiry

	// Release is the version reported to managers, for display only. The default is Shearpin's.
	Release string
	// ActorSystem is as in [Config]. Process names have the form "shearpin-agent/NODE/…".
	ActorSystem *actor.ActorSystem
	// Log gets one line per state change; nil discards them. Its handler must not block, because
	// the work that logs a line waits for it.
	Log *slog.Logger
	// Metrics is where the agent registers the metrics of docs/monitoring.md while it is open. If
	// it is nil, none are registered.
	Metrics prometheus.Registerer
}

// String names the node, the user, and whether connections are encrypted.
func (c AgentConfig) String() string {
	engine := kv.Endpoint{Node: c.Node, Addr: c.Engine, TLS: c.TLS, TLSSource: c.TLSSource, Credentials: c.Credentials}
	return fmt.Sprintf("agent of %s (%v)", c.Node, engine)
}

// Format prints [AgentConfig.String] for every verb, because printing the fields would reveal the
// password.
func (c AgentConfig) Format(f fmt.State, _ rune) { fmt.Fprint(f, c.String()) }

// LogValue is [AgentConfig.String], for log records.
func (c AgentConfig) LogValue() slog.Value { return slog.StringValue(c.String()) }
