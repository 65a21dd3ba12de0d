package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Members is the directory of the cluster's nodes: each node's membership, and how to reach it. It
// is kept in step with the cluster document and may be used from any goroutine.
type Members struct {
	// access returns the endpoint of a node. It is a function so that printing this struct does not
	// show the password in it.
	access  atomic.Pointer[func(cluster.Node) kv.Endpoint]
	store   store.Store
	log     *slog.Logger
	changed func()

	mu   sync.RWMutex
	list []cluster.Member
	// tried has the temporary entries that [Members.Try] has added, by name. They let the manager
	// contact a node before it stores a change, such as a new member or a member's new address. In
	// the second case the entry has a temporary name, because the real name still leads to the old
	// address.
	tried map[string]triedNode
	// latest is the latest document seen, and revision its revision.
	latest   *ClusterDocument
	revision uint64
	// keepRemoved means that a removed node isn't added again just because the configuration still
	// lists it.
	keepRemoved bool
}

// triedNode is a node from [Members.Try], along with its real name.
type triedNode struct {
	cluster.Node
	own string
}

// NewMembers returns a [Members] that starts out with the configured nodes, all active.
// [Members.Load] adds what the store knows.
func NewMembers(c cluster.Config) *Members { return WatchMembers(c, func() {}) }

// WatchMembers is like [NewMembers], and calls changed whenever nodes or their addresses may have
// changed.
func WatchMembers(c cluster.Config, changed func()) *Members {
	ms := &Members{store: c.Store, log: c.Log, keepRemoved: c.KeepRemoved, changed: changed, tried: map[string]triedNode{}}
	ms.SetAccess(func(node cluster.Node) kv.Endpoint { return settings.Endpoint(&c, node) })
	for _, node := range c.Nodes {
		ms.list = append(ms.list, cluster.Member{Node: node, Membership: cluster.Active})
	}
	return ms
}

// SetAccess changes how nodes are reached, from the next connection on.
func (ms *Members) SetAccess(access func(cluster.Node) kv.Endpoint) { ms.access.Store(&access) }

// EndpointOf returns the endpoint of a node, which need not be a member.
func (ms *Members) EndpointOf(node cluster.Node) kv.Endpoint { return (*ms.access.Load())(node) }

// Check refuses a node that could never be connected to, lacks an agent that it needs, or has a new
// text that [settings.CheckNodeTexts] doesn't allow.
func (ms *Members) Check(node cluster.Node) error {
	stored, _ := ms.Member(node.Name)
	if err := settings.CheckNodeTexts(stored.Node, node); err != nil {
		return err
	}
	if err := ms.checkAgent(node); err != nil {
		return err
	}
	return ms.checkEndpoint(node)
}

// checkAgent returns an error if a node has no agent although the store can be shared by several
// managers. Only an agent can keep a manager that has been replaced from changing the node.
func (ms *Members) checkAgent(node cluster.Node) error {
	if _, leased := ms.store.(store.Leased); leased && node.Agent == "" {
		return settings.NoAgent(node.Name)
	}
	return nil
}

func (ms *Members) checkEndpoint(node cluster.Node) error {
	if err := settings.CheckNode(node); err != nil {
		return err
	}
	endpoint := ms.EndpointOf(node)
	if err := endpoint.Validate(); err != nil {
		return &cluster.NodeError{Node: node.Name, Err: err}
	}
	return nil
}

// Latest returns the cluster document as of this manager's last [Members.Change]. It must not be
// modified.
func (ms *Members) Latest() *ClusterDocument {
	ms.mu.RLock()
	defer ms.mu.RUnlock()
	return cmp.Or(ms.latest, &ClusterDocument{})
}

// Follow updates the in-memory list of members from a cluster document. It ignores the document if
// ms already has that revision or a newer one.
func (ms *Members) Follow(doc *ClusterDocument, revision uint64) {
	ms.mu.Lock()
	newer := revision > ms.revision
	if newer {
		ms.list = slices.Clone(doc.Members)
		ms.latest = doc
		ms.revision = revision
	}
	ms.mu.Unlock()
	if newer {
		ms.changed()
	}
}

// Member returns the member with that name.
func (ms *Members) Member(name string) (cluster.Member, bool) {
	ms.mu.RLock()
	defer ms.mu.RUnlock()
	i := slices.IndexFunc(ms.list, func(m cluster.Member) bool { return m.Name == name })
	if i < 0 {
		return cluster.Member{}, false
	}
	return ms.list[i], true
}

// Get returns the node with that name.
func (ms *Members) Get(name string) (cluster.Node, bool) {
	member, ok := ms.Member(name)
	return member.Node, ok
}

