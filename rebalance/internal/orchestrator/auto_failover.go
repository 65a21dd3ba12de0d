package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/agentcmd"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// AutoFailoverName is the name of the process that watches for nodes that have been down for too long.
const AutoFailoverName = "auto_failover"

// Limits of the settings.
const (
	shortestAfter, longestAfter = 5 * time.Second, time.Hour
	mostNodes                   = 100
)

// errNoWitness refuses automatic failover without agents: only they can tell a dead node from one that the manager alone can't reach.
var errNoWitness = errors.New("rebalance: automatic failover needs an agent beside every node")

// SetAutoFailover implements Cluster.SetAutoFailover.
func (c *Control) SetAutoFailover(ctx context.Context, s cluster.AutoFailoverSettings) error {
	after := s.After.Duration()
	switch {
	case s.Mode == cluster.AutoFailoverOff:
		s = cluster.AutoFailoverSettings{Mode: s.Mode}
	case s.Mode != cluster.AutoFailoverWatch:
		return fmt.Errorf("rebalance: automatic failover %q, must be %s or %s", s.Mode, cluster.AutoFailoverWatch, cluster.AutoFailoverOff)
	case after < shortestAfter || after > longestAfter:
		return fmt.Errorf("rebalance: automatic failover after %v, must be %v to %v", after, shortestAfter, longestAfter)
	case s.MaxNodes < 1 || s.MaxNodes > mostNodes:
		return fmt.Errorf("rebalance: automatic failover of %d nodes, must be 1 to %d", s.MaxNodes, mostNodes)
	case !c.Members.AllWithAgents():
		return errNoWitness
	}
	return c.AutoFailoverSettings.Save(ctx, s)
}

// AutoFailover implements Cluster.AutoFailover.
func (c *Control) AutoFailover() cluster.AutoFailover {
	is := cluster.AutoFailover{AutoFailoverSettings: cluster.AutoFailoverSettings{Mode: cluster.AutoFailoverOff}}
	if s := c.AutoFailoverSettings.Last(); s != nil && s.Mode != cluster.AutoFailoverOff {
		is.AutoFailoverSettings, is.Decision = *s, c.decision.Load()
	}
	return is
}

// AutoFailoverProcess returns the process.
func (c *Control) AutoFailoverProcess() actors.Process { return &autoFailover{Control: c} }

// autoFailover says which nodes would be failed over, as its machine decides. It changes nothing.
type autoFailover struct {
	actors.Base
	*Control
	machine autoFailoverMachine
	// probes has the nodes whose agent is silent, and that no other node replicates from.
	probes map[string]*probe
}

// probe is what other agents have found when they tried the engine of a node.
type probe struct{ running, gone bool }

type (
	frameDue struct{}
	probed   struct {
		probe *probe
		gone  bool
	}
	failoverChecked struct {
		nodes []string
		err   error
	}
)

// frameEvery is the time between two frames.
const frameEvery = time.Second

func (a *autoFailover) Init(c *actors.Context) error {
	a.decision.Store(nil)
	c.SendAfter(frameEvery, frameDue{})
	return nil
}

func (a *autoFailover) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case frameDue:
		c.SendAfter(frameEvery, frameDue{})
		if s := a.AutoFailoverSettings.Last(); s == nil || s.Mode == cluster.AutoFailoverOff {
			a.machine = autoFailoverMachine{}
		} else if nodes := a.machine.see(a.frame(c), *s); nodes != nil {
			c.Go(func(ctx context.Context) any { return failoverChecked{nodes, a.check(ctx, nodes)} })
		}
	case probed:
		*m.probe = probe{gone: m.gone}
	case failoverChecked:
		a.machine.answered(m.nodes, m.err)
	default:
		return a.Base.HandleInfo(c, msg)
	}
	if now := a.machine.decision; now != a.decision.Swap(now) && now != nil {
		a.Logs.Part(AutoFailoverName).Warn("auto_failover_decided", "nodes", now.Nodes, "refused", string(now.Refused), "reason", now.Reason)
		a.Events.Publish(*now)
	}
	return nil
}

// check returns why a failover would be refused, or could not be completed.
func (a *autoFailover) check(ctx context.Context, nodes []string) error {
	ctx, cancel := context.WithTimeout(ctx, checkAgain)
	defer cancel()
	report, err := a.CheckFailover(ctx, cluster.FailoverRequest{Nodes: nodes})
	if err != nil {
		return err
	}
	return report.Err
}

func (a *autoFailover) frame(c *actors.Context) frame {
	f := frame{At: c.Clock().Now(), Members: settings.NamesOf(a.Members.Active()), Maintenance: a.Maintenance.On()}
	_, f.HalfIsEnough = a.Store.(store.Leased) // it has chosen one of several managers
	statuses := a.NodeStatuses()
	probes := map[string]*probe{}
	f.Up, f.Down = standing(f.Members, statuses, func(node string) bool {
		if a.hearing(c.Ctx(), node, f.Members, statuses) {
			return true
		}
		p := cmp.Or(a.probes[node], new(probe))
		if probes[node] = p; !p.running {
			p.running = true
			c.Go(func(ctx context.Context) any { return probed{p, a.gone(ctx, node, statuses)} })
		}
		return p.gone
	})
	a.probes = probes
	return f
}

// Each probe asks up to witnesses agents, and waits probeTimeout for each.
const (
	witnesses    = 2
	probeTimeout = 3 * time.Second
)

// gone reports whether other agents confirm that the engine of a node doesn't answer. One that reaches it is enough to deny that.
func (a *autoFailover) gone(ctx context.Context, node string, statuses []cluster.NodeStatus) bool {
	confirmed := 0
	for _, is := range statuses {
		if confirmed == witnesses || is.Node == node || is.Agent == nil || is.Agent.State != cluster.AgentConnected {
			continue
		}
		gone, err := agentcmd.WithTimeout(ctx, probeTimeout, func(ctx context.Context) (bool, error) { return a.Fleet.Remote.Probe(ctx, is.Node, node) })
		switch {
		case err != nil:
			a.Logs.Part(AutoFailoverName).Debug("no_witness", "node", node, "witness", is.Node, "err", err)
		case !gone:
			return false
		default:
			confirmed++
		}
	}
	return confirmed > 0
}

// hearing reports whether another node, whose agent answers, replicates from a node.
func (a *autoFailover) hearing(ctx context.Context, node string, members []string, statuses []cluster.NodeStatus) bool {
	docs, err := a.Buckets.List(ctx)
	if err != nil {
		return false
	}
	for _, doc := range docs {
		for _, chain := range doc.Map {
			if chain.Active() != node {
				continue
			}
			for _, is := range statuses {
				if is.Agent != nil && is.Agent.State == cluster.AgentConnected && slices.Contains(members, is.Node) && chain.Contains(is.Node) {
					return true
				}
			}
		}
	}
	return false
}
