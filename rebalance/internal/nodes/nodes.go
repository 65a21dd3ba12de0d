// Package nodes decides whether a KV node may be used, and manages the engines, buckets and agents of all nodes.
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
	"github.com/shearpin/shearpin/rebalance/store"
)

// Nodes has what the parts of this package share: their dependencies, and each other. Other packages are given only the parts that they use.
//
// Guard, StoreAge and Creator depend on each other. The guard asks whether the store is older than the nodes. To find out, StoreAge may have
// to create a bucket on a node, so that the engine loads its copies. And creating a bucket has to pass the guard.
type Nodes struct {
	System  *actors.System
	Members *catalog.Members
	Buckets *store.Buckets
	Store   store.Store
	// Name is the cluster's name in the configuration. It may be empty.
	Name   string
	Router *Router
	// Leadership is the term for remote agents.
	Leadership *Leadership
	Health     *health.Monitor
	// Line returns a connection that shows whether a node's engine is up.
	Line func(node, bucket string) (enginecmd.Line, error)
	// HangUp closes the connections to a former member.
	HangUp func(node string)
	// BeforeClients must succeed before clients are let in on a node.
	BeforeClients func(ctx context.Context, node string) error
	// Refused is called when a node was found to refuse the clients of a bucket, with the time of the question.
	Refused func(bucket, node string, asked time.Time)
	// Emptied and Losing are as in [erase.Options].
	Emptied func(ctx context.Context, doc store.BucketDoc, node string) error
	Losing  func(ctx context.Context, doc store.BucketDoc, loss cluster.PossibleLoss) error
	// Turns is the lock for changing an engine's list of nodes.
	Turns  *enginecmd.KeyedLock
	Limits *cluster.Limits
	Log    *slog.Logger

	Engines *Engines
	Guard   *Guard
	Age     *StoreAge
	Creator *Creator
	Eraser  *erase.Eraser
	Demoter *Demoter
	Workers *Workers
	Durable *DurableReplicas
	Retirer *Retirer
	Warmups *Warmups

	Reported Reported

	// creating is the lock for creating, changing or deleting a whole bucket on a node.
	creating *enginecmd.KeyedLock
	// send sends commands to the engines. Other packages get it from [Guard.SendFor].
	send enginecmd.Send
}

// New sets up the parts of n. send sends commands to the engines.
func New(n *Nodes, send enginecmd.Send) *Nodes {
	n.creating, n.send = new(enginecmd.KeyedLock), send
	n.Engines = &Engines{nodes: n, seen: map[string]SeenEngine{}, overtaken: map[string]string{}}
	n.Guard, n.Age, n.Creator, n.Demoter, n.Workers = &Guard{n}, newStoreAge(n), &Creator{n}, &Demoter{n}, &Workers{n}
	n.Durable, n.Retirer = &DurableReplicas{fewer: map[bucketOn]int{}}, &Retirer{nodes: n, telling: make(chan struct{}, 1), tried: map[catalog.FormerAgent]bool{}}
	n.Warmups = &Warmups{nodes: n, last: map[bucketOn]warmup{}}
	n.Eraser = erase.New(erase.Options{
		Buckets: n.Buckets, Send: n.send, Turns: n.creating, Allowed: n.Guard.mayErase, EndReplications: n.Workers.renewRemote, Log: n.Log,
		Emptied: n.Emptied, Losing: n.Losing,
	})
	return n
}
