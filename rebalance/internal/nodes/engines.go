package nodes

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Two addresses can lead to the same KV engine, and two managers might use the same engine. To
// detect both cases, the manager gives each engine an identity, which consists of a UUID for the
// engine and the UUID and name of the cluster.
//
// The identity is stored on the engine itself. Every engine keeps a list of the cluster's nodes,
// for clients that haven't selected a bucket, and the manager adds the identity to that list. An
// engine forgets the list when it restarts, so a restarted engine gets a new identity.

// knownIdentity is a cluster's identity as it is stored, together with the UUIDs that
// [Engines.Claim] has replaced.
type knownIdentity struct {
	cluster.ClusterIdentity
	// Former lists the cluster UUIDs that [Engines.Claim] has replaced, and FormerNodes lists the
	// members at that time.
	//
	// A member that was down then still has an old UUID, so old UUIDs are accepted on those nodes.
	// Any other node with an old UUID counts as part of another cluster.
	Former      []string `json:"former,omitempty"`
	FormerNodes []string `json:"former_nodes,omitempty"`
}

// IdentifyTimeout is the timeout for asking an engine which cluster it belongs to.
const IdentifyTimeout = 5 * time.Second

// Engines tracks which KV engine is behind each member's name, and which cluster it belongs to. Its
// methods may be called from any goroutine.
type Engines struct {
	members   *catalog.Members
	store     store.Store
	name      string
	listLocks *enginecmd.KeyedLock
	nodeList  func(context.Context) ([]byte, error)
	hangUp    func(node string)
	send      enginecmd.Send
	log       *slog.Logger

	// Identity is this cluster's identity.
	Identity atomic.Pointer[knownIdentity]

	mu   sync.Mutex
	seen map[string]SeenEngine
	// The map leaving holds, by node name, the UUID of the cluster that the node's remote agent is
	// allowed to leave in order to join ours. [Engines.TakeOverAgents] adds the entries.
	leaving map[string]string
}

// SeenEngine is what the engine at a member's address last reported about its identity.
type SeenEngine struct {
	addr, Engine string
	Taken        *cluster.NodeTakenError
	// Listed is true if a manager has sent the engine a list of its cluster's nodes, which shows
	// that the engine has been in use.
	Listed bool
	// standalone lists the buckets that the engine has served without a manager since it started.
	standalone []string
}

// Forget drops the cached identity of a former member's engine, and closes the connections to it.
func (e *Engines) Forget(name string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.seen, name)
	e.hangUp(name)
}

// Readdress calls the given function to change the nodes' addresses, and then forgets the engines
// at the old addresses.
//
// Meanwhile it blocks all edits of the identities that are stored on those engines. Otherwise an
// edit could read an identity at the old address and write it at the new one, so that two engines
// would share it.
func (e *Engines) Readdress(ctx context.Context, nodes []string, save func() error) error {
	for _, node := range slices.Compact(slices.Sorted(slices.Values(nodes))) {
		unlock, err := e.listLocks.Take(ctx, publish.NodeList, node)
		if err != nil {
			return err
		}
		defer unlock()
	}
	if err := save(); err != nil {
		return err
	}
	for _, node := range nodes {
		e.Forget(node)
	}
	return nil
}

// LastSeen returns the last answer from a node's engine.
func (e *Engines) LastSeen(node cluster.Node) (SeenEngine, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	seen, ok := e.seen[node.Name]
	return seen, ok && seen.addr == node.Addr
}

// verify asks a member's engine for its identity again, since the engine may have restarted. It
// returns an error if the engine belongs to another cluster, or is shared by two members.
func (e *Engines) verify(ctx context.Context, name string) error {
	node, err := e.members.Require(name)
	if err != nil {
		return err
	}
	if _, err := e.Identify(ctx, node); err != nil {
		return err
	}
	return e.problem(name)
}

// IdentifyAll asks all members' engines for their identity, and gives one to those without.
func (e *Engines) IdentifyAll(ctx context.Context, except ...string) {
	given := e.identifyEach(ctx, slices.DeleteFunc(e.members.All(), func(n cluster.Node) bool { return slices.Contains(except, n.Name) }))
	e.identifyEach(ctx, given) // if two names lead to one engine, it was given two identities and kept the last
}

// identifyEach identifies the engines of nodes in parallel, and returns the nodes whose engines
// were given a new identity.
func (e *Engines) identifyEach(ctx context.Context, nodes []cluster.Node) []cluster.Node {
	names := settings.NamesOf(nodes)
	given, _ := engineconn.Each(names, func(name string) (bool, error) { return e.Identify(ctx, nodes[slices.Index(names, name)]) })
	return slices.DeleteFunc(slices.Clone(nodes), func(node cluster.Node) bool { return !given[node.Name] })
}

