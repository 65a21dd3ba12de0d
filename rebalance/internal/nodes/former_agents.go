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

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A remote agent keeps replicating into its node even without a manager. So it must be told when the node no longer uses it: two agents
// that replicate into one node would keep breaking each other's connections.

// Retirer deals with the agents and engines that nodes no longer use.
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

	// round is held during a round of attempts.
	round chan struct{}

	mu sync.Mutex
	// tried has the agents that have not answered this manager. They are only retried in the background, because their machines may be gone for good.
	tried map[catalog.FormerAgent]bool
}

const (
	// DismissTimeout is the timeout for an agent to end its replications.
	DismissTimeout = 3 * time.Second
	// formerPause is the time between two attempts to reach them.
	formerPause = 5 * time.Second
)

// DismissAgents notifies the former agents that have not been tried yet.
func (f *Retirer) DismissAgents(ctx context.Context) {
	f.mu.Lock()
	untried := slices.DeleteFunc(slices.Clone(f.members.Latest().FormerAgents), func(a catalog.FormerAgent) bool { return f.tried[a] })
	f.mu.Unlock()
	f.try(ctx, untried, nil)
}

// MarkTried says that a former agent has just failed to answer, so that DismissAgents doesn't wait for it again.
func (f *Retirer) MarkTried(agent catalog.FormerAgent) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.tried[agent] = true
}

// retry tries all former agents and engines at intervals, until ctx ends.
func (f *Retirer) retry(ctx context.Context) {
	for {
		select {
		case <-time.After(formerPause):
		case <-ctx.Done():
			return
		}
		doc := f.members.Latest()
		f.try(ctx, doc.FormerAgents, doc.FormerEngines)
	}
}

// try makes one attempt for each agent and engine, and forgets those that can do no more harm.
func (f *Retirer) try(ctx context.Context, agents []catalog.FormerAgent, engines []catalog.FormerEngine) {
	if len(agents)+len(engines) == 0 {
		return
	}
	select {
	case f.round <- struct{}{}:
		defer func() { <-f.round }()
	case <-ctx.Done():
		return
	}
	log := f.log.With("part", "agents")
	if len(agents) > 0 {
		if err := f.leadership.Take(ctx); err != nil {
			log.Warn("former_agents_not_told", "err", err)
			return
		}
	}
	var attempts sync.WaitGroup
	told, demoted := make([]error, len(agents)), make([]error, len(engines))
	for i, agent := range agents {
		attempts.Go(func() { told[i] = f.letGo(ctx, agent) })
	}
	for i, engine := range engines {
		attempts.Go(func() { demoted[i] = f.demoteAt(ctx, engine) })
	}
	attempts.Wait()
	if slices.Contains(told, nil) || slices.Contains(demoted, nil) {
		err := f.members.Change(ctx, func(doc *catalog.ClusterDocument) error {
			doc.FormerAgents, doc.FormerEngines = unfinished(doc.FormerAgents, agents, told), unfinished(doc.FormerEngines, engines, demoted)
			return nil
		})
		if err != nil && ctx.Err() == nil {
			log.Warn("former_agents_not_noted", "err", err)
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for i, agent := range agents {
		if told[i] != nil && !f.tried[agent] {
			log.Warn("former_agent_not_told", "node", agent.Node, "agent", agent.Agent, "err", told[i])
		}
		f.tried[agent] = true
	}
	left := f.members.Latest().FormerAgents
	maps.DeleteFunc(f.tried, func(agent catalog.FormerAgent, _ bool) bool { return !slices.Contains(left, agent) })
}

// unfinished returns the entries of a list, except those that were tried without an error.
func unfinished[T comparable](list, tried []T, errs []error) []T {
	return slices.DeleteFunc(slices.Clone(list), func(entry T) bool {
		i := slices.Index(tried, entry)
		return i >= 0 && errs[i] == nil
	})
}

// letGo makes an agent demote the engine that its node has left behind, if any, and stop replicating. It returns nil once the agent is no longer needed.
func (f *Retirer) letGo(ctx context.Context, former catalog.FormerAgent) error {
	if runs, err := f.listens(ctx, former.Agent); !runs {
		return err
	}
	doc, name := f.members.Latest(), former.Node+"@"+former.Agent
	if !slices.Contains(doc.FormerAgents, former) {
		return errors.New("it was told meanwhile, or is in use again")
	}
	defer f.members.Try(cluster.Node{Name: name, Agent: former.Agent}, former.Node)()
	var notDemoted error
	if slices.ContainsFunc(doc.FormerEngines, func(e catalog.FormerEngine) bool { return e.Node == former.Node }) {
		notDemoted = f.demote(ctx, name, former.Node) // if that fails, the agent has to leave all the same, and joins again for the next attempt
	}
	ctx, cancel := context.WithTimeout(ctx, DismissTimeout)
	defer cancel()
	err := f.router.Remote.Leave(ctx, name)
	var refused *cluster.AgentError
	var taken *cluster.NodeTakenError
	if errors.As(err, &refused) && refused.Refused || errors.As(err, &taken) {
		return nil // it belongs to another cluster or node
	}
	return errors.Join(notDemoted, err)
}

// listens reports whether a process accepts connections at an address. It returns an error if the address is silent, which proves nothing.
func (f *Retirer) listens(ctx context.Context, addr string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, DismissTimeout)
	defer cancel()
	conn, err := transport.Dial(ctx, f.router.Remote.Dial, addr)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, fs.ErrNotExist):
		return false, nil
	case err != nil:
		return false, err
	}
	_ = conn.Close()
	return true, nil
}
