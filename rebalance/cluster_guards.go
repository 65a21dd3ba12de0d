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

// When a member's address changes, the manager demotes the engine at the former address, so that it
// stops serving clients. A configuration that is outdated, or meant for another cluster, could
// therefore take a working cluster offline. This file checks a configuration before it is stored.

// openStore opens the buckets in config.Store, and fails if the configuration and the store don't
// belong together. With NodesOnlySeed, it clears config.Nodes unless the store is new.
func openStore(ctx context.Context, config *Config) (*store.Buckets, error) {
	if config.Name != "" && len(config.Nodes) > 0 { // otherwise the caller may only be renaming the cluster, or adding nodes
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

// owner tracks whether the store is proved to belong to the caller's cluster. [Cluster.Reconcile]
// takes no step without that proof. [Open] can't insist on the proof, because all the nodes in a
// standby's configuration may have been replaced by the time that it leads.
type owner struct {
	isProved   bool
	configured []Node
	// refused is the last list of wanted nodes in which no node turned out to have the store's
	// data. Looking for the data creates buckets on those nodes, so the same list isn't checked
	// again before the time in the field retry.
	refused []Node
	retry   time.Time
}

const ownerRetryInterval = 30 * time.Second

// ownerOf checks whether the configured name proves that the store is the caller's. It must be
// called before the configuration is stored, because the stored name would then always match.
func ownerOf(ctx context.Context, config Config) (owner, error) {
	err := nodes.CheckOwner(ctx, config.Store, config.Name, nil)
	if errors.Is(err, ErrForeignStore) {
		return owner{configured: config.Nodes}, nil
	}
	return owner{isProved: true}, err
}

// proveOwner sets c.owner.isProved if it can, and otherwise returns what [Cluster.Reconcile] should
// report. Node names are no proof, because many clusters have a "kv-0".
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
	hasData, silent, err := c.control.FindData(ctx, wanted)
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

// hasMemberAt reports whether a member has the address of one of the given nodes. It ignores
// members that no bucket uses and that come from the configuration. [Open] may just have added
// those members, so their addresses prove nothing.
func (c *Cluster) hasMemberAt(ctx context.Context, given []Node) (bool, error) {
	docs, err := c.buckets.List(ctx)
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(c.members.All(), func(m Node) bool {
		isUsed := len(docs) == 0 || slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return catalog.Needs(doc, m.Name) })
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
		// If members swap addresses, the janitor tells their engines apart by their copies.
		if i >= 0 && !slices.ContainsFunc(changed, func(n Node) bool { return n.Addr == member.Addr }) {
			moves[member.Node] = changed[i].Addr
		}
	}
	if len(moves) == 0 {
		return nil
	}
	// It may be that only the agents can log in to the engines, so the check needs a temporary
	// manager that knows the stored members.
	config.Name = ""
	config.Metrics = nil
	config.ActorSystem = nil
	c := newCluster(config, documents, (*Cluster).sockets)
	c.members.Follow(doc, revision)
	defer c.leadership.PendingWrites.Wait()
	return errors.Join(c.refuseLiveEngines(ctx, moves), c.system.Close(ctx))
}

// refuseLiveEngines fails if a member's new address would leave its engine running at the old one.
// moves maps members to their new addresses. It connects to the members' agents, but starts no
// process that could change a node.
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
		checks.Go(func() error { return c.control.RefuseLiveEngine(ctx, member, addr) })
	}
	return errors.Join(checks.Wait(), root.Stop(ctx, actors.Shutdown))
}
