package rebalance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
)

// This file checks a configuration before it is written to the store, because a wrong configuration
// could take a working cluster offline. For example, an outdated configuration may list the wrong
// address for a member. The manager would conclude that the member has moved, and make its real
// engine stop serving clients.

// openStore checks the configuration against the store, and returns the store's bucket records. It
// fails if the configuration seems to be meant for another cluster, or gives a new address to a
// member whose engine is still running at the old one.
//
// If config.NodesOnlySeed is set and the cluster has already been set up, openStore clears
// config.Nodes, so that those nodes are ignored.
func openStore(ctx context.Context, config *Config) (*store.Buckets, error) {
	// Without nodes, the caller may only be renaming the cluster. Seeds without a name prove
	// nothing either way: see [owner].
	if len(config.Nodes) > 0 && (config.Name != "" || !config.NodesOnlySeed) {
		if err := nodes.CheckOwner(ctx, config.Store, config.Name, config.Nodes); err != nil {
			return nil, fmt.Errorf("rebalance: %w", err)
		}
	}
	documents, err := store.NewBuckets(ctx, config.Store)
	if err != nil {
		return nil, err
	}
	if config.NodesOnlySeed {
		if untouched, err := store.Untouched(ctx, config.Store); !untouched {
			config.Nodes = nil
			return documents, err
		}
	}
	return documents, checkNewAddresses(ctx, *config, documents)
}

// owner tracks whether the store has been shown to belong to the caller's cluster.
// [Cluster.Reconcile] changes nothing until it has.
//
// [Open] can't simply reject a store whose members don't match the configured seeds, because the
// configuration may be outdated. For example, all nodes may have been replaced while a standby was
// waiting to become the leader.
type owner struct {
	isProved   bool
	configured []Node
	// The field refused lists the nodes on which [Cluster.proveOwner] last failed to find any data
	// of the store's buckets. It won't ask the same nodes again before the time in retry, because
	// asking makes their engines create those buckets.
	refused []Node
	retry   time.Time
}

const ownerRetryInterval = 30 * time.Second

// ownerOf returns the initial [owner] state. The store is accepted as the caller's if its cluster
// name matches config.Name, or if it doesn't describe a cluster yet.
//
// Call ownerOf before the configuration is written to the store, because the two names always match
// afterwards.
func ownerOf(ctx context.Context, config Config) (owner, error) {
	err := nodes.CheckOwner(ctx, config.Store, config.Name, nil)
	if errors.Is(err, ErrForeignStore) {
		return owner{configured: config.Nodes}, nil
	}
	return owner{isProved: true}, err
}

// proveOwner looks for proof that the store belongs to the caller's cluster. Either of these is
// enough:
//
//   - A node in the configuration, or one passed to [Cluster.Reconcile], has the address of a
//     member that counts as evidence: see [Cluster.hasMemberAt].
//   - A node passed to Reconcile holds data of the store's buckets.
//
// A matching node name is no proof, because many clusters have a "kv-0".
//
// If proveOwner finds proof, it sets c.owner.isProved. Otherwise it returns the result that
// Reconcile should report.
func (c *Cluster) proveOwner(ctx context.Context, wanted []Node) (result Reconciliation, err error) {
	o := c.owner
	if o.isProved, err = c.hasMemberAt(ctx, slices.Concat(o.configured, wanted)); o.isProved || err != nil {
		return result, err
	}
	foreign := fmt.Errorf("%w: no configured or wanted node has the address or the data of one of its members. "+
		"If it is the right store, and all its data should move to the wanted nodes, set Config.Name to %q",
		ErrForeignStore, c.nodes.Engines.Identity.Load().Name)
	if slices.Equal(wanted, o.refused) && time.Now().Before(o.retry) {
		return Reconciliation{Loss: foreign}, nil
	}
	hasData, silent, err := c.nodeAdmin.FindData(ctx, wanted)
	if o.isProved = slices.Contains(slices.Collect(maps.Values(hasData)), true); o.isProved || err != nil {
		return result, err
	}
	for _, name := range slices.Sorted(maps.Keys(silent)) {
		result.Waiting = append(result.Waiting, fmt.Sprintf("%s has yet to show that it has this store's data: %v", name, silent[name]))
	}
	if len(silent) == 0 {
		o.refused, o.retry = wanted, time.Now().Add(ownerRetryInterval)
	}
	if len(silent) == 0 || len(hasData) > 0 {
		result.Loss = foreign
	}
	return result, nil
}

