package nodes

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Several addresses can lead to one KV engine, and several managers can use it. To notice that, each engine is given an identity. It is stored with
// the list of nodes that the engine gives to clients without a bucket. It is lost when the engine restarts, which then gets a new one.

// knownIdentity is a cluster's identity as it is stored.
type knownIdentity struct {
	cluster.ClusterIdentity
	// Former are the UUIDs of clusters whose engines were taken over by an adoption, and FormerNodes the members at that time. A member
	// that did not answer then still has its old UUID. On any other node, such a UUID means that the old cluster is still in use.
	Former      []string `json:"former,omitempty"`
	FormerNodes []string `json:"former_nodes,omitempty"`
}

// IdentifyTimeout is the timeout for asking an engine which cluster it belongs to.
const IdentifyTimeout = 5 * time.Second

// Engines tracks which KV engine is behind each member's name, and which cluster it belongs to. Its methods may be called from any
// goroutine.
type Engines struct {
	members   *catalog.Members
	store     store.Store
	name      string
	listLocks *enginecmd.KeyedLock
	hangUp    func(node string)
	send      enginecmd.Send
	log       *slog.Logger

	// Identity is the cluster's own.
	Identity atomic.Pointer[knownIdentity]

	mu   sync.Mutex
	seen map[string]SeenEngine
	// overtaken has, by node, the cluster that its remote agent may leave to join ours. It is kept until the adoption is complete.
	overtaken map[string]string
}

// SeenEngine is the last answer of the engine at a member's address.
type SeenEngine struct {
	addr, Engine string
	Taken        *cluster.NodeTakenError
	// Listed means that the engine has been given a list of nodes, and not just an identity: it has been used as a member.
	Listed bool
	// alone lists the buckets that the engine has served without a manager since it started.
	alone []string
}

// Forget drops the last answer of a former member and closes its connections.
func (g *Engines) Forget(name string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.seen, name)
	g.hangUp(name)
}

func (g *Engines) note(name string, seen SeenEngine) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.seen[name] = seen
}

// LastSeen returns the last answer from a node's engine.
func (g *Engines) LastSeen(node cluster.Node) (SeenEngine, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	seen, ok := g.seen[node.Name]
	return seen, ok && seen.addr == node.Addr
}

// meetAgain identifies an engine that may have restarted, and returns an error if it is not exclusively ours.
func (g *Engines) meetAgain(ctx context.Context, name string) error {
	node, ok := g.members.Get(name)
	if !ok {
		return fmt.Errorf("%w %q", cluster.ErrUnknownNode, name)
	}
	if _, err := g.Identify(ctx, node); err != nil {
		return err
	}
	return g.problem(name)
}

// IdentifyAll asks all members' engines for their identity, and gives one to those without.
func (g *Engines) IdentifyAll(ctx context.Context) {
	nodes := g.members.All()
	given := g.meetAll(ctx, nodes)
	g.meetAll(ctx, given) // if two names lead to one engine, it was given two identities and kept the last
}

// meetAll asks several engines at once, and returns those that were given an identity.
func (g *Engines) meetAll(ctx context.Context, nodes []cluster.Node) (given []cluster.Node) {
	byName := map[string]cluster.Node{}
	for _, node := range nodes {
		byName[node.Name] = node
	}
	answers, _ := engineconn.OnNodes(settings.NamesOf(nodes), "identifying", func(name string) (bool, error) { return g.Identify(ctx, byName[name]) })
	for _, name := range slices.Sorted(maps.Keys(answers)) {
		if answers[name] {
			given = append(given, byName[name])
		}
	}
	return given
}

// Identify asks one engine and notes the answer for [Engines.problem]. It returns an error if the engine did not answer.
func (g *Engines) Identify(ctx context.Context, node cluster.Node) (given bool, err error) {
	return g.meetAs(ctx, node, false)
}

// meetAs is Identify, but with claim it also takes over an engine from another cluster.
func (g *Engines) meetAs(ctx context.Context, node cluster.Node, claim bool) (given bool, err error) {
	return workercmd.WithTimeout(ctx, IdentifyTimeout, func(ctx context.Context) (bool, error) {
		done, err := g.listLocks.Take(ctx, publish.NodeList, node.Name)
		if err != nil {
			return false, err
		}
		defer done()
		list, err := publish.ReadList(ctx, g.send, node.Name)
		if err != nil {
			return false, err
		}
		seen := SeenEngine{addr: node.Addr, Engine: list.Engine, Listed: len(list.NodesExt) > 0, alone: list.Standalone}
		if seen.Taken = g.foreign(node.Name, list.Identity); seen.Taken != nil && claim {
			seen.Taken = nil // it keeps its engine ID
		}
		if seen.Taken == nil && !list.Refused {
			if given, err = list.Introduce(ctx, g.introduction()); err != nil {
				return false, err
			}
			seen.Engine = list.Engine
		}
		g.note(node.Name, seen)
		return given, nil
	})
}

