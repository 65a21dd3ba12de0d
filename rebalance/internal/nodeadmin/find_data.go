package nodeadmin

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

// This file helps to check whether a store describes the same cluster as a given list of nodes, if
// no node has an address that the store lists. It recognises the nodes by their failover logs,
// whose random UUIDs no other cluster can share.

// FindData checks whether members' data can be found at other addresses. Each given node has a
// member's name and the addresses to try. Names that aren't members are skipped. The first result
// has the answers, by name. The second has an error for each node that can't be checked yet.
//
// Contacting an agent makes it join the cluster, so FindData calls [Admin.releaseAgent] wherever
// it finds no data.
func (a *Admin) FindData(ctx context.Context, wanted []cluster.Node) (hasData map[string]bool, silent map[string]error, err error) {
	var changes addressChanges
	for _, to := range wanted {
		if from, isMember := a.Members.Get(to.Name); isMember {
			changes = append(changes, addressChange{from: from, to: to})
		}
	}
	if err := a.leadAgents(ctx, changes); err != nil {
		return nil, nil, err
	}
	names := changes.names()
	hasData, silent = engineconn.Each(names, func(name string) (bool, error) {
		trial := changes[slices.Index(names, name)].trial()
		// A real change of address for this node may be running at the same time, and would use the
		// same temporary name. Add a suffix to keep the two apart.
		trial.Name += "?"
		defer a.Members.Try(trial, name)()
		defer a.Engines.Forget(trial.Name)
		found, err := a.hasDataOf(ctx, name, trial.Name)
		if !found {
			a.releaseAgent(ctx, name, trial.Name)
		}
		if err != nil && !errors.As(err, new(*cluster.NodeTakenError)) {
			return false, unreachableError(name, err)
		}
		return found, nil
	})
	return hasData, silent, context.Cause(ctx)
}

// hasDataOf reports whether the engine at a member's new address has that member's data. The last
// argument is the temporary node name from [addressChange.trial].
func (a *Admin) hasDataOf(ctx context.Context, member, trial string) (bool, error) {
	ctx, cancel := trialContext(ctx) // a warm-up continues, and a later call finds it complete
	defer cancel()
	if err := a.Engines.RefuseForeign(ctx, trial); err != nil {
		return false, err
	}
	docs, err := a.Buckets.List(ctx)
	for _, doc := range docs {
		if found, err := a.hasBranchOf(ctx, doc, member, trial); found || err != nil {
			return found, err
		}
	}
	return false, err
}

// hasBranchOf is like [Admin.hasDataOf], but for one bucket. It takes a known failover UUID from
// one of the member's copies, and looks for that UUID in the engine's failover log.
func (a *Admin) hasBranchOf(ctx context.Context, doc store.BucketDoc, member, trial string) (bool, error) {
	branch, err := a.Repairer.Sample(ctx, doc, member)
	if err != nil || branch.UUID == 0 {
		return false, err
	}
	copies, err := a.copiesAt(ctx, doc, trial)
	if _, hasCopy := copies[branch.VB]; err != nil || !hasCopy {
		return false, err
	}
	query := enginecmd.ReadStats{Group: fmt.Sprint("failovers ", branch.VB)}
	log, err := enginecmd.Ask(ctx, a.Guard.SendFor(nodes.Look), 0, trial, doc.Name, query)
	return slices.ContainsFunc(log, func(s enginecmd.Stat) bool {
		return strings.HasSuffix(s[0], ":id") && s[1] == strconv.FormatUint(branch.UUID, 10)
	}), err
}

// releaseAgent tells the agent at a member's new address to leave the cluster, unless it is the
// member's own agent. This is needed because an agent joins the cluster merely by answering the
// manager. The last argument is the temporary node name from [addressChange.trial].
func (a *Admin) releaseAgent(ctx context.Context, member, trial string) {
	own, _ := a.Agents.Peer(member)
	tried, _ := a.Agents.Peer(trial)
	if tried.Instance == "" || tried.Instance == own.Instance {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), nodes.DismissTimeout)
	defer cancel()
	if err := a.Agents.Leave(ctx, trial); err != nil {
		a.Log.Warn("former_agent_not_told", "node", member, "err", err)
	}
}
