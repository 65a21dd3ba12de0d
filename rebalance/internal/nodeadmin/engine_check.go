package nodeadmin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Before a node is added or gets another address, the manager checks that the right KV engine
// answers there. This file asks the engines and agents; [addressFacts.decide] judges their answers.

// errNoLogin is the error for removing a node's agent when only the agent, and not the manager, can
// log in to the node's engine.
var errNoLogin = errors.New("without an agent, the manager has to log in to the node itself, " +
	"but no user and password are configured (Config.Credentials)")

// checkAddressChanges checks all changes in parallel, because each may have to wait for a timeout
// at its old address. It returns a result for each change.
func (a *Admin) checkAddressChanges(ctx context.Context, changes addressChanges) []error {
	var checks task.Group
	errs, planned := make([]error, len(changes)), slices.Clone(changes)
	for i := range changes {
		if changes[i].isDisplaced {
			continue
		}
		checks.Go(func() {
			ac := &changes[i]
			errs[i] = a.checkAddressChange(ctx, ac, planned)
			if ac.to.Agent == "" && errors.Is(errs[i], mcbp.StatusNoAccess) && a.Members.EndpointOf(ac.to).Credentials.User == "" {
				errs[i] = &cluster.NodeError{Node: ac.from.Name, Err: errNoLogin}
			}
		})
	}
	checks.Wait()
	return errs
}

// checkAddressChange returns an error if another node's engine is at the new address. It records
// its findings in change.
func (a *Admin) checkAddressChange(ctx context.Context, change *addressChange, changes addressChanges) error {
	from := change.from
	to := change.to
	trial := change.trial()
	for _, other := range a.Members.All() {
		for _, ac := range changes { // compare with the addresses after the edit
			if ac.from.Name == other.Name {
				other = ac.to
			}
		}
		if other.Name != from.Name && other.Addr == to.Addr {
			return a.Engines.SameEngineError(to, other.Name)
		}
	}
	givesAddr := change.isVacated ||
		slices.ContainsFunc(changes, func(ac addressChange) bool { return ac.from.Name != from.Name && ac.to.Addr == from.Addr })
	takesAddr := slices.ContainsFunc(changes, func(ac addressChange) bool { return ac.from.Name != from.Name && ac.from.Addr == to.Addr })
	before, _ := a.Engines.LastSeen(from)
	facts := addressFacts{from: from, to: to, oldID: before.Engine, exchanged: givesAddr || takesAddr}
	if !givesAddr {
		_, err := a.Engines.Identify(ctx, from)
		now, _ := a.Engines.LastSeen(from)
		if err == nil && (now.Taken == nil || from.Addr == to.Addr) && (before.Engine == "" || before.Engine == now.Engine) {
			facts.oldAnswers, facts.oldID = true, now.Engine
		}
	}
	defer a.Members.Try(trial, from.Name)()
	defer a.Engines.Forget(trial.Name)
	var err error
	if change.gaveID, err = a.Engines.Identify(ctx, trial); err != nil {
		return unreachableError(from.Name, err)
	}
	found, _ := a.Engines.LastSeen(trial)
	facts.newID = found.Engine
	facts.taken = found.Taken
	facts.usedAsMember = found.Listed && !change.gaveID
	// An engine that the manager has used before is normally rejected at a node's new address, as
	// it probably belongs to another node. Skip that check for [Admin.FollowNodes]: this node's
	// engine may have restarted at another member's former address, and been used there under that
	// member's name.
	if change.isFollowed {
		facts.usedAsMember = false
	}
	oldAgent, _ := a.Agents.Peer(from.Name)
	newAgent, _ := a.Agents.Peer(trial.Name)
	change.sameAgent = newAgent.Instance != "" && newAgent.Instance == oldAgent.Instance
	if others := lists.Exclude(a.Engines.NamesOf(found.Engine), changes.names()...); len(others) > 0 {
		facts.sameAsMember = a.Engines.SameEngineError(to, others[0])
	}
	facts.mismatch, facts.unreachable = a.checkPorts(ctx, trial)

	verdict, err := facts.decide()
	if verdict == probeOldAddress {
		present, _ := a.engineAt(ctx, probeTimeout, trial, from.Addr)
		facts.probed, facts.oldRuns = true, present.Engine == facts.oldID
		verdict, err = facts.decide()
	}
	change.sameEngine = verdict == sameEngine
	if verdict != compareCopies {
		return err
	}
	switch why, err := a.lacksCopies(ctx, from.Name, trial.Name, lists.Exclude(changes.names(), from.Name)); {
	case err != nil:
		return &cluster.NodeError{Node: from.Name, Err: err}
	case why != "":
		return &cluster.AnotherEngineError{Node: from.Name, Addr: to.Addr, Why: why}
	}
	return nil
}

// probeTimeout is short, because nothing usually answers at a node's old address.
const probeTimeout = time.Second

// checkPorts checks that a node's address, its [cluster.Node.SystemPort] and its agent all lead to
// the same engine.
//
// The first result describes a mismatch, or is "" if there is none. The second has the error for
// each address that doesn't respond.
func (a *Admin) checkPorts(ctx context.Context, node cluster.Node) (why string, silent map[string]error) {
	var addrs []string
	if node.Agent != "" || node.SystemAddr() != node.Addr {
		addrs = append(addrs, node.Addr)
	}
	if node.Agent != "" && node.SystemAddr() != node.Addr {
		addrs = append(addrs, node.SystemAddr())
	}
	seen, _ := a.Engines.LastSeen(node)
	silent = map[string]error{}
	for _, addr := range addrs {
		present, err := a.engineAt(ctx, nodes.IdentifyTimeout, node, addr)
		switch {
		case err != nil:
			silent[addr] = err
		case seen.Engine == "" || seen.Engine == present.Engine:
		case node.Agent != "" && addr == node.Addr:
			return "its agent is connected to a different KV engine", silent
		default:
			return fmt.Sprintf("its system port %d leads to a different KV engine", node.SystemPort), silent
		}
	}
	return "", silent
}

