package nodeadmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// EditNodes implements Cluster.EditNodes.
func (a *Admin) EditNodes(ctx context.Context, edits map[string]cluster.NodeEdit) error {
	var changes addressChanges
	republish := false
	for _, name := range slices.Sorted(maps.Keys(edits)) {
		member, ok := a.Members.Member(name)
		if !ok {
			return fmt.Errorf("%w %q", cluster.ErrUnknownNode, name)
		}
		edited := applyEdit(edits[name], member.Node)
		if err := a.Members.Check(edited); err != nil {
			return err
		}
		// Republish even if the edit leaves the values unchanged, because an earlier attempt at the
		// same edit may have failed halfway.
		republish = republish || edits[name].External != nil || edits[name].Group != nil
		if orchestrator.IsReaddressed(member.Node, edited) {
			changes = append(changes, addressChange{from: member.Node, to: edited})
		}
	}
	var err error
	if len(changes) == 0 {
		err = a.saveNodes(ctx, edits, nil)
	} else {
		err = a.Orchestrator.Exclusively(ctx, func(ctx context.Context) error { return a.changeAddresses(ctx, changes, edits) })
	}
	if err != nil || !republish {
		return err
	}
	return a.Republish(ctx)
}

// Republish advertises new addresses and server groups to clients.
func (a *Admin) Republish(ctx context.Context) error {
	if err := a.Members.AnnounceMoves(ctx, a.Buckets.Buckets); err != nil {
		return err
	}
	docs, err := a.Buckets.List(ctx)
	for _, doc := range docs {
		a.Buckets.Changed(doc.Name)
	}
	a.Publisher.Changed(publish.NodeList)
	return err
}

// addressChange is a change of a node's address, system port or agent.
type addressChange struct {
	from, to cluster.Node
	// sameEngine and sameAgent mean that the node keeps its engine and its agent, respectively,
	// despite the change of address. gaveID means that the engine at the new address had no ID yet,
	// and the manager has assigned one.
	sameEngine, sameAgent, gaveID bool
	// These flags are only set by [Admin.FollowNodes], which is given the addresses of all nodes
	// at once:
	//   - isFollowed: the new address is one that this method was given.
	//   - isVacated: another node gets this node's old address in the same call.
	//   - isDisplaced: this node only moves to free its address for another node. Its new address
	//     is a placeholder that leads nowhere.
	isFollowed, isVacated, isDisplaced bool
}

// leavesEngine reports whether the node moves to a new address, where the engine isn't known to be
// the same one. Its old engine might then still be running at the old address, which the manager
// can't rule out. So whoever requests the change has to guarantee that the old engine and its agent
// have stopped.
func (ac addressChange) leavesEngine() bool { return ac.from.Addr != ac.to.Addr && !ac.sameEngine }

// trial returns the node with its new addresses and a temporary name, so that the manager can try
// those addresses before storing them. Commands sent to the node's real name still go to the old
// addresses.
func (ac addressChange) trial() cluster.Node {
	ac.to.Name += "@" + cmp.Or(ac.to.Agent, ac.to.SystemAddr())
	return ac.to
}

// addressChanges are carried out together.
type addressChanges []addressChange

func (ac addressChanges) names() (names []string) {
	for _, change := range ac {
		names = append(names, change.from.Name)
	}
	return names
}

// applyEdit returns n with the edit applied.
func applyEdit(e cluster.NodeEdit, n cluster.Node) cluster.Node {
	if e.Addr != "" {
		n.Addr = e.Addr
	}
	if e.Group != nil {
		n.Group = *e.Group
	}
	if e.Weight != nil {
		n.Weight = *e.Weight
	}
	if e.Agent != nil {
		n.Agent = *e.Agent
	}
	if e.External != nil {
		n.External = *e.External
	}
	if e.SystemPort != nil {
		n.SystemPort = *e.SystemPort
	}
	return n
}

func (a *Admin) saveNodes(ctx context.Context, edits map[string]cluster.NodeEdit, changes addressChanges) error {
	buckets, err := a.Buckets.List(ctx)
	if err != nil {
		return err
	}
	return a.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		for _, ac := range changes {
			if ac.leavesEngine() {
				doc.AbandonEngine(ac.from, buckets)
			}
		}
		for _, name := range slices.Sorted(maps.Keys(edits)) {
			i, err := doc.Known(name)
			if err != nil {
				return err
			}
			doc.SetNode(i, applyEdit(edits[name], doc.Members[i].Node))
			if !slices.ContainsFunc(changes, func(ac addressChange) bool { return ac.isFollowed && ac.from.Name == name }) {
				doc.CancelReturn(name, buckets...)
			}
		}
		return nil
	})
}

// changeAddresses changes the addresses or agents of nodes.
func (a *Admin) changeAddresses(ctx context.Context, changes addressChanges, edits map[string]cluster.NodeEdit) error {
	if err := a.leadAgents(ctx, changes); err != nil {
		return err
	}
	docs, err := a.Buckets.List(ctx)
	if err != nil {
		return err
	}
	if err := cmp.Or(a.checkAddressChanges(ctx, changes)...); err != nil {
		a.withdrawIDs(ctx, changes)
		return err
	}
	return a.applyAddresses(ctx, docs, changes, edits)
}

