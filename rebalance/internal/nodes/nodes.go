// Package nodes decides whether a KV node may be used, and manages the engines, buckets and agents
// of all nodes.
//
// [New] assembles these parts. Each part holds only the dependencies that it uses, and other
// packages likewise receive only the parts that they need.
//
//	Guard            refuses nodes that must not be read or changed; gate.go has its decision
//	Engines          knows which engine is behind each name, and which cluster it belongs to
//	Staleness        finds out whether the nodes have something newer than the store
//	Creator          creates and deletes buckets on nodes; its Configs are their stored settings
//	UnknownBuckets   finds the buckets that the nodes have and the store lacks
//	Warmups          waits for nodes that load a bucket from disk
//	Workers          sends commands to bucket workers
//	Demoter          sets the copies of failed-over nodes to dead
//	Retirer          shuts out the agents and engines that nodes no longer use
//	NeededNodes      explains why a rebalance has lost a node
//	watcher          recreates the buckets of restarted engines
//	Reported         has the settings that the watcher has read from the engines
//	DurableReplicas  has their limits for durable writes
//
// The parts reach nodes through [Router] and [Commands], which choose between a node's agent and a
// direct connection. Agents obey the manager with the latest [Leadership].
package nodes

import (
	"context"
	"log/slog"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/erase"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/mirror"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Options are the dependencies of the components that [New] creates.
type Options struct {
	System  *actors.System
	Members *catalog.Members
	Buckets *store.Buckets
	Store   store.Store
	// Name is the cluster's name in the configuration. It may be empty.
	Name   string
	Router *Router
	Agents *remote.Agents
	// Leadership provides the term that remote agents require of the manager that commands them.
	Leadership *Leadership
	// Mirror has the agents' copies of the store's records. It may be nil.
	Mirror *mirror.Service
	Health *health.Monitor
	// DialLiveness returns a connection that shows whether a node's engine is up.
	DialLiveness func(node, bucket string) (enginecmd.LivenessConn, error)
	// HangUp closes the connections to a former member.
	HangUp func(node string)
	// BeforeClients prepares a node for clients. The node isn't allowed to serve them until this
	// function has succeeded.
	BeforeClients func(ctx context.Context, node string) error
	// BeforeLoad is called before a node is told to load a bucket. It may be nil.
	BeforeLoad func(ctx context.Context, node string)
	// Refused is called when a poll finds that a node refuses the clients of a bucket. Its last
	// argument is the time at which the poll began.
	Refused func(bucket, node string, asked time.Time)
	// Emptied, Save, Losing and Changed are as in [erase.Options].
	Save    func(ctx context.Context, node string, what workercmd.Save) error
	Emptied func(ctx context.Context, doc store.BucketDoc, node string) error
	Losing  func(ctx context.Context, doc store.BucketDoc, loss cluster.PossibleLoss) error
	Changed func(bucket string)
	// NodeList returns the current list of nodes for clients.
	NodeList func(context.Context) ([]byte, error)
	// ListLocks has the locks for changing an engine's list of nodes.
	ListLocks *enginecmd.KeyedLock
	Limits    *cluster.Limits
	// TotalWarmup says that the timeout [cluster.Limits].Ready covers a whole warm-up, rather than
	// the time without progress. It is true if the user has set that timeout.
	TotalWarmup bool
	Log         *slog.Logger
}

// Nodes holds the components that [New] creates. Its own methods are the operations that involve
// several components.
type Nodes struct {
	Options

	Engines   *Engines
	Guard     *Guard
	Staleness *Staleness
	Creator   *Creator
	Eraser    *erase.Eraser
	Demoter   *Demoter
	Workers   *Workers
	Retirer   *Retirer
	Warmups   *Warmups
	Unknown   *UnknownBuckets
	Durable   DurableReplicas
	Reported  Reported

	// send sends a command to an engine, unless the command would change a bucket while the store
	// may be outdated. Other packages must use [Guard.SendFor], which also checks that the node is
	// fit for the command.
	send enginecmd.Send
}

// New creates the package's components and connects them. The function unguarded sends commands to
// the engines without any checks.
//
// The guard depends on two components that in turn depend on the guard:
//
//   - Staleness tells the guard whether the store is outdated. To find out, it may have to create a
//     bucket so that the engine loads its copies, and that command has to pass the guard.
//   - The eraser deletes leftover copies for the guard. It first ends replications through Workers,
//     which has to pass the guard too.
//
// To resolve these cycles, the guard is allocated first and filled in last.
func New(o Options, unguarded enginecmd.Send) *Nodes {
	guard := new(Guard)
	send := guard.sendUnlessHeld
	n := &Nodes{Options: o, Guard: guard, Reported: Reported{known: map[bucketOn]*report{}}, send: send}
	bucketLocks := new(enginecmd.KeyedLock)
	toWatcher := func(msg any) { o.System.Whereis(WatcherName).Cast(msg) }

	n.Engines = &Engines{
		members: o.Members, store: o.Store, name: o.Name, listLocks: o.ListLocks, hangUp: o.HangUp, send: send, log: o.Log,
		nodeList: o.NodeList, seen: map[string]SeenEngine{}, leaving: map[string]string{},
	}
	n.Warmups = &Warmups{send: send, limits: o.Limits, isTotal: o.TotalWarmup, last: map[bucketOn]warmup{}}
	n.Creator = &Creator{
		store: o.Store, buckets: o.Buckets, reported: &n.Reported,
		members: o.Members, router: o.Router, guard: n.Guard, mirror: o.Mirror, warmups: n.Warmups,
		bucketLocks: bucketLocks, beforeLoad: o.BeforeLoad, toWatcher: toWatcher, send: send, limits: o.Limits, log: o.Log,
	}
	n.Workers = &Workers{
		members: o.Members, router: o.Router, health: o.Health, guard: n.Guard, beforeClients: o.BeforeClients, toWatcher: toWatcher,
		limits: o.Limits, log: o.Log,
	}
	n.Eraser = erase.New(erase.Options{
		Buckets: o.Buckets, Send: send, Locks: bucketLocks, EndReplications: n.Workers.renewRemote,
		Emptied: o.Emptied, Save: o.Save, Losing: o.Losing, Changed: o.Changed, Log: o.Log,
		Recall: o.Mirror.Recall, Remembers: o.Mirror.Remembers, Share: o.Mirror.Share, Open: n.openToErase,
		Allowed: func(ctx context.Context, bucket, node string) error { return guard.Pass(ctx, Erase, bucket, node) },
	})
	n.Staleness = &Staleness{
		members: o.Members, buckets: o.Buckets, guard: n.Guard, creator: n.Creator,
		eraser: n.Eraser, mirror: o.Mirror, send: send, limits: o.Limits, log: o.Log,
		known: map[string]*bucketStaleness{},
	}
	n.Unknown = &UnknownBuckets{
		members: o.Members, buckets: o.Buckets, configs: &n.Creator.Configs, engines: n.Engines, guard: n.Guard, health: o.Health,
		log: o.Log, running: map[string][]string{},
	}
	n.Creator.deleted = n.Staleness.forget
	n.Demoter = &Demoter{members: o.Members, buckets: o.Buckets, router: o.Router, health: o.Health, guard: n.Guard, send: send, log: o.Log}
	n.Retirer = &Retirer{
		members: o.Members, buckets: o.Buckets, router: o.Router,
		leadership: o.Leadership, guard: n.Guard, engines: n.Engines, hangUp: o.HangUp,
		send: send, limits: o.Limits, log: o.Log, round: make(chan struct{}, 1), tried: map[catalog.FormerAgent]bool{},
	}
	*n.Guard = Guard{health: o.Health, engines: n.Engines, staleness: n.Staleness, eraser: n.Eraser, send: unguarded, limits: o.Limits}
	return n
}

// bucketOn is a bucket on one node.
type bucketOn struct{ bucket, node string }