// RefuseLiveEngine checks whether a member may move to the new address addr. It returns an error if
// one of this cluster's engines still answers at the member's old address, unless the new address
// leads to that same engine. It changes no node.
func (a *Admin) RefuseLiveEngine(ctx context.Context, member cluster.Node, addr string) error {
	old, _ := a.engineAt(ctx, nodes.IdentifyTimeout/2, member, member.SystemAddr()) // the caller vouches for a silent address
	if old.ClusterUUID != a.Engines.Identity.Load().UUID {
		return ctx.Err()
	}
	present, err := a.engineAt(ctx, nodes.IdentifyTimeout/2, member, addr)
	if present.Engine == old.Engine {
		return nil
	}
	return errors.Join(&cluster.AnotherEngineError{Node: member.Name, Addr: addr, Why: "the node still answers at " + member.Addr}, err)
}

// engineAt returns the identity of the engine at an address, if it has one. It asks through the
// node's agent if there is one.
func (a *Admin) engineAt(ctx context.Context, timeout time.Duration, node cluster.Node, addr string) (publish.Identity, error) {
	text, err := workercmd.WithTimeout(ctx, timeout, func(ctx context.Context) ([]byte, error) {
		if node.Agent != "" {
			return engine.ListAt(ctx, a.Agents.Call, node.Name, addr)
		}
		endpoint := a.Members.EndpointOf(node)
		endpoint.Addr = addr
		return engine.List(ctx, endpoint)
	})
	var present publish.Identity
	_ = json.Unmarshal(text, &present) // an answer that doesn't parse has no ID
	return present, err
}

// checkAdded checks the ports of a new node. It accepts a node that can't be reached at its
// address, since the node may be started later. But it refuses a node that answers at its address
// while its system port is unresponsive: such a node would count as up, although no other node
// could replicate from it.
func (a *Admin) checkAdded(ctx context.Context, node cluster.Node) error {
	if err := a.Standalone.Check(ctx, node); err != nil {
		return err
	}
	why, silent := a.checkPorts(ctx, node)
	if why != "" {
		return &cluster.AnotherEngineError{Node: node.Name, Addr: node.Addr, Why: why}
	}
	if err := silent[node.SystemAddr()]; err != nil && silent[node.Addr] == nil {
		return unreachableError(node.Name, err)
	}
	return nil
}

// lacksCopies checks whether an engine has the vbucket copies of the named member. It returns "" if
// so, and otherwise an explanation. The parameter at is a temporary node name that leads to the
// engine. If the engine has just restarted, lacksCopies waits for its warm-up.
//
// The last parameter lists other members to which the engine might belong. If the engine's copies
// fit the stored map better for one of those members than for the named one, the check fails too.
func (a *Admin) lacksCopies(ctx context.Context, name, at string, others []string) (why string, err error) {
	docs, err := a.Buckets.List(ctx)
	if err != nil {
		return "", err
	}
	fits := map[string]int{}
	for _, doc := range docs {
		if !slices.Contains(doc.Map.Nodes(), name) {
			continue
		}
		var copies map[uint16]kv.VBucketInfo
		err := a.Warmups.Await(ctx, at, []string{doc.Name}, func(ctx context.Context) (err error) {
			copies, err = a.copiesAt(ctx, doc, at)
			return err
		})
		if err != nil {
			return "", err
		}
		found := false
		for vb, info := range copies {
			if int(vb) >= len(doc.Map) {
				continue
			}
			found = found || doc.Map[vb].Contains(name)
			for _, node := range append(others, name) {
				if wantedState(doc.Map[vb], node) == info.State {
					fits[node]++
				}
			}
		}
		config, err := a.Creator.Config(ctx, doc.Name)
		if err != nil {
			return "", err
		}
		if !found && config.Kind != cluster.Ephemeral { // a restart leaves no ephemeral copies
			return fmt.Sprintf("it has none of the node's copies of bucket %q", doc.Name), nil
		}
	}
	for _, other := range others {
		if fits[other] > fits[name] {
			return "it has the copies of " + other, nil
		}
	}
	return "", nil
}

// copiesAt returns a bucket's copies on the engine that is reached under the given node name. An
// engine only reports the copies of a bucket that it has loaded. So if the engine doesn't have the
// bucket, copiesAt creates it there, and deletes it again if it turns out to have no copies.
func (a *Admin) copiesAt(ctx context.Context, doc store.BucketDoc, at string) (copies map[uint16]kv.VBucketInfo, err error) {
	config, err := a.Creator.Config(ctx, doc.Name)
	if err != nil {
		return nil, err
	}
	send := a.Guard.SendFor(nodes.Look)
	created, err := a.Creator.Open(ctx, send, at, config)
	if err != nil {
		return nil, err
	}
	copies, err = enginecmd.Ask(ctx, send, 0, at, doc.Name, enginecmd.ReadCopies{})
	if err == nil && !created.Found && len(copies) == 0 {
		err = enginecmd.Exec(ctx, send, 0, at, doc.Name, enginecmd.DeleteEmpty{Bucket: doc.Name})
	}
	return copies, err
}

// wantedState returns the state that a node's copy should have according to a chain.
func wantedState(chain vbmap.Chain, node string) mcbp.VBucketState {
	switch slices.Index(chain, node) {
	case -1:
		return mcbp.VBucketMissing
	case 0:
		return mcbp.VBucketActive
	}
	return mcbp.VBucketReplica
}