// checkSeeds fails with [ErrForeignStore] if [Open] has accepted the store unchecked, and nothing
// shows that it belongs to the caller's cluster. A node that was added to such a store would get
// another cluster's data.
func (c *Cluster) checkSeeds(ctx context.Context) error {
	if !c.config.NodesOnlySeed || len(c.owner.configured) == 0 {
		return nil
	}
	select {
	case c.reconciling <- struct{}{}:
		defer func() { <-c.reconciling }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if c.owner.isProved {
		return nil
	}
	var err error
	if c.owner.isProved, err = c.hasMemberAt(ctx, c.owner.configured); c.owner.isProved || err != nil {
		return err
	}
	return fmt.Errorf("%w: no configured node has the address of one of its members. If it is the right store, set Config.Name to %q",
		ErrForeignStore, c.nodes.Engines.Identity.Load().Name)
}

// hasMemberAt reports whether one of the given nodes has the same address as a member in the store.
// That is evidence that the store belongs to the caller's cluster. If the store has buckets, a
// configured member that none of them uses doesn't count.
func (c *Cluster) hasMemberAt(ctx context.Context, given []Node) (bool, error) {
	docs, err := c.buckets.List(ctx)
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(c.members.All(), func(m Node) bool {
		isUsed := len(docs) == 0 || slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return catalog.Needs(doc, m.Name) })
		// [Open] copies the configured nodes into any store, even the wrong one. So finding such a
		// node among the members proves nothing, unless a bucket uses it.
		counts := isUsed || !slices.Contains(c.members.Latest().Configured, m)
		return counts && slices.ContainsFunc(given, func(n Node) bool { return n.Addr == m.Addr })
	}), nil
}

// checkNewAddresses refuses a configuration that changes a member's address while its engine is
// still running at the old address.
func checkNewAddresses(ctx context.Context, config Config, documents *store.Buckets) error {
	doc, revision, err := catalog.NewMembers(config).Read(ctx)
	if err != nil {
		return err
	}
	_, changed := doc.Diff(config.Nodes, config.KeepRemoved)
	moves := map[Node]string{}
	for _, member := range doc.Members {
		i := slices.IndexFunc(changed, func(n Node) bool { return n.Name == member.Name })
		// Skip a member whose old address is being given to another member, as when two members
		// swap addresses. The janitor handles that case later, by identifying each engine from the
		// vbucket copies that it holds.
		if i >= 0 && !slices.ContainsFunc(changed, func(n Node) bool { return n.Addr == member.Addr }) {
			moves[member.Node] = changed[i].Addr
		}
	}
	if len(moves) == 0 {
		return nil
	}
	// To see whether the old engines are still running, we have to log in to them, which may only
	// be possible through their agents. So set up a temporary manager that knows the stored members
	// and can reach their agents.
	config.Name = ""
	config.Metrics = nil
	config.ActorSystem = nil
	c := newCluster(config, derived{}, documents, (*Cluster).sockets)
	c.members.Follow(doc, revision)
	defer c.leadership.PendingWrites.Wait()
	return errors.Join(c.refuseLiveEngines(ctx, moves), c.system.Close(ctx))
}

// refuseLiveEngines takes a map from members to their proposed new addresses. It fails if the
// engine of one of those members is still running at its old address. It connects to the members'
// agents, but starts no process that could change a node.
func (c *Cluster) refuseLiveEngines(ctx context.Context, moves map[Node]string) error {
	if err := errors.Join(c.nodes.Engines.Load(ctx), c.takeTerm(ctx)); err != nil {
		return err
	}
	root, err := c.system.Start(ctx, supervisor.New(supervisor.Spec{Name: "cluster", Log: c.log, Children: c.router.Children()}))
	if err != nil {
		return err
	}
	var checks task.ErrGroup
	for member, addr := range moves {
		checks.Go(func() error { return c.nodeAdmin.RefuseLiveEngine(ctx, member, addr) })
	}
	defer root.Kill() // otherwise the system's Close could wait for the stop, although ctx has ended
	return errors.Join(checks.Wait(), root.Stop(ctx, actors.Shutdown))
}
