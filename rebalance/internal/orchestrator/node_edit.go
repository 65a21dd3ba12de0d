package orchestrator

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// EditNode implements Cluster.EditNode.
func (c *Control) EditNode(ctx context.Context, name string, edit cluster.NodeEdit) error {
	return c.EditNodes(ctx, map[string]cluster.NodeEdit{name: edit})
}

// EditNodes implements Cluster.EditNodes.
func (c *Control) EditNodes(ctx context.Context, edits map[string]cluster.NodeEdit) error {
	var moves nodeMoves
	external := false
	for _, name := range slices.Sorted(maps.Keys(edits)) {
		member, ok := c.Members.Member(name)
		if !ok {
			return fmt.Errorf("%w %q", cluster.ErrUnknownNode, name)
		}
		edited := editOf(edits[name], member.Node)
		if err := c.Members.Check(edited); err != nil {
			return err
		}
		external = external || edits[name].External != nil // even if the address is unchanged: the last attempt may have failed halfway
		if edited.Addr != member.Addr || edited.SystemPort != member.SystemPort || edited.Agent != member.Agent {
			moves = append(moves, nodeMove{from: member.Node, to: edited})
		}
	}
	var err error
	if len(moves) == 0 {
		err = c.saveNodes(ctx, edits, nil, nil)
	} else {
		err = c.Exclusively(ctx, "move "+strings.Join(moves.names(), ", "), func(ctx context.Context) error {
			return c.moveNodes(ctx, moves, edits)
		})
	}
	if err != nil || !external {
		return err
	}
	return c.republish(ctx)
}

// republish tells clients of new external addresses. Nothing else depends on them.
func (c *Control) republish(ctx context.Context) error {
	if err := c.Members.AnnounceMoves(ctx, c.Buckets.Buckets); err != nil {
		return err
	}
	docs, err := c.Buckets.List(ctx)
	for _, doc := range docs {
		c.Buckets.Changed(doc.Name)
	}
	c.Publisher.Changed(publish.NodeList)
	return err
}

// nodeMove is a change of a node's address, system port or agent.
type nodeMove struct {
	from, to cluster.Node
	// These say what was found at the new addresses. given means that the engine there had no identity, and was given one.
	sameEngine, sameAgent, given bool
}

// leavesEngine reports whether the node may leave a running engine behind. The caller vouches that it has stopped, together with its agent.
func (m nodeMove) leavesEngine() bool { return m.from.Addr != m.to.Addr && !m.sameEngine }

// trial returns the node at its new addresses under another name, because its own name still leads to the old ones.
func (m nodeMove) trial() cluster.Node {
	m.to.Name += "@" + cmp.Or(m.to.Agent, m.to.SystemAddr())
	return m.to
}

// nodeMoves are carried out together.
type nodeMoves []nodeMove

func (m nodeMoves) names() (names []string) {
	for _, move := range m {
		names = append(names, move.from.Name)
	}
	return names
}

// instead returns the name of the node that takes over the address of left, or "".
func (m nodeMoves) instead(left cluster.Node) string {
	i := slices.IndexFunc(m, func(move nodeMove) bool { return move.from.Name != left.Name && move.to.Addr == left.Addr })
	if i < 0 {
		return ""
	}
	return m[i].from.Name
}

// editOf returns the edited node.
func editOf(e cluster.NodeEdit, n cluster.Node) cluster.Node {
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

func (c *Control) saveNodes(ctx context.Context, edits map[string]cluster.NodeEdit, moves nodeMoves, buckets []store.BucketDoc) error {
	return c.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		for _, m := range moves {
			if m.leavesEngine() {
				doc.AbandonEngine(m.from, buckets)
			}
		}
		for _, name := range slices.Sorted(maps.Keys(edits)) {
			i, err := doc.Known(name)
			if err != nil {
				return err
			}
			doc.SetNode(i, editOf(edits[name], doc.Members[i].Node))
			doc.Healing.EndReturn(name)
		}
		return nil
	})
}