// leadAgents acquires a leadership term if the changes involve agents, because agents only answer a
// manager that has a term.
func (a *Admin) leadAgents(ctx context.Context, changes addressChanges) error {
	if slices.ContainsFunc(changes, func(ac addressChange) bool { return ac.to.Agent != "" }) {
		return a.Leadership.Take(ctx)
	}
	return nil
}

// applyAddresses gives nodes their new addresses. The changes must have passed
// [Admin.checkAddressChanges].
func (a *Admin) applyAddresses(
	ctx context.Context, docs []store.BucketDoc, changes addressChanges, edits map[string]cluster.NodeEdit,
) (err error) {
	saved := false
	defer func() {
		if !saved {
			a.withdrawIDs(ctx, changes)
		}
	}()
	displaced := slices.DeleteFunc(slices.Clone(changes), func(ac addressChange) bool { return !ac.isDisplaced }).names()
	used := map[string][]string{} // the changed nodes of each bucket
	var ending task.ErrGroup
	for _, ac := range changes {
		var buckets []string
		for _, doc := range docs {
			if catalog.Needs(doc, ac.from.Name) {
				buckets, used[doc.Name] = append(buckets, doc.Name), append(used[doc.Name], ac.from.Name)
			}
		}
		ending.Go(func() error { return a.stopReplications(ctx, ac, buckets) })
	}
	if err = ending.Wait(); err == nil {
		err = a.Engines.Readdress(ctx, changes.names(), func() error { return a.saveNodes(ctx, edits, changes) })
	}
	if saved = err == nil; saved {
		for _, ac := range changes {
			a.Publisher.Moved(ac.from.Name)
			a.Orchestrator.NodeMoved(ac.to)
			a.Log.Info("node_moved", "node", ac.from.Name, "from", ac.from.Addr, "to", ac.to.Addr, "agent", ac.to.Agent,
				"system_port", ac.to.SystemPort)
		}
	}
	a.Retirer.DismissAgents(ctx)
	for _, bucket := range slices.Sorted(maps.Keys(used)) {
		err = errors.Join(err, a.Workers.Start(ctx, bucket, lists.Exclude(used[bucket], displaced...)))
	}
	if err := errors.Join(err, a.Members.AnnounceMoves(ctx, a.Buckets.Buckets)); err != nil {
		return err
	}
	for _, bucket := range slices.Sorted(maps.Keys(used)) {
		a.Buckets.Changed(bucket)
		if a.Guard.Problem(nodes.Change, bucket, "") != nil { // the hold may be due to the old addresses
			_, _ = a.Janitor.Run(ctx, janitor.Request{Reason: janitor.ReasonDemand, Buckets: []string{bucket}})
		}
	}
	return nil
}

// withdrawIDs cleans up after changes of address that were refused or have failed. Checking a new
// address gives the engine there an identity if it has none. withdrawIDs removes those identities
// again, so that other clusters can use the engines.
func (a *Admin) withdrawIDs(ctx context.Context, changes addressChanges) {
	for _, ac := range changes {
		if ac.gaveID {
			done := a.Members.Try(ac.trial(), ac.from.Name)
			a.Engines.Release(ctx, ac.trial())
			a.Engines.Forget(ac.trial().Name)
			done()
		}
	}
}

// stopReplications stops the replications into a node whose address is about to change. Otherwise
// the node's old and new agents would both replicate into it, and keep breaking each other's
// connections.
//
// If the old agent doesn't answer, stopReplications fails, unless the node keeps that agent or gets
// a different engine. In those cases it waits for the agent's session to expire, which discards the
// agent's queued commands.
func (a *Admin) stopReplications(ctx context.Context, ac addressChange, buckets []string) error {
	name := ac.from.Name
	defer a.Repairer.StreamsInterrupted(name)
	var err error
	for _, bucket := range buckets {
		if ac.from.Agent == "" {
			err = cmp.Or(err, a.Workers.Stop(ctx, bucket, name))
			continue
		}
		peer, _ := a.Agents.Peer(name)
		// If the old agent is disconnected, skip the request where that is safe: the node keeps
		// this agent, or gets a different engine. The code after the loop waits for the agent's
		// session to expire instead.
		if peer.State != remote.Connected && ac.to.Agent != "" && (ac.leavesEngine() || ac.sameAgent) {
			err = errAgentSilent
			break
		}
		_, failed := workercmd.WithTimeout(ctx, nodes.DismissTimeout, func(ctx context.Context) (struct{}, error) {
			return struct{}{}, a.Workers.Stop(ctx, bucket, name)
		})
		if !errors.Is(failed, syscall.ECONNREFUSED) { // otherwise the agent has exited, which has stopped its replications
			err = cmp.Or(err, failed)
		}
	}
	switch {
	case err == nil || ac.from.Agent == "":
		return err
	case !ac.leavesEngine() && !ac.sameAgent:
		return fmt.Errorf("%w; the old agent may still be replicating to the node: stop that agent first", err)
	}
	a.Retirer.MarkTried(catalog.FormerAgent{Node: name, Agent: ac.from.Agent})
	if !timing.Sleep(ctx, time.Until(a.Agents.Release(name))) {
		return context.Cause(ctx)
	}
	return nil
}

var errAgentSilent = errors.New("the old agent does not answer")
