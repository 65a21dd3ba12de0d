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
	"unicode"
	"unicode/utf8"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Members is the directory of the cluster's nodes: each node's membership, and how to reach it. It is kept in step with the cluster
// document and may be used from any goroutine.
type Members struct {
	// access returns the endpoint of a node. It is a function so that printing this struct does not show the password in it.
	access atomic.Pointer[func(cluster.Node) kv.Endpoint]
	store  store.Store
	log    *slog.Logger
	// Changed is called after nodes or their addresses may have changed.
	Changed func()

	mu   sync.RWMutex
	list []cluster.Member
	// tried has nodes that must be reachable before a change is stored: prospective members, and members with new settings under a temporary name.
	tried map[string]triedNode
	// latest is the latest document seen, and revision its revision.
	latest   *ClusterDocument
	revision uint64
	// keepRemoved is as in the configuration.
	keepRemoved bool
}

// triedNode is a node from [Members.Try], along with its real name.
type triedNode struct {
	cluster.Node
	own string
}

// NewMembers returns a directory with the nodes of a configuration.
func NewMembers(c cluster.Config) *Members {
	t := &Members{store: c.Store, log: c.Log, keepRemoved: c.KeepRemoved, Changed: func() {}, tried: map[string]triedNode{}}
	t.SetAccess(func(node cluster.Node) kv.Endpoint { return settings.Endpoint(&c, node) })
	for _, node := range c.Nodes {
		t.list = append(t.list, cluster.Member{Node: node, Membership: cluster.Active})
	}
	return t
}

// SetAccess changes how nodes are reached, from the next connection on.
func (t *Members) SetAccess(access func(cluster.Node) kv.Endpoint) { t.access.Store(&access) }

// EndpointOf returns the endpoint of a node, which need not be a member.
func (t *Members) EndpointOf(node cluster.Node) kv.Endpoint { return (*t.access.Load())(node) }

// Check refuses a node that could never be connected to, or lacks an agent that it needs.
func (t *Members) Check(node cluster.Node) error {
	if err := t.checkAgent(node); err != nil {
		return err
	}
	return t.checkEndpoint(node)
}

// checkAgent refuses a node without an agent if another manager may take over the store.
func (t *Members) checkAgent(node cluster.Node) error {
	if _, leased := t.store.(store.Leased); leased && node.Agent == "" {
		return settings.NoAgent(node.Name)
	}
	return nil
}

func (t *Members) checkEndpoint(node cluster.Node) error {
	if err := settings.CheckNode(node); err != nil {
		return err
	}
	endpoint := t.EndpointOf(node)
	if err := endpoint.Validate(); err != nil {
		return &cluster.NodeError{Node: node.Name, Err: err}
	}
	return nil
}

// Latest returns the cluster document as of this manager's last [Members.Change]. It must not be modified.
func (t *Members) Latest() *ClusterDocument {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return cmp.Or(t.latest, &ClusterDocument{})
}

// Follow updates the directory from a document, unless it has seen a newer revision.
func (t *Members) Follow(doc *ClusterDocument, revision uint64) {
	t.mu.Lock()
	newer := revision > t.revision
	if newer {
		t.list, t.latest, t.revision = slices.Clone(doc.Members), doc, revision
	}
	t.mu.Unlock()
	if newer {
		t.Changed()
	}
}

// Member returns the member with that name.
func (t *Members) Member(name string) (cluster.Member, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	i := slices.IndexFunc(t.list, func(m cluster.Member) bool { return m.Name == name })
	if i < 0 {
		return cluster.Member{}, false
	}
	return t.list[i], true
}

// Get returns the node with that name.
func (t *Members) Get(name string) (cluster.Node, bool) {
	member, ok := t.Member(name)
	return member.Node, ok
}

// Require is like [Members.Get], but fails with cluster.ErrUnknownNode.
func (t *Members) Require(name string) (cluster.Node, error) {
	node, ok := t.Get(name)
	if !ok {
		return node, fmt.Errorf("%w %q", cluster.ErrUnknownNode, name)
	}
	return node, nil
}

// All returns all nodes, in the order in which they were added.
func (t *Members) All() []cluster.Node { return t.nodes(func(cluster.Member) bool { return true }) }

// Active returns the nodes that may hold data, in the order in which they were added.
func (t *Members) Active() []cluster.Node {
	return t.nodes(func(m cluster.Member) bool { return m.Membership == cluster.Active })
}

// FailedOver returns the failed-over nodes, in the order in which they were added.
func (t *Members) FailedOver() []cluster.Node {
	return t.nodes(func(m cluster.Member) bool { return m.Membership == cluster.FailedOver })
}

// ByMembership returns the active and the failed-over nodes at one moment. With two calls, a node could be among both, or neither.
func (t *Members) ByMembership() (active, failedOver []cluster.Node) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, m := range t.list {
		switch m.Membership {
		case cluster.Active:
			active = append(active, m.Node)
		case cluster.FailedOver:
			failedOver = append(failedOver, m.Node)
		}
	}
	return active, failedOver
}

