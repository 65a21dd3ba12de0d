package nodes

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A remote agent keeps replicating into its node even without a manager. So an agent must be
// notified when its node no longer uses it: two agents that replicate into one node would keep
// breaking each other's connections.

// Retirer cleans up after nodes that have changed their agent or address, or have been removed. It
// tells a node's former agent to stop replicating, and sets the active copies on a node's former
// engine to dead.
type Retirer struct {
	members    *catalog.Members
	buckets    *store.Buckets
	router     *Router
	leadership *Leadership
	guard      *Guard
	engines    *Engines
	hangUp     func(node string)
	send       enginecmd.Send
	limits     *cluster.Limits
	log        *slog.Logger

	// round is a lock that lets only one call of [Retirer.try] contact agents and engines at a
	// time.
	round chan struct{}

	mu sync.Mutex
	// tried is the set of former agents that have failed to answer this manager. They are only
	// retried in the background, because their machines may be permanently gone.
	tried map[catalog.FormerAgent]bool
}

const (
	// DismissTimeout is the timeout for an agent to end its replications.
	DismissTimeout = 3 * time.Second
	// retireInterval is the time between two rounds of [Retirer.retry].
	retireInterval = 5 * time.Second
)

// DismissAgents tells each [catalog.FormerAgent] to stop replicating. An agent that has failed to
// answer before is skipped, and left to the background retries.
func (r *Retirer) DismissAgents(ctx context.Context) {
	r.mu.Lock()
	untried := slices.DeleteFunc(slices.Clone(r.members.Latest().FormerAgents), func(a catalog.FormerAgent) bool { return r.tried[a] })
	r.mu.Unlock()
	r.try(ctx, untried, nil)
}

// MarkTried records that a former agent has just failed to answer, so that DismissAgents doesn't
// wait for it again.
func (r *Retirer) MarkTried(agent catalog.FormerAgent) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tried[agent] = true
}

// retry periodically tries to dismiss each [catalog.FormerAgent] and to demote each
// [catalog.FormerEngine], until ctx ends.
func (r *Retirer) retry(ctx context.Context) {
	for timing.Sleep(ctx, retireInterval) {
		doc := r.members.Latest()
		r.try(ctx, doc.FormerAgents, doc.FormerEngines)
	}
}

// try makes one attempt to stop each of the given former agents, and to set the active copies on
// each of the given former engines to dead. Where it succeeds, it removes the agent or engine from
// the store, so that it isn't tried again.
func (r *Retirer) try(ctx context.Context, agents []catalog.FormerAgent, engines []catalog.FormerEngine) {
	if len(agents)+len(engines) == 0 {
		return
	}
	select {
	case r.round <- struct{}{}:
		defer func() { <-r.round }()
	case <-ctx.Done():
		return
	}
	log := r.log.With("part", "agents")
	if len(agents) > 0 {
		if err := r.leadership.Take(ctx); err != nil {
			log.Warn("former_agents_not_told", "err", err)
			return
		}
	}
	var attempts task.Group
	dismissed, demoted := make([]error, len(agents)), make([]error, len(engines))
	for i, agent := range agents {
		attempts.Go(func() { dismissed[i] = r.dismiss(ctx, agent) })
	}
	for i, engine := range engines {
		attempts.Go(func() { demoted[i] = r.demoteAt(ctx, engine) })
	}
	attempts.Wait()
	if slices.Contains(dismissed, nil) || slices.Contains(demoted, nil) {
		err := r.members.Change(ctx, func(doc *catalog.ClusterDocument) error {
			doc.FormerAgents, doc.FormerEngines = unfinished(doc.FormerAgents,
				agents, dismissed), unfinished(doc.FormerEngines, engines, demoted)
			return nil
		})
		if err != nil && ctx.Err() == nil {
			log.Warn("former_agents_not_noted", "err", err)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, agent := range agents {
		if dismissed[i] != nil && !r.tried[agent] {
			log.Warn("former_agent_not_told", "node", agent.Node, "agent", agent.Agent, "err", dismissed[i])
		}
		r.tried[agent] = true
	}
	left := r.members.Latest().FormerAgents
	maps.DeleteFunc(r.tried, func(agent catalog.FormerAgent, _ bool) bool { return !slices.Contains(left, agent) })
}

// unfinished returns the entries of a list, except those that were tried without an error.
func unfinished[T comparable](list, tried []T, errs []error) []T {
	return slices.DeleteFunc(slices.Clone(list), func(entry T) bool {
		i := slices.Index(tried, entry)
		return i >= 0 && errs[i] == nil
	})
}

// dismiss tells a node's former agent to stop replicating. It returns nil once nothing more has to
// be sent to the agent.
//
// If the node has changed its address, its old engine may still be running. In that case dismiss
// first has the agent set that engine's active copies to dead.
func (r *Retirer) dismiss(ctx context.Context, former catalog.FormerAgent) error {
	if runs, err := r.listens(ctx, former.Agent); !runs {
		return err
	}
	doc, name := r.members.Latest(), former.Node+"@"+former.Agent
	if !slices.Contains(doc.FormerAgents, former) {
		return errors.New("the agent was dismissed meanwhile, or is in use again")
	}
	defer r.members.Try(cluster.Node{Name: name, Agent: former.Agent}, former.Node)()
	var notDemoted error
	if slices.ContainsFunc(doc.FormerEngines, func(e catalog.FormerEngine) bool { return e.Node == former.Node }) {
		notDemoted = r.demote(ctx, name, former.Node) // if that fails, the agent still has to leave, and joins again for the next attempt
	}
	ctx, cancel := context.WithTimeout(ctx, DismissTimeout)
	defer cancel()
	err := r.router.Remote.Leave(ctx, name)
	var refused *cluster.AgentError
	var taken *cluster.NodeTakenError
	if (errors.As(err, &refused) && refused.Refused) || errors.As(err, &taken) {
		return nil // it belongs to another cluster or node
	}
	return errors.Join(notDemoted, err)
}

// listens reports whether a process accepts connections at addr. It returns an error if there is no
// response, because that proves nothing either way.
func (r *Retirer) listens(ctx context.Context, addr string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, DismissTimeout)
	defer cancel()
	conn, err := transport.Dial(ctx, r.router.Remote.Dial, addr)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, fs.ErrNotExist):
		return false, nil
	case err != nil:
		return false, err
	}
	_ = conn.Close()
	return true, nil
}