// Identify asks a node's engine for its identity, and records the answer for [Engines.problem]. If
// the engine has no identity yet, Identify assigns one and returns true. It returns an error if the
// engine does not answer.
func (e *Engines) Identify(ctx context.Context, node cluster.Node) (given bool, err error) {
	return e.identify(ctx, node, false)
}

// Ping returns an error if a node's engine doesn't answer. It changes nothing.
func (e *Engines) Ping(ctx context.Context, node string) error {
	return e.editList(ctx, node, func(context.Context, *publish.List) error { return nil })
}

// RefuseForeign is like Ping, but also fails with a *[cluster.NodeTakenError] for another cluster's
// engine.
func (e *Engines) RefuseForeign(ctx context.Context, node string) error {
	return e.editList(ctx, node, func(_ context.Context, list *publish.List) error {
		if taken := e.checkNotForeign(node, list.Identity); taken != nil {
			return taken
		}
		return nil
	})
}

// identify implements [Engines.Identify]. If claim is true, it also takes over an engine that
// belongs to another cluster, unless Couchbase Server manages that engine.
func (e *Engines) identify(ctx context.Context, node cluster.Node, claim bool) (given bool, err error) {
	err = e.editList(ctx, node.Name, func(ctx context.Context, list *publish.List) error {
		seen := SeenEngine{addr: node.Addr, Engine: list.Engine, Listed: list.IsPublished(), standalone: list.Standalone}
		if !claim || list.IsCouchbaseServer() { // a claimed engine keeps its engine ID
			seen.Taken = e.checkNotForeign(node.Name, list.Identity)
		}
		if seen.Taken == nil && !list.Refused {
			mine := e.Identity.Load()
			isNew, err := list.Introduce(ctx,
				publish.Identity{ClusterUUID: mine.UUID, ClusterName: mine.Name, Engine: NewUUID()}, e.nodeList)
			if err != nil {
				return err
			}
			given, seen.Engine = isNew, list.Engine
		}
		e.mu.Lock()
		defer e.mu.Unlock()
		e.seen[node.Name] = seen
		return nil
	})
	return given, err
}

// editList reads an engine's list of nodes, which includes the engine's identity, and calls edit
// while holding the lock for that list.
func (e *Engines) editList(ctx context.Context, node string, edit func(context.Context, *publish.List) error) error {
	ctx, cancel := context.WithTimeout(ctx, IdentifyTimeout)
	defer cancel()
	done, err := e.listLocks.Take(ctx, publish.NodeList, node)
	if err != nil {
		return err
	}
	defer done()
	list, err := publish.ReadList(ctx, e.send, node)
	if err != nil {
		return err
	}
	return edit(ctx, &list)
}

// checkNotForeign returns an error if an identity is another cluster's.
func (e *Engines) checkNotForeign(node string, identity publish.Identity) *cluster.NodeTakenError {
	if identity.IsCouchbaseServer() {
		return &cluster.NodeTakenError{Node: node, Cluster: identity.ClusterName, UUID: identity.ClusterUUID, CouchbaseServer: true}
	}
	mine := e.Identity.Load()
	former := slices.Contains(mine.Former, identity.ClusterUUID) && slices.Contains(mine.FormerNodes, node)
	if identity.ClusterUUID == "" || identity.ClusterUUID == mine.UUID || former {
		return nil
	}
	return &cluster.NodeTakenError{Node: node, Cluster: identity.ClusterName, UUID: identity.ClusterUUID}
}

// problem returns why a member's engine is not exclusively ours: a *[cluster.NodeTakenError], a
// *[cluster.TwoNamesError], or errNotIdentified if it has not answered yet.
func (e *Engines) problem(name string) error {
	node, err := e.members.Require(name)
	if err != nil {
		return err
	}
	seen, ok := e.LastSeen(node)
	switch {
	case !ok:
		return errNotIdentified
	case seen.Taken != nil:
		return seen.Taken
	}
	if names := e.NamesOf(seen.Engine); len(names) > 1 {
		return &cluster.TwoNamesError{Nodes: names}
	}
	return nil
}

// StandaloneBuckets returns the sorted names of the buckets that the given nodes have served on
// their own, without a manager, since they last started.
func (e *Engines) StandaloneBuckets(nodes ...string) (buckets []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, node := range nodes {
		if seen := e.seen[node]; seen.Taken == nil {
			buckets = append(buckets, seen.standalone...)
		}
	}
	slices.Sort(buckets)
	return slices.Compact(buckets)
}