// moveNodes changes the addresses or agents of nodes.
func (c *Control) moveNodes(ctx context.Context, moves nodeMoves, edits map[string]cluster.NodeEdit) error {
	if slices.ContainsFunc(moves, func(m nodeMove) bool { return m.to.Agent != "" }) {
		if err := c.Leadership.Take(ctx); err != nil {
			return err
		}
	}
	saved := false
	defer func() {
		if !saved {
			c.withdraw(ctx, moves)
		}
	}()
	docs, err := c.Buckets.List(ctx)
	if err == nil {
		err = c.checkMoves(ctx, moves)
	}
	if err != nil {
		return err
	}
	used := map[string][]string{} // the moving nodes of each bucket
	var ending errgroup.Group
	for _, m := range moves {
		var buckets []string
		for _, doc := range docs {
			if catalog.Needs(doc, m.from.Name) {
				buckets, used[doc.Name] = append(buckets, doc.Name), append(used[doc.Name], m.from.Name)
			}
		}
		ending.Go(func() error { return c.endOn(ctx, m, buckets) })
	}
	if err = ending.Wait(); err == nil {
		err = c.saveNodes(ctx, edits, moves, docs)
	}
	if saved = err == nil; saved {
		for _, m := range moves {
			c.Engines.Forget(m.from.Name)
			c.Publisher.Moved(m.from.Name)
			c.Log.With("part", "orchestrator").Info("node_moved", "node", m.from.Name, "from", m.from.Addr, "to", m.to.Addr, "agent", m.to.Agent,
				"system_port", m.to.SystemPort)
		}
	}
	c.Retirer.DismissAgents(ctx)
	for _, bucket := range slices.Sorted(maps.Keys(used)) {
		err = errors.Join(err, c.Workers.Start(ctx, bucket, used[bucket]))
	}
	if err := errors.Join(err, c.Members.AnnounceMoves(ctx, c.Buckets.Buckets)); err != nil {
		return err
	}
	for _, bucket := range slices.Sorted(maps.Keys(used)) {
		c.Buckets.Changed(bucket)
		if c.Guard.Problem(nodes.Change, bucket, "") != nil { // perhaps because of the old addresses
			_, _ = c.Janitor.Run(ctx, janitor.Request{Reason: janitor.ReasonDemand, Buckets: []string{bucket}})
		}
	}
	return nil
}

// errNoLogin refuses to remove a node's agent if only the agent could log in.
var errNoLogin = errors.New("without an agent, the manager has to log in to the node itself, but no user and password are configured (Config.Credentials)")

// checkMoves checks all moves at the same time, because each may have to wait for an old address that is silent.
func (c *Control) checkMoves(ctx context.Context, moves nodeMoves) error {
	var checks sync.WaitGroup
	errs, planned := make([]error, len(moves)), slices.Clone(moves)
	for i := range moves {
		checks.Go(func() {
			m := &moves[i]
			errs[i] = c.checkMoved(ctx, m, planned)
			if m.to.Agent == "" && errors.Is(errs[i], mcbp.StatusNoAccess) && c.Members.EndpointOf(m.to).Credentials.User == "" {
				errs[i] = &cluster.NodeError{Node: m.from.Name, Err: errNoLogin}
			}
		})
	}
	checks.Wait()
	return cmp.Or(errs...)
}

// withdraw takes back the identities that a failed attempt has given to engines.
func (c *Control) withdraw(ctx context.Context, moves nodeMoves) {
	for _, m := range moves {
		if m.given {
			done := c.Members.Try(m.trial(), m.from.Name)
			c.Engines.Release(ctx, m.trial())
			c.Engines.Forget(m.trial().Name)
			done()
		}
	}
}