// When a node changes its address, the old address is often unresponsive. That doesn't prove that
// the engine there has stopped: it may only be cut off from the manager, and still serve clients.
// Two things limit the harm that it can do:
//
//   - Before the new engine admits clients, the replicas on other nodes end their streams from the
//     old engine, so they no longer acknowledge its writes.
//   - If the manager ever reaches the old engine, it sets that engine's copies to dead.

// demoteAt connects directly to the engine at a node's old address, and sets its active copies to
// dead. It returns nil once nothing is left to do at that address.
func (r *Retirer) demoteAt(ctx context.Context, former catalog.FormerEngine) error {
	if slices.ContainsFunc(r.members.All(), func(n cluster.Node) bool { return n.Addr == former.Addr }) {
		return nil
	}
	trial := cluster.Node{Name: former.Node + "@former:" + former.Addr, Addr: former.Addr, SystemPort: former.SystemPort}
	if runs, err := r.listens(ctx, trial.SystemAddr()); !runs {
		return err // an engine that starts later lets no clients in
	}
	defer r.members.Try(trial, former.Node)()
	defer r.hangUp(trial.Name)
	err := r.demote(ctx, trial.Name, former.Node)
	switch {
	case slices.ContainsFunc(r.members.Latest().FormerAgents, func(a catalog.FormerAgent) bool { return a.Node == former.Node }):
		return errors.New("only the old agent may be able to log in")
	case errors.As(err, new(*kv.ConnectError)) && !kv.MayReturn(err):
		return nil // the address now belongs to a server that refuses our login
	}
	return err
}

// demote sets all active copies on a node's former engine to dead. The engine is reached under a
// temporary node name, which is passed in trial.
//
// It only acts on an engine that this cluster has used, and that no member uses now. For any other
// engine, it does nothing and returns nil.
func (r *Retirer) demote(ctx context.Context, trial, node string) error {
	ctx, cancel := context.WithTimeout(ctx, r.limits.Query)
	defer cancel()
	list, err := publish.ReadList(ctx, r.send, trial)
	if err != nil || list.Engine == "" || !list.IsPublished() || r.engines.checkNotForeign(node, list.Identity) != nil {
		return err
	}
	member, _ := r.members.Get(node) // member.Name is empty if the node was removed
	docs, err := r.buckets.List(ctx)
	for _, doc := range docs {
		// The node's old and current addresses may lead to the same engine, which must not be
		// demoted. [Guard.Pass] learns the ID of the engine at the current address, so the lookup
		// by ID below detects that case.
		if err := r.guard.Pass(ctx, demote, doc.Name, member.Name); err != nil {
			return err
		}
		if len(r.engines.NamesOf(list.Engine)) > 0 {
			return nil
		}
		all := enginecmd.Demote{VBuckets: lostOf(doc, func(uint16) bool { return true })}
		active, failed := enginecmd.Ask(ctx, r.send, 0, trial, doc.Name, all)
		if len(active) > 0 {
			r.log.With("part", "janitor", "bucket", doc.Name).Warn("former_engine_demoted", "node", node,
				"vbuckets", len(active), "err", failed)
		}
		if !engineconn.WithoutBucket(failed) {
			err = errors.Join(err, failed)
		}
	}
	return err
}