// introduction returns a new identity for an engine that has none.
func (g *Engines) introduction() publish.Identity {
	mine := g.Identity.Load()
	return publish.Identity{ClusterUUID: mine.UUID, ClusterName: mine.Name, Engine: NewUUID()}
}

// foreign returns an error if an identity is another cluster's.
func (g *Engines) foreign(node string, is publish.Identity) *cluster.NodeTakenError {
	mine := g.Identity.Load()
	former := slices.Contains(mine.Former, is.ClusterUUID) && slices.Contains(mine.FormerNodes, node)
	if is.ClusterUUID == "" || is.ClusterUUID == mine.UUID || former {
		return nil
	}
	return &cluster.NodeTakenError{Node: node, Cluster: is.ClusterName, UUID: is.ClusterUUID}
}

// problem returns why a member's engine is not exclusively ours: a *[cluster.NodeTakenError], a *[cluster.TwoNamesError], or
// errNotIdentified if it has not answered yet.
func (g *Engines) problem(name string) error {
	node, ok := g.members.Get(name)
	if !ok {
		return fmt.Errorf("%w %q", cluster.ErrUnknownNode, name)
	}
	seen, ok := g.LastSeen(node)
	switch {
	case !ok:
		return errNotIdentified
	case seen.Taken != nil:
		return seen.Taken
	}
	if names := g.NamesOf(seen.Engine); len(names) > 1 {
		return &cluster.TwoNamesError{Nodes: names}
	}
	return nil
}

// StandaloneBuckets lists the buckets that these nodes have served without a manager since they started, sorted.
func (g *Engines) StandaloneBuckets(nodes ...string) (buckets []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, node := range nodes {
		if seen := g.seen[node]; seen.Taken == nil {
			buckets = append(buckets, seen.alone...)
		}
	}
	slices.Sort(buckets)
	return slices.Compact(buckets)
}

// NamesOf lists the members whose addresses lead to this engine, failed-over ones last.
func (g *Engines) NamesOf(engine string) (names []string) {
	if engine == "" {
		return nil
	}
	for _, node := range slices.Concat(g.members.ByMembership()) {
		if seen, ok := g.LastSeen(node); ok && seen.Engine == engine {
			names = append(names, node.Name)
		}
	}
	return names
}

// Release removes our identity from the engine of a node that is being removed, so that another cluster can use it. If the
// engine does not answer, it keeps the identity until it restarts.
func (g *Engines) Release(ctx context.Context, node cluster.Node) {
	name := node.Name
	_, err := workercmd.WithTimeout(ctx, IdentifyTimeout, func(ctx context.Context) (struct{}, error) {
		done, err := g.listLocks.Take(ctx, publish.NodeList, name)
		if err != nil {
			return struct{}{}, err
		}
		defer done()
		list, err := publish.ReadList(ctx, g.send, node.Name)
		if err != nil || list.Engine == "" || g.foreign(name, list.Identity) != nil {
			return struct{}{}, err
		}
		return struct{}{}, list.ClearIdentity(ctx)
	})
	if err != nil {
		g.log.With("part", "orchestrator").Info("node_keeps_identity", "node", name, "err", err)
	}
}

// Load reads the cluster's identity from the store, or creates it.
func (g *Engines) Load(ctx context.Context) error {
	for {
		value, revision, err := g.store.Get(ctx, identityKey)
		if err != nil && !errors.Is(err, store.ErrNotFound) {
			return err
		}
		is := knownIdentity{ClusterIdentity: cluster.ClusterIdentity{UUID: NewUUID()}}
		if err == nil {
			if err := json.Unmarshal(value, &is); err != nil {
				return &store.CorruptError{Key: identityKey, Err: err}
			}
		}
		was := is.ClusterIdentity
		if g.name != "" {
			is.Name = g.name
		}
		if is.Name == "" {
			is.Name = "cluster-" + is.UUID[:min(8, len(is.UUID))]
		}
		if revision == 0 || is.ClusterIdentity != was {
			if value, err = json.Marshal(is); err != nil {
				return err
			}
			_, err := g.store.CompareAndSet(ctx, identityKey, value, revision)
			if errors.Is(err, store.ErrConflict) {
				continue
			}
			if err != nil {
				return err
			}
		}
		g.Identity.Store(&is)
		return nil
	}
}