// Require is like [Members.Get], but fails with cluster.ErrUnknownNode.
func (ms *Members) Require(name string) (cluster.Node, error) {
	node, ok := ms.Get(name)
	if !ok {
		return node, fmt.Errorf("%w %q", cluster.ErrUnknownNode, name)
	}
	return node, nil
}

// All returns all nodes, in the order in which they were added.
func (ms *Members) All() []cluster.Node { return ms.nodes(func(cluster.Member) bool { return true }) }

// Active returns the nodes that may hold data, in the order in which they were added.
func (ms *Members) Active() []cluster.Node {
	return ms.nodes(func(m cluster.Member) bool { return m.Membership == cluster.Active })
}

// FailedOver returns the failed-over nodes, in the order in which they were added.
func (ms *Members) FailedOver() []cluster.Node {
	return ms.nodes(func(m cluster.Member) bool { return m.Membership == cluster.FailedOver })
}

// ByMembership returns a consistent snapshot of the active and the failed-over nodes. With two
// separate calls, a node could appear in both lists, or in neither.
func (ms *Members) ByMembership() (active, failedOver []cluster.Node) {
	ms.mu.RLock()
	defer ms.mu.RUnlock()
	for _, m := range ms.list {
		switch m.Membership {
		case cluster.Active:
			active = append(active, m.Node)
		case cluster.FailedOver:
			failedOver = append(failedOver, m.Node)
		}
	}
	return active, failedOver
}

func (ms *Members) nodes(which func(cluster.Member) bool) []cluster.Node {
	ms.mu.RLock()
	defer ms.mu.RUnlock()
	var nodes []cluster.Node
	for _, m := range ms.list {
		if which(m) {
			nodes = append(nodes, m.Node)
		}
	}
	return nodes
}

// Named looks up nodes by name. It fails if one is unknown.
func (ms *Members) Named(names []string) ([]cluster.Node, error) {
	nodes := make([]cluster.Node, len(names))
	for i, name := range names {
		node, err := ms.Require(name)
		if err != nil {
			return nil, err
		}
		nodes[i] = node
	}
	return nodes, nil
}

// AgentOf returns the address of a node's agent; ok is false if it has none.
func (ms *Members) AgentOf(name string) (addr string, ok bool) {
	node, _, _ := ms.find(name)
	return node.Agent, node.Agent != ""
}

// OwnName returns a node's real name. That differs from the argument if the argument is a temporary
// name that was given to [Members.Try].
func (ms *Members) OwnName(name string) string {
	_, own, _ := ms.find(name)
	return own
}

// WithAgents returns the nodes that have agents.
func (ms *Members) WithAgents() []cluster.Node {
	return ms.nodes(func(m cluster.Member) bool { return m.Agent != "" })
}

// AllWithAgents reports whether every active node has an agent.
func (ms *Members) AllWithAgents() bool {
	active := ms.Active()
	return len(active) > 0 && !slices.ContainsFunc(active, func(n cluster.Node) bool { return n.Agent == "" })
}

// Directory returns the addresses at which agents reach the nodes' engines.
func (ms *Members) Directory() wire.Directory {
	ms.mu.RLock()
	defer ms.mu.RUnlock()
	d := wire.Directory{Revision: ms.revision, Nodes: make([]wire.DirectoryNode, len(ms.list))}
	for i, m := range ms.list {
		d.Nodes[i] = wire.DirectoryNode{Name: m.Name, Addr: m.SystemAddr()}
		if m.Addr != d.Nodes[i].Addr {
			d.Nodes[i].ClientAddr = m.Addr
		}
	}
	return d
}

// TargetNodes returns the nodes that should hold data: those named, or all active ones if names is
// empty. It fails if one is unknown, and with a *[NotActiveError] if one was failed over.
func (ms *Members) TargetNodes(names []string) ([]cluster.Node, error) {
	if len(names) == 0 {
		return ms.Active(), nil
	}
	for _, name := range names {
		if m, ok := ms.Member(name); ok && m.Membership != cluster.Active {
			return nil, &cluster.NotActiveError{Node: name, Membership: m.Membership}
		}
	}
	return ms.Named(names)
}

// Try temporarily registers a node, so that the manager can connect to it by name without making it
// a member. Calling the returned function removes the node again.
//
// To try out new settings for an existing member, register them under a temporary name, and pass
// the member's real name as the second argument.
func (ms *Members) Try(node cluster.Node, own string) (done func()) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.tried[node.Name] = triedNode{node, own}
	return func() {
		ms.mu.Lock()
		delete(ms.tried, node.Name)
		ms.mu.Unlock()
		ms.changed()
	}
}

