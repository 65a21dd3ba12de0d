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

// If all addresses have changed, only the data can show that a store and some nodes belong
// together. Other clusters may have the same node names, buckets and maps, but not the same
// failover logs, whose UUIDs are random.

// FindData asks each wanted node that has a member's name whether it has that member's data. silent
// has an error for each node that can't tell yet. Nodes without the data stay free to join another
// cluster.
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
		trial.Name += "?" // a change of address may be trying the node too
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

// hasDataOf reports whether the engine that is reached under the name trial has a member's data.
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

// releaseAgent makes a trial's agent leave the cluster, which it has joined just by answering,
// unless it is the member's own agent.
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
