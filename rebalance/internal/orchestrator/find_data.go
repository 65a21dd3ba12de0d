package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file checks whether a store belongs to the nodes that a caller has named. Usually a matching
// address proves that. But if all addresses have changed, only the nodes' data can prove it.
// Another cluster may have the same node names, buckets and maps. It can't have the same failover
// logs, because the UUIDs in those logs are random.

// FindData checks whether the wanted nodes have the data of the members with the same names. It
// skips wanted nodes whose names no member has. The first result has the answers, by node. The
// second has an error for each node that can't be checked yet.
//
// A node that doesn't have the data isn't claimed for this cluster, so it can still join another
// one.
func (c *Control) FindData(ctx context.Context, wanted []cluster.Node) (hasData map[string]bool, silent map[string]error, err error) {
	var changes addressChanges
	for _, to := range wanted {
		if from, isMember := c.Members.Get(to.Name); isMember {
			changes = append(changes, addressChange{from: from, to: to})
		}
	}
	if err := c.leadAgents(ctx, changes); err != nil {
		return nil, nil, err
	}
	names := changes.names()
	hasData, silent = engineconn.Each(names, func(name string) (bool, error) {
		trial := changes[slices.Index(names, name)].trial()
		// A real change of address for this node may be running at the same time, and would use the
		// same temporary name. Add a suffix to keep the two apart.
		trial.Name += "?"
		defer c.Members.Try(trial, name)()
		defer c.Engines.Forget(trial.Name)
		found, err := c.hasDataOf(ctx, name, trial.Name)
		if !found {
			c.releaseAgent(ctx, name, trial.Name)
		}
		if err != nil && !errors.As(err, new(*cluster.NodeTakenError)) {
			return false, unreachableError(name, err)
		}
		return found, nil
	})
	return hasData, silent, context.Cause(ctx)
}

// hasDataOf reports whether the engine at a member's wanted address has that member's data. The
// member's own name still resolves to its old address, so the engine is reached under the temporary
// node name in trial.
func (c *Control) hasDataOf(ctx context.Context, member, trial string) (bool, error) {
	ctx, cancel := trialContext(ctx) // a warm-up continues, and a later call finds it complete
	defer cancel()
	if err := c.Engines.RefuseForeign(ctx, trial); err != nil {
		return false, err
	}
	docs, err := c.Buckets.List(ctx)
	for _, doc := range docs {
		if found, err := c.hasBranchOf(ctx, doc, member, trial); found || err != nil {
			return found, err
		}
	}
	return false, err
}

// hasBranchOf reports whether the engine that is reached under the temporary name trial has the
// member's data for one bucket. It takes a failover UUID that one of the member's copies is known
// to have, and looks for it in the engine's failover log for that vbucket.
func (c *Control) hasBranchOf(ctx context.Context, doc store.BucketDoc, member, trial string) (bool, error) {
	branch, err := c.Janitor.Repairer.Sample(ctx, doc, member)
	if err != nil || branch.UUID == 0 {
		return false, err
	}
	copies, err := c.copiesAt(ctx, doc, trial)
	if _, hasCopy := copies[branch.VB]; err != nil || !hasCopy {
		return false, err
	}
	query := enginecmd.ReadStats{Group: fmt.Sprint("failovers ", branch.VB)}
	log, err := enginecmd.Ask(ctx, c.Guard.SendFor(nodes.Look), 0, trial, doc.Name, query)
	return slices.ContainsFunc(log, func(s enginecmd.Stat) bool {
		return strings.HasSuffix(s[0], ":id") && s[1] == strconv.FormatUint(branch.UUID, 10)
	}), err
}

// releaseAgent undoes a side effect of checking a member's new address. Any agent that answers the
// manager thereby joins its cluster. So releaseAgent tells the agent that was contacted, under the
// temporary name trial, to leave the cluster again, unless it has turned out to be the member's own
// agent.
func (c *Control) releaseAgent(ctx context.Context, member, trial string) {
	own, _ := c.Router.Remote.Peer(member)
	tried, _ := c.Router.Remote.Peer(trial)
	if tried.Instance == "" || tried.Instance == own.Instance {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), nodes.DismissTimeout)
	defer cancel()
	if err := c.Router.Remote.Leave(ctx, trial); err != nil {
		c.log.Warn("former_agent_not_told", "node", member, "err", err)
	}
}