func (t *Members) nodes(which func(cluster.Member) bool) []cluster.Node {
	t.mu.RLock()
	defer t.mu.RUnlock()
	var nodes []cluster.Node
	for _, m := range t.list {
		if which(m) {
			nodes = append(nodes, m.Node)
		}
	}
	return nodes
}

// Named looks up nodes by name. It fails if one is unknown.
func (t *Members) Named(names []string) ([]cluster.Node, error) {
	nodes := make([]cluster.Node, len(names))
	for i, name := range names {
		node, err := t.Require(name)
		if err != nil {
			return nil, err
		}
		nodes[i] = node
	}
	return nodes, nil
}

// AgentOf returns the address of a node's agent; ok is false if it has none.
func (t *Members) AgentOf(name string) (addr string, ok bool) {
	node, _, _ := t.find(name)
	return node.Agent, node.Agent != ""
}

// OwnName returns a node's real name, even if it is being tried under a temporary one.
func (t *Members) OwnName(name string) string {
	_, own, _ := t.find(name)
	return own
}

// WithAgents returns the nodes that have agents.
func (t *Members) WithAgents() []cluster.Node {
	return t.nodes(func(m cluster.Member) bool { return m.Agent != "" })
}

// AllWithAgents reports whether every active node has an agent.
func (t *Members) AllWithAgents() bool {
	active := t.Active()
	return len(active) > 0 && !slices.ContainsFunc(active, func(n cluster.Node) bool { return n.Agent == "" })
}

// Directory returns the addresses at which agents reach the nodes' engines.
func (t *Members) Directory() wire.Directory {
	t.mu.RLock()
	defer t.mu.RUnlock()
	d := wire.Directory{Revision: t.revision, Nodes: make([]wire.DirectoryNode, len(t.list))}
	for i, m := range t.list {
		d.Nodes[i] = wire.DirectoryNode{Name: m.Name, Addr: m.SystemAddr()}
	}
	return d
}

// TargetNodes returns the nodes that should hold data: those named, or all active ones if names is empty. It fails if one is
// unknown, and with a *[NotActiveError] if one was failed over.
func (t *Members) TargetNodes(names []string) ([]cluster.Node, error) {
	if len(names) == 0 {
		return t.Active(), nil
	}
	for _, name := range names {
		if m, ok := t.Member(name); ok && m.Membership != cluster.Active {
			return nil, &cluster.NotActiveError{Node: name, Membership: m.Membership}
		}
	}
	return t.Named(names)
}

// Try makes a node reachable until done is called. If the node has a temporary name, own is its real one.
func (t *Members) Try(node cluster.Node, own string) (done func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tried[node.Name] = triedNode{node, own}
	return func() {
		t.mu.Lock()
		delete(t.tried, node.Name)
		t.mu.Unlock()
		t.Changed()
	}
}

// find returns a member, or a node that is being tried.
func (t *Members) find(name string) (node cluster.Node, own string, ok bool) {
	if node, ok = t.Get(name); ok {
		return node, name, true
	}
	t.mu.RLock()
	defer t.mu.RUnlock()
	tried, ok := t.tried[name]
	return tried.Node, tried.own, ok
}

// Endpoint returns the endpoint of a member, or of a node that is being tried.
func (t *Members) Endpoint(name string) (kv.Endpoint, bool) {
	node, _, ok := t.find(name)
	if !ok {
		return kv.Endpoint{}, false
	}
	return t.EndpointOf(node), true
}

// EndpointSource returns a function that returns a node's current endpoint, or its original one once the node has left the cluster.
func (t *Members) EndpointSource(name string) (func() kv.Endpoint, bool) {
	first, ok := t.Endpoint(name)
	return func() kv.Endpoint {
		if now, ok := t.Endpoint(name); ok {
			return now
		}
		return first
	}, ok
}

// RecordFailover marks the nodes as failed over, and records the failover so that it can be resumed. also is nil, or makes another change
// in the same write.
func (t *Members) RecordFailover(ctx context.Context, request cluster.FailoverRequest, also func(*Healing)) error {
	return t.Change(ctx, func(doc *ClusterDocument) error {
		if also != nil {
			also(&doc.Healing)
		}
		for _, name := range request.Nodes {
			i, err := doc.Known(name)
			if err != nil {
				return err
			}
			doc.Members[i].Membership = cluster.FailedOver
			doc.Discard(i, false)
			if request.Who != AutomaticFailover {
				doc.Healing.EndReturn(name)
			}
		}
		doc.Failover = &request
		return nil
	})
}

// AwaitedBy is [Healing.AwaitedBy] for the current members.
func (t *Members) AwaitedBy(doc store.BucketDoc) []string {
	return t.Latest().Healing.AwaitedBy(doc, settings.NamesOf(t.FailedOver()))
}

// AddBack makes a member active. It withdraws the member from a failover that could not be resumed,
// which the next manager would try again.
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
func (t *Members) MayDiscard(nodes []string) bool {
	return slices.ContainsFunc(nodes, func(name string) bool { m, _ := t.Member(name); return m.DiscardDiverged })
}

