// Package publish sends KV nodes everything that they pass on to clients: the map of each bucket,
// the list of nodes, and the capabilities that clients may use. A node accepts any map, even one
// that is older than the map that it has. So the package makes sure that an older map never
// permanently replaces a newer one.
//
// The package also sends the nodes each bucket's scopes and collections. Package collections
// decides what to send.
//
// SDKs pick a node from the list of nodes to open a bucket, and some give up if that node refuses
// the bucket. So the list only has the nodes that serve the most buckets, which normally means all
// buckets: see listing.go.
package publish

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Options configure a [Publisher]. All are required except Management and External.
type Options struct {
	System  *actors.System
	Buckets *store.Buckets
	// Settings returns a bucket's stored settings.
	Settings func(ctx context.Context, bucket string) (Settings, error)
	// Nodes returns all nodes, in the order in which they were added.
	Nodes func() []Node
	Guard Guard
	// Gone reports whether a node is known to be dead.
	Gone func(node string) bool
	// Cluster returns the cluster's UUID.
	Cluster func() string
	// Generation returns the store's generation.
	Generation func() uint64
	// Locks has the lock that must be held to change a configuration on a node.
	Locks *enginecmd.KeyedLock
	Send  enginecmd.Send
	// Limit is the timeout for a node's answer.
	Limit time.Duration
	// TLS means that nodes, and so clients, use TLS.
	TLS bool
	// Management is the host:port at which the manager serves clients, or empty if it serves none.
	// External is the corresponding address for clients in another network.
	Management, External string
	Log                  *slog.Logger
}

// Guard keeps the publisher from overwriting configurations that it shouldn't. It blocks a node or
// a bucket that belongs to another cluster, or whose published map is newer than the one in the
// store.
type Guard interface {
	// Node returns an error if a node must not be used, as far as is known.
	Node(node string) error
	// Engine returns an error if a node with this identity must not be used.
	Engine(node string, identity Identity) error
	// Bucket returns an error if a bucket's collections and map must not be updated.
	Bucket(ctx context.Context, bucket string) error
	// Map returns an error if a node must not get the map of a bucket.
	Map(ctx context.Context, bucket, node string) error
}

// Publisher controls the processes that update the nodes. Its methods may be called from any
// goroutine.
type Publisher struct {
	Options
	listing listing
	// collectionsLocks has the [CollectionsLock] of each bucket.
	collectionsLocks enginecmd.KeyedLock
	// conflicts maps a bucket's name to the *[collections.Conflict] that was last saved for it, if
	// any. [Publisher.NewConflict] reads that entry, and [Publisher.SettleSoon] clears it.
	conflicts sync.Map
}

// New returns a publisher. It does nothing until its [Publisher.Children] run.
func New(o Options) *Publisher {
	return &Publisher{Options: o, listing: listing{admits: map[target]bool{}}}
}

// The names of the processes.
const (
	processName   = "publisher"
	announcerName = "announcer"
)

func (p *Publisher) log(part string, args ...any) *slog.Logger {
	return p.Log.With(append([]any{"part", part}, args...)...)
}

// Messages from the [Publisher].
type (
	// changed requests that a bucket's map be published. Sent as a cast, it schedules the
	// publication; sent as a call, it also waits for it.
	changed          struct{ bucket string }
	replicaAdded     struct{ bucket string }
	returned         struct{ bucket, node string }
	moved            struct{ node string }
	admissionChanged struct{}
)

// Changed publishes a bucket's map soon.
func (p *Publisher) Changed(bucket string) {
	p.System.Whereis(processName).Cast(changed{bucket})
}

// ReplicaAdded is like [Publisher.Changed], for a map that has only gained a replica. Clients work
// without knowing the replica, so the change waits for a larger batch.
func (p *Publisher) ReplicaAdded(bucket string) {
	p.System.Whereis(processName).Cast(replicaAdded{bucket})
}