// Claim takes over the members' engines under a new cluster UUID. Any other manager that uses them, even one with a copy of our store, then
// sees that they no longer belong to it and leaves them alone.
func (g *Engines) Claim(ctx context.Context, except []string) error {
	_, revision, err := g.store.Get(ctx, identityKey)
	if err != nil {
		return err
	}
	members := settings.NamesOf(g.members.All())
	nodes := lists.Exclude(members, except...)
	was := g.Identity.Load()
	is := knownIdentity{
		ClusterIdentity: cluster.ClusterIdentity{UUID: NewUUID(), Name: was.Name},
		Former:          lists.Union(was.Former, []string{was.UUID}), FormerNodes: members,
	}
	for _, name := range nodes {
		err := g.problem(name)
		if errors.Is(err, errNotIdentified) {
			err = g.meetAgain(ctx, name)
		}
		var taken *cluster.NodeTakenError
		if errors.As(err, &taken) {
			is.Former = lists.Union(is.Former, []string{taken.UUID})
		}
	}
	value, err := json.Marshal(is)
	if err != nil {
		return err
	}
	if _, err := g.store.CompareAndSet(ctx, identityKey, value, revision); err != nil {
		return err
	}
	g.Identity.Store(&is)
	_, err = engineconn.OnNodes(nodes, "taking the node", func(name string) (bool, error) {
		node, _ := g.members.Get(name)
		return g.meetAs(ctx, node, true)
	})
	return err
}

// overtakePause is the time between two checks whether an agent has joined our cluster.
const overtakePause = 100 * time.Millisecond

// TakeOverAgents moves the members' remote agents from other clusters to ours. Until then they refuse our requests, so we can't see what their nodes have.
func (g *Engines) TakeOverAgents(ctx context.Context, nodes []string) {
	_, _ = engineconn.OnNodes(nodes, "overtaking", func(name string) (struct{}, error) {
		return workercmd.WithTimeout(ctx, IdentifyTimeout, func(ctx context.Context) (struct{}, error) {
			for {
				var taken *cluster.NodeTakenError
				err := g.meetAgain(ctx, name)
				if _, remote := g.members.AgentOf(name); !remote || !errors.As(err, &taken) || taken.Cluster != "" {
					return struct{}{}, err
				}
				g.mu.Lock()
				g.overtaken[name] = taken.UUID
				g.mu.Unlock()
				select {
				case <-time.After(overtakePause):
				case <-ctx.Done():
					return struct{}{}, err
				}
			}
		})
	})
}

// Former returns the clusters that a node was taken over from. Its agent may still belong to one of them.
func (g *Engines) Former(node string) (clusters []string) {
	if mine := g.Identity.Load(); slices.Contains(mine.FormerNodes, node) {
		clusters = slices.Clone(mine.Former)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if last := g.overtaken[node]; last != "" {
		clusters = lists.Union(clusters, []string{last})
	}
	return clusters
}

// identityKey is the store's key for the cluster's identity.
const identityKey = "identity"

// CheckNew refuses a new node if its engine is already a member, or belongs to another cluster. If the engine does not answer, this is
// checked later. also is a further check for nodes that pass.
func (g *Engines) CheckNew(ctx context.Context, node cluster.Node, also func(ctx context.Context, node cluster.Node) error) error {
	members := slices.Concat(g.members.ByMembership())
	for _, known := range members {
		if known.Addr == node.Addr {
			return g.SameEngineError(node, known.Name)
		}
	}
	_, _ = workercmd.WithTimeout(ctx, IdentifyTimeout/2, func(ctx context.Context) (struct{}, error) {
		g.IdentifyAll(ctx) // a member that has lost its identity would look like a new engine
		return struct{}{}, nil
	})
	defer g.members.Try(node, node.Name)()
	if _, err := g.Identify(ctx, node); err != nil {
		g.Forget(node.Name)
		return nil // nodes can be added before they run
	}
	seen, _ := g.LastSeen(node)
	var err error
	if seen.Taken != nil {
		// A manager that has lost its store needs all nodes of the old cluster to adopt a bucket. Until then they are left alone.
		if slices.ContainsFunc(members, func(known cluster.Node) bool {
			is, ok := g.LastSeen(known)
			return ok && is.Taken != nil && is.Taken.UUID == seen.Taken.UUID
		}) {
			return nil
		}
		err = seen.Taken
	} else if names := g.NamesOf(seen.Engine); len(names) > 0 {
		err = g.SameEngineError(node, names[0])
	} else if err = also(ctx, node); err != nil {
		g.Release(ctx, node)
	}
	if err != nil {
		g.Forget(node.Name)
	}
	return err
}

// SameEngineError returns the error for a node whose engine is already a member under another name.
func (g *Engines) SameEngineError(node cluster.Node, member string) error {
	known, _ := g.members.Member(member)
	return &cluster.SameEngineError{Node: node.Name, Member: known}
}

// RandomHex returns the given number of random bytes in hexadecimal.
func RandomHex(bytes int) string {
	id := make([]byte, bytes)
	_, _ = rand.Read(id) // it never fails
	return hex.EncodeToString(id)
}

// NewUUID returns a random UUID for a bucket, a cluster or an engine.
func NewUUID() string { return RandomHex(16) }
