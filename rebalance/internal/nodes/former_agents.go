package nodes

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A remote agent keeps replicating into its node even without a manager. So it must be told when the node no longer uses it: two agents
// that replicate into one node would keep breaking each other's connections.

// FormerAgents tells remote agents that they are no longer used.
type FormerAgents struct {
	nodes *Nodes
	mu    sync.Mutex
	// silent has the time of the last attempt for agents that have not answered.
	silent map[string]time.Time
}

const (
	// LetGoLimit is the timeout for an agent to end its replications.
	LetGoLimit = 3 * time.Second
	// silentPause is the time between two attempts if an agent does not answer. Its machine may be gone for good.
	silentPause = time.Minute
)

// Tell notifies the former agents that can be reached. The others are retried later.
func (f *FormerAgents) Tell(ctx context.Context) {
	doc, _, err := f.nodes.Members.Read(ctx)
	if err != nil || len(doc.FormerAgents) == 0 {
		return
	}
	if err := f.nodes.Leadership.Take(ctx); err != nil {
		f.nodes.Logs.Part("agents").Warn("former_agents_not_told", "err", err)
		return
	}
	byName := map[string]catalog.FormerAgent{}
	for _, former := range doc.FormerAgents {
		if name := former.Node + "@" + former.Agent; f.due(name) {
			byName[name] = former
		}
	}
	told, silent := engineconn.Each(lists.SortedKeys(byName), func(name string) (struct{}, error) {
		return workercmd.WithTimeout(ctx, LetGoLimit, func(ctx context.Context) (struct{}, error) { return struct{}{}, f.letGo(ctx, name, byName[name]) })
	})
	for name, err := range silent {
		f.nodes.Logs.Part("agents").Warn("former_agent_not_told", "node", byName[name].Node, "agent", byName[name].Agent, "err", err)
	}
	if len(told) == 0 {
		return
	}
	err = f.nodes.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		doc.FormerAgents = slices.DeleteFunc(doc.FormerAgents, func(former catalog.FormerAgent) bool {
			_, done := told[former.Node+"@"+former.Agent]
			return done
		})
		return nil
	})
	f.mu.Lock()
	for name := range told {
		delete(f.silent, name) // it may become a former agent again
	}
	f.mu.Unlock()
	if err != nil && ctx.Err() == nil {
		f.nodes.Logs.Part("agents").Warn("former_agents_not_noted", "err", err)
	}
}

// due reports whether it is time to try an agent, and records the attempt.
func (f *FormerAgents) due(name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if last, tried := f.silent[name]; tried && time.Since(last) < silentPause {
		return false
	}
	f.silent[name] = time.Now()
	return true
}

// letGo makes an agent stop replicating into its node. It returns nil once the agent no longer does that for this cluster.
func (f *FormerAgents) letGo(ctx context.Context, name string, former catalog.FormerAgent) error {
	conn, err := transport.Dial(ctx, f.nodes.Fleet.Remote.Dial, former.Agent)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, fs.ErrNotExist):
		return nil // the agent has exited
	case err != nil:
		return err
	}
	_ = conn.Close()
	defer f.nodes.Members.Try(cluster.Node{Name: name, Agent: former.Agent}, former.Node)()
	err = f.nodes.Fleet.Remote.Leave(ctx, name)
	var refused *cluster.AgentError
	var taken *cluster.NodeTakenError
	if errors.As(err, &refused) && refused.Refused || errors.As(err, &taken) {
		return nil // it belongs to another cluster or node
	}
	return err
}