// Returned resends a bucket's map to a node that has become reachable again, and has the bucket's
// collections and capabilities checked. The node may have restarted in the meantime, and lost the
// map or been upgraded.
func (p *Publisher) Returned(bucket, node string) {
	back := returned{bucket, node}
	p.System.Whereis(processName).Cast(back)
	p.System.Whereis(announcerName).Send(back)
}

// Moved reports that a node's address, or the way to reach it, has changed.
func (p *Publisher) Moved(node string) {
	p.System.Whereis(processName).Cast(moved{node})
}

// Publish publishes a bucket's map and waits until all nodes have it. Nodes that cannot be reached
// are listed in a [engineconn.Failed] and get it later.
func (p *Publisher) Publish(ctx context.Context, bucket string) error {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	_, err := p.System.Whereis(processName).Call(ctx, changed{bucket})
	return err
}

// PublishTo sends a bucket's map to one of its servers now. Unlike [Publisher.Publish], it doesn't
// wait for the other nodes, and isn't repeated after a failure.
func (p *Publisher) PublishTo(ctx context.Context, bucket, node string) error {
	done, err := p.Locks.Take(ctx, bucket, node)
	if err != nil {
		return err
	}
	defer done()
	ready, err := p.read(ctx, bucket)
	if err != nil {
		return err
	}
	return p.deliver(ctx, target{bucket, node}, false, ready)
}

// Config returns the current configuration of bucket, or the list of nodes if bucket is [NodeList].
func (p *Publisher) Config(ctx context.Context, bucket string) ([]byte, error) {
	ready, err := p.read(ctx, bucket)
	return ready.config, err
}

// deliver sends a node either a bucket's map or the list of nodes, unless the [Guard] forbids that.
func (p *Publisher) deliver(ctx context.Context, to target, guest bool, ready config) error {
	generation := int64(p.Generation())
	if to.bucket != NodeList {
		err := p.Guard.Node(to.node)
		if err == nil {
			err = p.Guard.Map(ctx, to.bucket, to.node)
		}
		if err == nil {
			err = enginecmd.Exec(ctx, p.Send, 0, to.node, to.bucket, enginecmd.Publish{
				Bucket: to.bucket, Epoch: generation, Revision: ready.revision, Config: ready.config, Guest: guest,
			})
		}
		return err
	}
	// The engine keeps its [Identity] in its list of nodes. Read that list first, so that the new
	// one can carry the identity over.
	has, err := ReadList(ctx, p.Send, to.node)
	if err != nil {
		return err
	}
	if err := p.Guard.Engine(to.node, has.Identity); err != nil {
		return err
	}
	if !slices.ContainsFunc(p.Nodes(), func(n Node) bool { return n.Name == to.node }) {
		has.Identity = Identity{} // the node is being removed
	}
	return has.replace(ctx, generation, p.listing.newest()) // ready may have been overtaken while the node was locked
}

// read returns the current configuration.
func (p *Publisher) read(ctx context.Context, bucket string) (config, error) {
	if bucket == NodeList {
		return p.readList(ctx)
	}
	doc, err := p.Buckets.Look(ctx, bucket)
	if err != nil {
		return config{}, err
	}
	settings, err := p.Settings(ctx, bucket)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return config{}, err
	}
	// The map lists all servers, including nodes that are leaving and nodes without copies, which
	// redirect clients to the others.
	servers := make([]Node, len(doc.Servers))
	known := p.Nodes()
	for i, name := range doc.Servers {
		at := slices.IndexFunc(known, func(n Node) bool { return n.Name == name })
		if at < 0 {
			return config{}, fmt.Errorf("unknown node %q", name)
		}
		servers[i] = known[at]
	}
	text, err := bucketMap{
		Bucket: doc.Name, UUID: doc.UUID, Generation: int64(p.Generation()), Revision: int64(doc.Revision), Replicas: doc.Replicas,
		Servers: servers, Map: doc.Map, Target: doc.Target, TLS: p.TLS, Clients: doc.Clients, Cluster: p.Cluster(), Settings: settings,
	}.encode()
	return config{revision: int64(doc.Revision), config: text, servers: doc.Servers, management: managerOf(doc.Clients)}, err
}
