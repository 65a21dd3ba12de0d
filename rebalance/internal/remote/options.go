// Package remote commands agents that run in their own processes, next to their KV nodes.
//
// Requests survive a broken connection: they are repeated until there is an answer, and an agent
// executes each of them only once. An agent also sends events, such as the crash of a replication.
// The caller only gets an answer after all events that the agent sent before it have been
// delivered. So it sees both in the same order as if the agent ran in the manager's process.
package remote

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/supervisor"
)

// Options configure [Agents]. The functions may be called from any goroutine.
type Options struct {
	System *actors.System
	// Peer returns the address at which a node's agent listens, as host:port. It is called for each
	// new connection.
	Peer func(node string) (addr string, ok bool)
	// TLS returns the TLS configuration for a new connection. If the field is nil, connections use
	// HTTP/2 without TLS, which is only allowed on loopback addresses.
	TLS func() (*tls.Config, error)
	// Name translates the manager's name for a node into the name that the node's agent knows. The
	// two only differ while the manager is testing new settings for a node, which it does under a
	// temporary name.
	Name func(node string) string
	// Former returns the UUIDs of clusters that the node was taken over from; see [wire.Hello].
	Former func(node string) []string
	// Dial opens the TCP connections. Nil means a net.Dialer.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)

	// Cluster returns the cluster's UUID, and Term returns the manager's current term. Manager
	// identifies this run of the manager, and must be different after each start.
	Cluster func() string
	Term    func() wire.Term
	Manager string
	// Until returns the earliest time at which another manager may take over the store. If Until is
	// nil, no other manager ever takes over.
	Until func() time.Time
	// Directory returns the addresses of all nodes' engines.
	Directory func() wire.Directory
	// Serves reports whether a node is a server of a bucket. If an agent still runs the
	// replications of a bucket that its node no longer serves, it is told to stop them.
	Serves func(ctx context.Context, bucket, node string) (bool, error)
	// The field Start holds the replication settings that are sent with every request to start a
	// bucket on an agent.
	Start wire.Start
	// Limit returns an agent's timeout for a command, 0 for none.
	Limit  func(workercmd.Command) time.Duration
	Errors *errdata.Codecs
	// Public translates an error from a node's agent, or from the connection to it, into an error
	// of the public API. It must return nil for nil.
	Public func(node string, err error) error

	// Events receives the replication events of all agents, and SupervisorEvents the events of
	// their supervisors. StateSet, below, is called when an agent has set the state of a vbucket
	// copy.
	Events           *actors.Bus[dcp.Event]
	SupervisorEvents *actors.Bus[supervisor.Event]
	// Announce, if not nil, lets the manager forward replication events to another destination. It
	// is called before each event is published on Events. Its first argument is the ID of the agent
	// process that sent the event, or empty.
	Announce func(instance string, e dcp.Event)
	StateSet func(bucket, node string, s workercmd.CopyState)
	// StopAsked is called when a node has asked to stop its engine. It must not block.
	StopAsked func(node string)
	// Changed is called when an agent has connected, disconnected, restarted or refused this
	// manager. It must not block.
	Changed func(Peer)
	Log     *slog.Logger
}

// PeerState is the state of the connection to an agent.
type PeerState int

const (
	// Connecting means that the agent has not been reached yet, or no longer answers.
	Connecting PeerState = iota
	// Connected means that the agent accepts commands.
	Connected
	// Refused means that the agent answers, but accepts no commands from this manager. Peer.Err
	// says why.
	Refused
)

func (s PeerState) String() string {
	switch s {
	case Connected:
		return "connected"
	case Refused:
		return "refused"
	}
	return "connecting"
}

// Peer is a node's agent as the manager sees it.
type Peer struct {
	Node, Addr string
	State      PeerState
	// Release and Instance identify the agent process that was last reached.
	Release, Instance string
	// User is the name with which the agent logs in to engines, if the agent has reported it.
	User string
	// Since is when State began.
	Since time.Time
	// Err is why the agent is not connected, nil if it is.
	Err error
}
