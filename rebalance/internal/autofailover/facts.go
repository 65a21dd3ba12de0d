package autofailover

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// gatherFacts takes a snapshot of the cluster without querying any node. It leaves Witnesses and BadDisk unset.
func (s *Service) gatherFacts(ctx context.Context, now time.Time) (*facts, error) {
	doc, view := s.Members.Latest(), s.Snapshot()
	f := &facts{
		At: now, Settings: s.current(), Healing: doc.Healing, Maintenance: s.Maintenance.On(), HalfIsEnough: s.Shared, Frozen: s.Limits.Frozen,
		State: view.State, Rebuilding: rebuilding(view), Returning: view.Running != nil && view.Running.Origin.Who == addBackOrigin,
		Retrying: view.Retry != nil, Dates: s.datesOf(&doc.Healing, now), Saved: doc.Saved,
	}
	var failedOver []string
	for _, m := range doc.Members {
		peer, _ := s.Agents.Peer(m.Name)
		n := node{Node: s.Health.Node(m.Name), Heard: s.Health.LastHeard(m.Name), HasAgent: m.Agent != "", Connected: peer.State == remote.Connected}
		if m.Membership == cluster.Active {
			f.Nodes = append(f.Nodes, n)
			continue
		}
		if f.Expects(m.Name) {
			n.Loading = s.Warmups.Of(m.Name) != ""
			f.Away = append(f.Away, n)
		}
		if slices.ContainsFunc(f.Incidents, func(i cluster.Incident) bool { return i.Refused == "" && slices.Contains(i.Nodes, m.Name) }) {
			failedOver = append(failedOver, m.Name)
		}
	}
	healthy := !slices.ContainsFunc(f.Nodes, func(n node) bool { return n.Problem != "" || !n.Connected || n.DiskFails || n.DiskWaits > 0 })
	if f.Settings.Mode == cluster.AutoFailoverOff || healthy && len(failedOver) == 0 && f.Rebuild == nil && len(f.Returns) == 0 {
		return f, nil
	}
	var err error
	if f.Buckets, err = s.Buckets.List(ctx); err != nil {
		return nil, err
	}
	if f.Settings.Mode == cluster.AutoFailoverOn && f.State != cluster.FailingOver && len(failedOver) > 0 {
		f.Unfinished = catalog.InMaps(f.Buckets, lists.Union(failedOver))
	}
	for _, doc := range f.Buckets {
		if err := s.Guard.Problem(nodes.Change, doc.Name, ""); err != nil && f.Held == nil {
			f.Held = fmt.Errorf("bucket %q is held: %w", doc.Name, err)
		}
	}
	if addsBack(f.Settings) && len(f.Returns) > 0 {
		err = s.findDamage(ctx, f, view)
	}
	return f, err
}

// findDamage sets f.Conflicts and f.Losses.
func (s *Service) findDamage(ctx context.Context, f *facts, view orchestrator.View) error {
	f.Losses = map[string][]cluster.PossibleLoss{}
	for _, doc := range f.Buckets {
		for _, hold := range view.Repairs[doc.Name].Bucket.Held {
			if kind := cluster.KindOfHold(hold); kind == cluster.HeldConflict || kind == cluster.HeldOrphaned {
				f.Conflicts = lists.Union(f.Conflicts, []string{doc.Name})
			}
		}
		safety, err := s.Janitor.Repairer.Safety(ctx, doc, func(string) bool { return false })
		if err != nil {
			return err
		}
		for _, loss := range safety.Losses {
			f.Losses[doc.Name] = append(f.Losses[doc.Name], cluster.PossibleLoss{Since: loss.Since, Found: loss.Found})
		}
	}
	return nil
}

// replicaWitnesses returns the nodes that replicate from the named node and whose agents are connected. They would notice if its engine were alive.
func (f *facts) replicaWitnesses(name string) (replicaWitnesses []string) {
	connected := f.names(func(n node) bool { return n.Connected })
	for _, doc := range f.Buckets {
		for _, chain := range doc.Map {
			if chain.Active() == name {
				replicaWitnesses = lists.Union(replicaWitnesses, lists.Intersect(chain.Replicas(), connected))
			}
		}
	}
	return replicaWitnesses
}

// A probe asks this many agents at a time, and waits probeTimeout for their answers.
const (
	probers      = 3
	probeTimeout = 3 * time.Second
)

// probe asks agents to contact a node's engine, and returns those that could not reach it. It returns nil if any of them could.
func (s *Service) probe(ctx context.Context, name string, agents []string) []string {
	for some := range slices.Chunk(agents, probers) {
		gone, failed := engineconn.Each(some, func(agent string) (bool, error) {
			return workercmd.WithTimeout(ctx, probeTimeout, func(ctx context.Context) (bool, error) { return s.Agents.Probe(ctx, agent, name) })
		})
		switch {
		case len(gone) == 0:
			s.Log.With("part", Name).Debug("no_witness", "node", name, "err", failed)
		case slices.Contains(slices.Collect(maps.Values(gone)), false):
			return nil
		default:
			return slices.Sorted(maps.Keys(gone))
		}
	}
	return nil
}