// NamesOf lists the members whose addresses lead to this engine, failed-over ones last.
func (e *Engines) NamesOf(engine string) (names []string) {
	if engine == "" {
		return nil
	}
	for _, node := range slices.Concat(e.members.ByMembership()) {
		if seen, ok := e.LastSeen(node); ok && seen.Engine == engine {
			names = append(names, node.Name)
		}
	}
	return names
}

// Release clears the mark that ties a node's engine to this cluster, so that another cluster can
// use the engine after the node's removal. An engine that doesn't answer keeps the mark until it
// restarts.
func (e *Engines) Release(ctx context.Context, node cluster.Node) {
	err := e.editList(ctx, node.Name, func(ctx context.Context, list *publish.List) error {
		if list.Engine != "" && e.checkNotForeign(node.Name, list.Identity) == nil {
			return list.ClearIdentity(ctx)
		}
		return nil
	})
	if err != nil {
		e.log.With("part", "orchestrator").Info("node_keeps_identity", "node", node.Name, "err", err)
	}
}

// Load reads the cluster's identity from the store, or creates it.
func (e *Engines) Load(ctx context.Context) error {
	known, _, err := storedIdentity(e.store).Update(ctx, func(known *knownIdentity, _ uint64) (record.Outcome, error) {
		was := known.Name
		known.UUID = cmp.Or(known.UUID, NewUUID())
		known.Name = cmp.Or(e.name, was, "cluster-"+known.UUID[:min(8, len(known.UUID))])
		if known.Name == was {
			return record.Leave, nil
		}
		if err := settings.CheckClusterName(known.Name); err != nil {
			return record.Leave, fmt.Errorf("rebalance: Config.Name: %w", err)
		}
		return record.Put, nil
	})
	if err == nil {
		e.Identity.Store(&known)
	}
	return err
}

func storedIdentity(s store.Store) record.Record[knownIdentity] {
	return record.At[knownIdentity](s, record.Identity)
}

// RefuseCouchbaseServer returns an error if Couchbase Server manages any of the nodes that answer.
// Unlike our own managers, Couchbase Server would keep using the engines after [Engines.Claim] has
// taken them over. Nothing is changed.
func (e *Engines) RefuseCouchbaseServer(ctx context.Context, nodes []string) error {
	ctx, cancel := context.WithTimeout(ctx, IdentifyTimeout)
	defer cancel()
	answers, _ := engineconn.Each(nodes, func(node string) (publish.List, error) { return publish.ReadList(ctx, e.send, node) })
	for _, node := range nodes {
		if identity := answers[node].Identity; identity.IsCouchbaseServer() {
			return e.checkNotForeign(node, identity)
		}
	}
	return nil
}

// Claim takes over the engines of all members except the given ones, under a new cluster UUID. Any
// other manager, even one with a copy of our store, then sees that the engines are no longer its
// own, and leaves them alone.
func (e *Engines) Claim(ctx context.Context, except []string) error {
	_, revision, err := storedIdentity(e.store).Read(ctx)
	if err != nil {
		return err
	}
	members := settings.NamesOf(e.members.All())
	nodes := lists.Exclude(members, except...)
	was := e.Identity.Load()
	known := knownIdentity{
		UUID: NewUUID(), Name: was.Name,
		Former: lists.Union(was.Former, []string{was.UUID}), FormerNodes: members,
	}
	for _, name := range nodes {
		err := e.problem(name)
		if errors.Is(err, errNotIdentified) {
			err = e.verify(ctx, name)
		}
		if taken, ok := errors.AsType[*cluster.NodeTakenError](err); ok {
			known.Former = lists.Union(known.Former, []string{taken.UUID})
		}
	}
	if _, err := storedIdentity(e.store).Write(ctx, known, revision); err != nil {
		return err
	}
	e.Identity.Store(&known)
	_, err = engineconn.OnNodes(nodes, "taking the node", func(name string) (bool, error) {
		node, _ := e.members.Get(name)
		return e.identify(ctx, node, true)
	})
	return err
}

// takeOverInterval is the time between two checks whether an agent has joined our cluster.
const takeOverInterval = 100 * time.Millisecond

// TakeOverAgents moves the members' remote agents from other clusters to ours. Until then they
// refuse our requests, so we can't see what their nodes have.
func (e *Engines) TakeOverAgents(ctx context.Context, nodes []string) {
	var all task.Group
	for _, name := range nodes {
		all.Go(func() { e.takeOverAgent(ctx, name) })
	}
	all.Wait()
}