// endOn ends the replications into a node that is about to move, because two agents would end each other's replications for ever. If the node leaves
// its engine behind, an agent that doesn't answer is left behind with it, once its session has expired and it has dropped its queued commands.
func (c *Control) endOn(ctx context.Context, m nodeMove, buckets []string) error {
	name := m.from.Name
	var err error
	for _, bucket := range buckets {
		if m.from.Agent == "" {
			err = cmp.Or(err, c.Workers.Stop(ctx, bucket, name))
			continue
		}
		peer, _ := c.Router.Remote.Peer(name)
		if peer.State != remote.Connected && m.to.Agent != "" && (m.leavesEngine() || m.sameAgent) { // the workers carry on with the new address
			err = errAgentSilent
			break
		}
		_, failed := workercmd.WithTimeout(ctx, nodes.DismissTimeout, func(ctx context.Context) (struct{}, error) { return struct{}{}, c.Workers.Stop(ctx, bucket, name) })
		if !errors.Is(failed, syscall.ECONNREFUSED) { // otherwise the agent has ended, and its replications with it
			err = cmp.Or(err, failed)
		}
	}
	switch {
	case err == nil || m.from.Agent == "":
		return err
	case !m.leavesEngine() && !m.sameAgent:
		return fmt.Errorf("%w; the old agent may still be replicating to the node: stop that agent first", err)
	}
	c.Retirer.MarkTried(catalog.FormerAgent{Node: name, Agent: m.from.Agent})
	select {
	case <-time.After(time.Until(c.Router.Remote.Release(name))):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

var errAgentSilent = errors.New("the old agent does not answer")

// notThere returns why a node can't be reached at an address. The error names the node, not the name that was used to try the
// address.
func notThere(node string, err error) error {
	var refused *kv.ConnectError
	var beside *cluster.AgentError
	switch {
	case errors.As(err, &refused):
		is := *refused
		is.Node = node
		return &is
	case errors.As(err, &beside):
		is := *beside
		is.Node = node
		return &is
	}
	return &cluster.NodeError{Node: node, Err: err}
}

// checkMoved returns an error if another node's engine is at the new address. It records in move what it has found there.
func (c *Control) checkMoved(ctx context.Context, move *nodeMove, moves nodeMoves) error {
	from, to, trial := move.from, move.to, move.trial()
	for _, other := range c.Members.All() {
		for _, m := range moves { // they move at the same time
			if m.from.Name == other.Name {
				other = m.to
			}
		}
		if other.Name != from.Name && other.Addr == to.Addr {
			return c.Engines.SameEngineError(to, other.Name)
		}
	}
	before, _ := c.Engines.LastSeen(from)
	stays := false // the node's engine still answers at the old address
	if moves.instead(from) == "" {
		_, silent := c.Engines.Identify(ctx, from)
		now, _ := c.Engines.LastSeen(from)
		if stays = silent == nil && (now.Taken == nil || from.Addr == to.Addr) && (before.Engine == "" || before.Engine == now.Engine); stays {
			before = now
		}
	}
	defer c.Members.Try(trial, from.Name)()
	defer c.Engines.Forget(trial.Name)
	var err error
	if move.given, err = c.Engines.Identify(ctx, trial); err != nil {
		return notThere(from.Name, err)
	}
	is, _ := c.Engines.LastSeen(trial)
	oldAgent, _ := c.Router.Remote.Peer(from.Name)
	newAgent, _ := c.Router.Remote.Peer(trial.Name)
	move.sameAgent = newAgent.Instance != "" && newAgent.Instance == oldAgent.Instance
	another := func(why string) error { return &cluster.AnotherEngineError{Node: from.Name, Addr: to.Addr, Why: why} }
	exchanged := moves.instead(from) != "" || slices.ContainsFunc(moves, func(m nodeMove) bool { return m.from.Name != from.Name && m.from.Addr == to.Addr })
	others := lists.Exclude(c.Engines.NamesOf(is.Engine), moves.names()...)
	astray, unreached := c.astray(ctx, trial)
	if from.Addr == to.Addr { // applications may have used up its connections
		delete(unreached, to.Addr)
	}
	if from.SystemAddr() == to.SystemAddr() && to.SystemAddr() != to.Addr {
		delete(unreached, to.SystemAddr())
	}
	if err := cmp.Or(unreached[to.Addr], unreached[to.SystemAddr()]); err != nil {
		return notThere(from.Name, err)
	}
	switch {
	case astray != "":
		return another(astray)
	case is.Taken != nil:
		return is.Taken
	case len(others) > 0:
		return c.Engines.SameEngineError(to, others[0])
	case is.Engine != "" && is.Engine == before.Engine && !exchanged:
		move.sameEngine = true
		return nil
	case from.Addr != to.Addr && (stays || !exchanged && c.stillRuns(ctx, *move, before.Engine)):
		return another("the node still answers at " + from.Addr)
	case stays && before.Engine != "" && to.Agent == "" && to.SystemPort != from.SystemPort:
		return another("a different KV engine answers at " + to.SystemAddr())
	case stays && before.Engine != "":
		return another("its agent is connected to a different KV engine")
	case is.Listed && !move.given && !exchanged && is.Engine != "" && before.Engine != "":
		return another("it is another KV engine")
	}
	why, err := c.lacksCopies(ctx, from.Name, trial.Name, lists.Exclude(moves.names(), from.Name))
	if err != nil {
		return &cluster.NodeError{Node: from.Name, Err: err}
	}
	if why != "" {
		return another(why)
	}
	return nil
}

// stillRuns reports whether a node's new agent finds the old engine at the old address. Only the old agent may be down, or cut off from the manager.
func (c *Control) stillRuns(ctx context.Context, m nodeMove, engine string) bool {
	if m.from.Agent == "" || engine == "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second) // the address is usually silent
	defer cancel()
	there, _ := c.engineAt(ctx, m.trial(), m.from.Addr)
	return there == engine
}

// astray returns why one of a node's addresses is wrong although its engine has answered, or "". The manager has reached the engine
// through its agent or its system port, but clients use its address, and the other nodes its system port. silent has the errors of the
// addresses that did not answer.
func (c *Control) astray(ctx context.Context, node cluster.Node) (why string, silent map[string]error) {
	var addrs []string
	if node.Agent != "" || node.SystemAddr() != node.Addr {
		addrs = append(addrs, node.Addr)
	}
	if node.Agent != "" && node.SystemAddr() != node.Addr {
		addrs = append(addrs, node.SystemAddr())
	}
	is, _ := c.Engines.LastSeen(node)
	silent = map[string]error{}
	for _, addr := range addrs {
		there, err := c.engineAt(ctx, node, addr)
		switch {
		case err != nil:
			silent[addr] = err
		case is.Engine == "" || is.Engine == there:
		case node.Agent != "" && addr == node.Addr:
			return "its agent is connected to a different KV engine", silent
		default:
			return fmt.Sprintf("its system port %d leads to a different KV engine", node.SystemPort), silent
		}
	}
	return "", silent
}

// engineAt returns the identity of the engine at an address, or "". It asks through the node's agent if there is one.
func (c *Control) engineAt(ctx context.Context, node cluster.Node, addr string) (string, error) {
	text, err := workercmd.WithTimeout(ctx, nodes.IdentifyTimeout, func(ctx context.Context) ([]byte, error) {
		if node.Agent != "" {
			return engine.ListAt(ctx, c.Router.Remote.Call, node.Name, addr)
		}
		endpoint := c.Members.EndpointOf(node)
		endpoint.Addr = addr
		return engine.List(ctx, endpoint)
	})
	var there publish.Identity
	_ = json.Unmarshal(text, &there) // an answer that doesn't parse has no identity
	return there.Engine, err
}

// checkAdded checks a new node that has answered. It accepts a node that can't be reached at its address: it may be started later. But if only the system
// port is silent, the node would count as up although nothing can replicate from it.
func (c *Control) checkAdded(ctx context.Context, node cluster.Node) error {
	if err := c.Janitor.Alone.Check(ctx, node); err != nil {
		return err
	}
	why, silent := c.astray(ctx, node)
	if why != "" {
		return &cluster.AnotherEngineError{Node: node.Name, Addr: node.Addr, Why: why}
	}
	if err := silent[node.SystemAddr()]; err != nil && silent[node.Addr] == nil {
		return notThere(node.Name, err)
	}
	return nil
}

// lacksCopies returns which of a member's copies an engine lacks, or "". An engine that was restarted has to open its files first. If the engine could
// also belong to one of the other members, it is assigned to the member whose states in the map fit its copies best.
func (c *Control) lacksCopies(ctx context.Context, name, at string, others []string) (why string, err error) {
	docs, err := c.Buckets.List(ctx)
	if err != nil {
		return "", err
	}
	fits := map[string]int{}
	for _, doc := range docs {
		if !slices.Contains(doc.Map.Nodes(), name) {
			continue
		}
		var copies map[uint16]kv.VBucketInfo
		err := c.Warmups.Await(ctx, at, []string{doc.Name}, func(ctx context.Context) (err error) {
			copies, err = c.copiesAt(ctx, doc, at)
			return err
		})
		if err != nil {
			return "", err
		}
		found := false
		for vb, is := range copies {
			if int(vb) >= len(doc.Map) {
				continue
			}
			found = found || doc.Map[vb].Contains(name)
			for _, node := range append(others, name) {
				if wantedState(doc.Map[vb], node) == is.State {
					fits[node]++
				}
			}
		}
		config, err := c.Creator.Config(ctx, doc.Name)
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

// copiesAt asks an engine for its copies of a bucket. If the engine does not have the bucket, it is created for that, and deleted
// again if it is empty.
func (c *Control) copiesAt(ctx context.Context, doc store.BucketDoc, at string) (copies map[uint16]kv.VBucketInfo, err error) {
	config, err := c.Creator.Config(ctx, doc.Name)
	if err != nil {
		return nil, err
	}
	send := c.Guard.SendFor(nodes.Look)
	is, err := c.Creator.Open(ctx, send, at, config)
	if err != nil {
		return nil, err
	}
	copies, err = enginecmd.Ask(ctx, send, 0, at, doc.Name, enginecmd.ReadCopies{})
	if err == nil && !is.Found && len(copies) == 0 {
		err = enginecmd.Tell(ctx, send, 0, at, doc.Name, enginecmd.DeleteEmpty{Bucket: doc.Name})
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
