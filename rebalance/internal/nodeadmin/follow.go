package nodeadmin

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
)

// When machines get their addresses from a pool, member A may restart at the address of member B,
// which is dead or has lost its disk. B's failover needs the replicas on A, but the manager can't
// record A's new address while B has it. To break this deadlock, B is displaced: it gets a
// placeholder address that leads nowhere.

// SilentNodes returns an error for each wanted node that is new or has a new address, and whose
// engine doesn't answer there. It changes no engine, so other operations may run meanwhile.
func (a *Admin) SilentNodes(ctx context.Context, wanted []cluster.Node) (map[string]error, error) {
	var changes addressChanges
	for _, to := range wanted {
		if from, _ := a.Members.Get(to.Name); orchestrator.IsReaddressed(from, to) {
			changes = append(changes, addressChange{from: cluster.Node{Name: to.Name}, to: to})
		}
	}
	if err := a.leadAgents(ctx, changes); err != nil {
		return nil, err
	}
	limited, cancel := trialContext(ctx)
	defer cancel()
	names := changes.names()
	_, silent := engineconn.Each(names, func(name string) (struct{}, error) {
		trial := changes[slices.Index(names, name)].trial()
		// The new address is tried under a temporary node name. Add a suffix, because a concurrent
		// edit that tries the same address would use the same name.
		trial.Name += "?"
		defer a.Members.Try(trial, name)()
		if err := a.Engines.Ping(limited, trial.Name); err != nil {
			return struct{}{}, unreachableError(name, err)
		}
		return struct{}{}, nil
	})
	return silent, context.Cause(ctx)
}

// trialContext returns a context for checking whether nodes answer at their new addresses. Its
// timeout is at most half of the time that ctx has left, so that the caller has time to act on the
// result.
func trialContext(ctx context.Context) (context.Context, context.CancelFunc) {
	timeout := nodes.IdentifyTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	return context.WithTimeout(ctx, timeout)
}

// FollowNodes gives as many members as possible the addresses that they have in the list wanted.
// For each member whose change of address was refused, it returns the reason. A running rebuild or
// failback is stopped to make way for the changes.
func (a *Admin) FollowNodes(ctx context.Context, wanted []cluster.Node) (map[string]error, error) {
	return inTurn(ctx, a.Orchestrator.Urgently, func(ctx context.Context) (map[string]error, error) { return a.followNodes(ctx, wanted) })
}

func (a *Admin) followNodes(ctx context.Context, wanted []cluster.Node) (map[string]error, error) {
	changes := changesTowards(wanted, a.Members.All())
	if err := a.leadAgents(ctx, changes); err != nil {
		return nil, err
	}
	docs, err := a.Buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	refused := map[string]error{}
	for i, err := range a.checkAddressChanges(ctx, changes) {
		if err != nil {
			refused[changes[i].from.Name] = err
		}
	}
	possible := changes.possible(refused, catalog.InMaps(docs, changes.names()), a.Engines.SameEngineError)
	a.withdrawIDs(ctx, slices.DeleteFunc(changes, func(ac addressChange) bool { return refused[ac.from.Name] == nil }))
	if len(possible) == 0 {
		return refused, nil
	}
	edits := map[string]cluster.NodeEdit{}
	for _, ac := range possible {
		edits[ac.from.Name] = cluster.NodeEdit{Addr: ac.to.Addr, Agent: &ac.to.Agent, SystemPort: &ac.to.SystemPort}
	}
	return refused, a.applyAddresses(ctx, docs, possible, edits)
}

// changesTowards returns the changes that would give all members their wanted addresses.
func changesTowards(wanted, members []cluster.Node) (changes addressChanges) {
	for _, from := range members {
		isVacated := slices.ContainsFunc(wanted, func(n cluster.Node) bool { return n.Name != from.Name && n.Addr == from.Addr })
		switch i := slices.IndexFunc(wanted, func(n cluster.Node) bool { return n.Name == from.Name }); {
		case i < 0 && isVacated:
			changes = append(changes, displace(from))
		case i >= 0 && orchestrator.IsReaddressed(from, wanted[i]):
			changes = append(changes, addressChange{from: from, to: wanted[i], isFollowed: true, isVacated: isVacated})
		}
	}
	return changes
}

func displace(from cluster.Node) addressChange {
	to := from
	to.Addr, to.SystemPort = fmt.Sprintf("%08x%s:11210", crc32.ChecksumIEEE([]byte(from.Name)), resolve.Nowhere), 0
	if from.Agent != "" {
		to.Agent = to.Addr
	}
	return addressChange{from: from, to: to, isDisplaced: true}
}

// possible returns the address changes that can be carried out. It omits those of the nodes in the
// first argument, which maps node names to the reasons for refusing them. It may add further
// refusals to that map.
//
// If a node moves to an address that another member still has, the result also moves that member to
// a placeholder address.
func (ac addressChanges) possible(refused map[string]error, withData []string, inUse func(cluster.Node, string) error) addressChanges {
	isAccepted := func(c addressChange) bool { return !c.isDisplaced && refused[c.from.Name] == nil }
	var possible addressChanges
	for _, c := range ac {
		i := slices.IndexFunc(ac, func(other addressChange) bool { return isAccepted(other) && other.to.Addr == c.from.Addr })
		switch {
		case isAccepted(c):
			possible = append(possible, c)
		case i < 0:
		// A node that claims another member's address must prove the claim with its vbucket copies.
		// So refuse the change if the node has no data, but that member has.
		case slices.Contains(withData, c.from.Name) && !slices.Contains(withData, ac[i].from.Name):
			refused[ac[i].from.Name] = inUse(ac[i].to, c.from.Name)
			return ac.possible(refused, withData, inUse) // that node may now be in the way itself
		default:
			possible = append(possible, displace(c.from))
		}
	}
	return possible
}