// EndDiscard withdraws the permission to delete diverged copies, for the buckets that a rebalance has completed. others lists the remaining buckets.
func (t *Members) EndDiscard(ctx context.Context, nodes, buckets, others []string) error {
	return t.Change(ctx, func(doc *ClusterDocument) error {
		for i, m := range doc.Members {
			if !m.DiscardDiverged || !slices.Contains(nodes, m.Name) {
				continue
			}
			for _, bucket := range buckets {
				if at := (discarded{bucket, m.Name}); !slices.Contains(doc.Discarded, at) {
					doc.Discarded = append(slices.Clone(doc.Discarded), at)
				}
			}
			if !slices.ContainsFunc(others, func(bucket string) bool { return !slices.Contains(doc.Discarded, discarded{bucket, m.Name}) }) {
				doc.Discard(i, false)
			}
		}
		return nil
	})
}

// WithdrawDiscard withdraws the permission for all buckets, because the copies have changed since it was given.
func (t *Members) WithdrawDiscard(ctx context.Context, nodes []string) error {
	return t.Change(ctx, func(doc *ClusterDocument) error {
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

// Discarding returns the nodes whose diverged copies of a bucket may be deleted.
func (t *Members) Discarding(ctx context.Context, bucket string) (nodes []string, err error) {
	doc, _, err := t.Read(ctx)
	for _, m := range doc.Members { // including nodes that leave the bucket
		if m.Membership == cluster.Active && m.DiscardDiverged && !slices.Contains(doc.Discarded, discarded{bucket, m.Name}) {
			nodes = append(nodes, m.Name)
		}
	}
	return nodes, err
}

// Load merges the members of the store and of the configuration. Failed-over members stay failed over.
func (t *Members) Load(ctx context.Context, buckets *store.Buckets) error {
	docs, err := buckets.List(ctx)
	if err != nil {
		return err
	}
	var changes []string
	configured := t.All()
	err = t.Change(ctx, func(doc *ClusterDocument) error {
		changes = nil
		for _, member := range doc.Members {
			if err := t.checkEndpoint(member.Node); err != nil {
				return fmt.Errorf("rebalance: %w", &store.CorruptError{Key: ClusterKey, Err: err})
			}
		}
		missing, changed := doc.Diff(configured, t.keepRemoved)
		for _, node := range missing {
			if err := CheckNewName(node.Name); err != nil {
				return fmt.Errorf("rebalance: Config.Nodes: %w", err)
			}
			doc.Members = append(doc.Members, cluster.Member{Node: node, Membership: cluster.Active})
			doc.SetAgent(node.Name, "", node.Agent)
		}
		for _, node := range changed {
			changes = append(changes, fmt.Sprintf("%s: %s %s weight %d %s", node.Name, node.Addr, node.Group, node.Weight, node.Agent))
			i := doc.index(node.Name)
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
			if err := t.checkAgent(member.Node); err != nil {
				return fmt.Errorf("rebalance: %w", err)
			}
		}
		return nil
	})
	if err == nil && len(changes) > 0 {
		t.log.With("part", "orchestrator").Warn("nodes_changed_by_configuration", "nodes", strings.Join(changes, "; "))
	}
	return err
}

// AnnounceMoves gives the maps new revisions if nodes have new addresses, because clients ignore a map with a revision that they
// already have.
func (t *Members) AnnounceMoves(ctx context.Context, buckets *store.Buckets) error {
	doc, _, err := t.Read(ctx)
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
	return t.Change(ctx, func(now *ClusterDocument) error {
		if slices.Equal(now.Members, doc.Members) { // otherwise one may have moved again, which is still to be announced
			now.Moved = lists.Exclude(now.Moved, doc.Moved...)
		}
		return nil
	})
}

// ErrNoNodes means that the cluster has no nodes.
var ErrNoNodes = errors.New("rebalance: Config.Nodes is empty, and the store knows no nodes")

// CheckNewName refuses names with blanks or invisible characters. Names are part of connection names, and engines split requests about
// connections at blanks. Older stores may have such nodes.
func CheckNewName(name string) error {
	switch {
	case strings.ContainsFunc(name, unicode.IsSpace):
		return &cluster.NodeError{Node: name, Err: errors.New("a node's name must not contain blanks")}
	case !utf8.ValidString(name) || strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) }):
		return &cluster.NodeError{Node: fmt.Sprintf("%q", name), Err: errors.New("a node's name must consist of printable characters")}
	}
	return nil
}

// ClientNodes returns the nodes as they are published to clients.
func (t *Members) ClientNodes() []publish.Node {
	t.mu.RLock()
	defer t.mu.RUnlock()
	nodes := make([]publish.Node, len(t.list))
	for i, m := range t.list {
		nodes[i] = publish.Node{Name: m.Name, Addr: m.Addr, External: m.External, Active: m.Membership == cluster.Active}
	}
	return nodes
}