// find returns the member with the given name, or else the node that [Members.Try] has temporarily
// added under that name. The result own is the node's real name.
func (ms *Members) find(name string) (node cluster.Node, own string, ok bool) {
	if node, ok = ms.Get(name); ok {
		return node, name, true
	}
	ms.mu.RLock()
	defer ms.mu.RUnlock()
	tried, ok := ms.tried[name]
	return tried.Node, tried.own, ok
}

// Endpoint returns the endpoint of a member, or of a node that [Members.Try] has added temporarily.
func (ms *Members) Endpoint(name string) (kv.Endpoint, bool) {
	node, _, ok := ms.find(name)
	if !ok {
		return kv.Endpoint{}, false
	}
	return ms.EndpointOf(node), true
}

// EndpointSource returns a function that returns a node's current endpoint, or its original one
// once the node has left the cluster.
func (ms *Members) EndpointSource(name string) (func() kv.Endpoint, bool) {
	first, ok := ms.Endpoint(name)
	return func() kv.Endpoint {
		if now, ok := ms.Endpoint(name); ok {
			return now
		}
		return first
	}, ok
}

// RecordFailover marks the nodes as failed over, and records the failover so that it can be
// resumed. The last argument is an optional edit of the [Healing] state, which is stored in the
// same write.
func (ms *Members) RecordFailover(ctx context.Context, request Failover, also func(*Healing)) error {
	return ms.Change(ctx, func(doc *ClusterDocument) error {
		if also != nil {
			also(&doc.Healing)
		}
		for _, name := range request.Nodes {
			i, err := doc.Known(name)
			if err != nil {
				return err
			}
			if doc.Members[i].Membership == cluster.Active {
				doc.Healing.RebuildCancelled = false
			}
			doc.Members[i].Membership = cluster.FailedOver
			doc.Discard(i, false)
			if !request.SkipsWaitingBuckets() {
				doc.Healing.EndReturn(name)
			}
		}
		doc.Failover = &request
		return nil
	})
}

// AwaitedBy returns the failed-over nodes that the bucket is waiting for, according to the latest
// cluster document. See [Healing.AwaitedBy].
func (ms *Members) AwaitedBy(doc store.BucketDoc) []string {
	return ms.Latest().Healing.AwaitedBy(doc, settings.NamesOf(ms.FailedOver()))
}

// AddBack makes member i active. It also removes the member from a recorded failover that could not
// be resumed, because the next manager would otherwise retry that failover, and fail the member
// over again.
func (d *ClusterDocument) AddBack(i int) {
	d.Members[i].Membership = cluster.Active
	if d.Failover == nil {
		return
	}
	if d.Failover.Nodes = lists.Exclude(d.Failover.Nodes, d.Members[i].Name); len(d.Failover.Nodes) == 0 {
		d.Failover = nil
	}
}

// MayDiscard reports whether diverged copies of any of the nodes may be deleted.
func (ms *Members) MayDiscard(nodes []string) bool {
	return slices.ContainsFunc(nodes, func(name string) bool { m, _ := ms.Member(name); return m.DiscardDiverged })
}

// EndDiscard records that a rebalance has finished the given buckets, which uses up the operator's
// permission to delete the given nodes' diverged copies in them.
//
// The last argument must list all other buckets of the cluster, so that EndDiscard can clear a
// node's permission once no bucket is left.
func (ms *Members) EndDiscard(ctx context.Context, nodes, buckets, others []string) error {
	return ms.Change(ctx, func(doc *ClusterDocument) error {
		for i, m := range doc.Members {
			if !m.DiscardDiverged || !slices.Contains(nodes, m.Name) {
				continue
			}
			for _, bucket := range buckets {
				if at := (discarded{bucket, m.Name}); !slices.Contains(doc.Discarded, at) {
					doc.Discarded = append(slices.Clone(doc.Discarded), at)
				}
			}
			if !slices.ContainsFunc(others, func(bucket string) bool {
				return !slices.Contains(doc.Discarded, discarded{bucket, m.Name})
			}) {
				doc.Discard(i, false)
			}
		}
		return nil
	})
}

// WithdrawDiscard cancels, for all buckets, an operator's permission to delete the given nodes'
// diverged copies. Call it before an action that changes what data the deletion would lose.
func (ms *Members) WithdrawDiscard(ctx context.Context, nodes []string) error {
	return ms.Change(ctx, func(doc *ClusterDocument) error {
		for i, m := range doc.Members {
			if slices.Contains(nodes, m.Name) {
				doc.Discard(i, false)
			}
		}
		return nil
	})
}