func (e *Engines) takeOverAgent(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, IdentifyTimeout)
	defer cancel()
	for again := true; again; again = timing.Sleep(ctx, takeOverInterval) {
		taken, isTaken := errors.AsType[*cluster.NodeTakenError](e.verify(ctx, name))
		if _, remote := e.members.AgentOf(name); !remote || !isTaken || taken.Cluster != "" {
			return
		}
		e.mu.Lock()
		e.leaving[name] = taken.UUID
		e.mu.Unlock()
	}
}

// Former returns the UUIDs of the clusters that a node may have belonged to before an adoption made
// it part of this cluster. The node's agent may still belong to one of those clusters.
func (e *Engines) Former(node string) (clusters []string) {
	if mine := e.Identity.Load(); slices.Contains(mine.FormerNodes, node) {
		clusters = slices.Clone(mine.Former)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if last := e.leaving[node]; last != "" {
		clusters = lists.Union(clusters, []string{last})
	}
	return clusters
}

// CheckNew refuses a new node if its engine is already a member, or belongs to another cluster. If
// the node passes these checks, CheckNew calls the function in its last parameter, which may refuse
// the node for other reasons.
//
// If the engine does not answer, the node is accepted, and the engine's identity is checked later.
func (e *Engines) CheckNew(ctx context.Context, node cluster.Node, also func(ctx context.Context, node cluster.Node) error) error {
	members := slices.Concat(e.members.ByMembership())
	for _, known := range members {
		if known.Addr == node.Addr {
			return e.SameEngineError(node, known.Name)
		}
	}
	limited, cancel := context.WithTimeout(ctx, IdentifyTimeout/2)
	defer cancel()
	e.IdentifyAll(limited) // a member that has lost its identity would look like a new engine
	defer e.members.Try(node, node.Name)()
	if _, err := e.Identify(ctx, node); err != nil {
		e.Forget(node.Name)
		return nil // nodes can be added before they run
	}
	seen, _ := e.LastSeen(node)
	var err error
	if seen.Taken != nil {
		// The engine belongs to another cluster. Accept it if one of our members belongs to that
		// cluster too. This lets a manager that has lost its store add the remaining nodes of its
		// old cluster.
		if !seen.Taken.CouchbaseServer && slices.ContainsFunc(members, func(known cluster.Node) bool {
			engine, ok := e.LastSeen(known)
			return ok && engine.Taken != nil && engine.Taken.UUID == seen.Taken.UUID
		}) {
			return nil
		}
		err = seen.Taken
	} else if names := e.NamesOf(seen.Engine); len(names) > 0 {
		err = e.SameEngineError(node, names[0])
	} else if err = also(ctx, node); err != nil {
		e.Release(ctx, node)
	}
	if err != nil {
		e.Forget(node.Name)
	}
	return err
}

// SameEngineError returns the error for a node whose engine is already a member under another name.
func (e *Engines) SameEngineError(node cluster.Node, member string) error {
	known, _ := e.members.Member(member)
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

// CheckOwner refuses a store that seems to belong to another cluster: the store and the
// configuration have different cluster names, and have no node in common. It changes nothing.
//
// Many clusters have a node "n0", so nodes are compared by their addresses.
func CheckOwner(ctx context.Context, s store.Store, name string, configured []cluster.Node) error {
	known, _, identityErr := storedIdentity(s).Read(ctx)
	doc, _, documentErr := record.At[catalog.ClusterDocument](s, record.Cluster).Read(ctx)
	switch err := cmp.Or(identityErr, documentErr); {
	case errors.As(err, new(*store.CorruptError)):
		return nil // opening the cluster says what is wrong with the store
	case err != nil:
		return err
	}
	stored := doc.Configured
	for _, m := range doc.Members {
		stored = append(stored, m.Node)
	}
	if len(stored) == 0 || known.Name == "" || known.Name == name {
		return nil
	}
	for _, n := range configured {
		if slices.ContainsFunc(stored, func(has cluster.Node) bool { return has.Addr == n.Addr }) {
			return nil
		}
	}
	return fmt.Errorf("%w: that cluster is named %q and has nodes such as %s (%s), "+
		"but the configuration has neither this name nor these nodes. "+
		"Check the store's path or etcd prefix; if this is the right store, set `name: %[2]q` in the configuration",
		cluster.ErrForeignStore, known.Name, stored[len(stored)-1].Name, stored[len(stored)-1].Addr)
}