// Discard sets whether diverged copies on a member may be deleted, in all buckets.
func (d *ClusterDocument) Discard(i int, may bool) {
	d.Members[i].DiscardDiverged = may
	d.Discarded = slices.DeleteFunc(slices.Clone(d.Discarded), func(at discarded) bool { return at.Node == d.Members[i].Name })
}

// Discarding returns the nodes on which an operator has allowed the bucket's diverged copies to be
// deleted.
func (ms *Members) Discarding(ctx context.Context, bucket string) (nodes []string, err error) {
	doc, _, err := ms.Read(ctx)
	for _, m := range doc.Members { // including nodes that leave the bucket
		if m.Membership == cluster.Active && m.DiscardDiverged && !slices.Contains(doc.Discarded, discarded{bucket, m.Name}) {
			nodes = append(nodes, m.Name)
		}
	}
	return nodes, err
}

// Load reads the members from the store, applies any additions and changes from the configuration,
// and stores the result. A failed-over member stays failed over, even if the configuration lists
// it.
func (ms *Members) Load(ctx context.Context, buckets *store.Buckets) error {
	docs, err := buckets.List(ctx)
	if err != nil {
		return err
	}
	var changes []string
	configured := ms.All()
	err = ms.Change(ctx, func(doc *ClusterDocument) error {
		changes = nil
		for _, member := range doc.Members {
			if err := ms.checkEndpoint(member.Node); err != nil {
				return fmt.Errorf("rebalance: %w", &store.CorruptError{Key: record.Cluster.String(), Err: err})
			}
		}
		missing, changed := doc.Diff(configured, ms.keepRemoved)
		for _, node := range missing {
			if err := settings.CheckNodeTexts(cluster.Node{}, node); err != nil {
				return fmt.Errorf("rebalance: Config.Nodes: %w", err)
			}
			doc.Members = append(doc.Members, cluster.Member{Node: node, Membership: cluster.Active})
			doc.SetAgent(node.Name, "", node.Agent)
		}
		for _, node := range changed {
			changes = append(changes, fmt.Sprintf("%s: %s %s weight %d %s", node.Name, node.Addr, node.Group, node.Weight, node.Agent))
			i := doc.index(node.Name)
			if err := settings.CheckNodeTexts(doc.Members[i].Node, node); err != nil {
				return fmt.Errorf("rebalance: Config.Nodes: %w", err)
			}
			if was := doc.Members[i].Node; was.Addr != node.Addr {
				doc.AbandonEngine(was, docs)
			}
			doc.SetNode(i, node)
		}
		if len(configured) > 0 {
			doc.Configured = configured
		}
		if len(doc.Members) == 0 {
			return ErrNoNodes
		}
		for _, member := range doc.Members {
			if err := ms.checkAgent(member.Node); err != nil {
				return fmt.Errorf("rebalance: %w", err)
			}
		}
		return nil
	})
	if err == nil && len(changes) > 0 {
		ms.log.With("part", "orchestrator").Warn("nodes_changed_by_configuration", "nodes", strings.Join(changes, "; "))
	}
	return err
}

// AnnounceMoves gives the maps new revisions if nodes have new addresses, because clients ignore a
// map with a revision that they already have.
func (ms *Members) AnnounceMoves(ctx context.Context, buckets *store.Buckets) error {
	doc, _, err := ms.Read(ctx)
	if err != nil || len(doc.Moved) == 0 {
		return err
	}
	docs, err := buckets.List(ctx)
	if err != nil {
		return err
	}
	for _, bucket := range docs {
		_, err := buckets.Update(ctx, bucket.Name, func(*store.BucketDoc) error { return nil })
		if IgnoreNotFound(err) != nil {
			return err
		}
	}
	return ms.Change(ctx, func(now *ClusterDocument) error {
		if slices.Equal(now.Members, doc.Members) { // otherwise one may have moved again, which is still to be announced
			now.Moved = lists.Exclude(now.Moved, doc.Moved...)
		}
		return nil
	})
}

// ErrNoNodes means that the cluster has no nodes.
var ErrNoNodes = errors.New("rebalance: Config.Nodes is empty, and the store knows no nodes")

// ClientNodes returns the nodes as they are published to clients.
func (ms *Members) ClientNodes() []publish.Node {
	ms.mu.RLock()
	defer ms.mu.RUnlock()
	nodes := make([]publish.Node, len(ms.list))
	for i, m := range ms.list {
		nodes[i] = publish.Node{Name: m.Name, Addr: m.Addr, External: m.External, Group: m.Group, Active: m.Membership == cluster.Active}
	}
	return nodes
}
