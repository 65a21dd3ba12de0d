package healing

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// gatherFacts collects the [facts] about the cluster without querying any node. The [goal] may be
// nil. Fields that depend on the state of the [process] actor, such as Survey, are left unset.
func (s *Service) gatherFacts(ctx context.Context, now time.Time, g *goal) (*facts, error) {
	doc, view := s.Members.Latest(), s.Snapshot()
	f := &facts{
		At: now, Settings: s.current(), Healing: doc.Healing, Goal: g, Members: s.Members.All(),
		Maintenance: s.Maintenance.On(), Restarting: doc.RollingRestart.Unfinished, Replacing: doc.Replacement.Unfinished,
		HalfIsEnough: s.Shared, Frozen: s.Limits.Frozen,
		State: view.State, Retry: view.RetryKind, Dates: s.latestDecision().Dates.next(&doc.Healing, now), Saved: doc.Saved,
		WithOldCopies: doc.RejoiningNodes(), Fences: doc.Fences,
	}
	if view.Running != nil {
		f.Run = view.Running.Kind
	}
	var automatic []string
	for _, m := range doc.Members {
		peer, _ := s.Agents.Peer(m.Name)
		n := node{
			Node: s.Health.Node(m.Name), Heard: s.Health.LastHeard(m.Name),
			HasAgent: m.Agent != "", Connected: peer.State == remote.Connected,
		}
		isActive := m.Membership == cluster.Active
		n.Loading = !isActive && f.Expects(m.Name) && s.Warmups.Of(m.Name) != ""
		f.add(n, isActive, s.latestDecision())
		if isActive {
			continue
		}
		names := func(i cluster.Incident) bool { return i.Refused == "" && slices.Contains(i.Nodes, m.Name) }
		if f.Expects(m.Name) || slices.ContainsFunc(f.Incidents, names) {
			automatic = append(automatic, m.Name)
		}
	}
	healthy := !slices.ContainsFunc(f.Nodes, func(n node) bool { return n.Problem != "" || !n.Connected || n.DiskFails || n.DiskWaits > 0 })
	isWhole := healthy && len(automatic) == 0 && f.Rebuild == nil && len(f.Returns)+len(f.Failbacks)+len(f.Releasable) == 0
	hasWrongClock := slices.ContainsFunc(f.Nodes, func(n node) bool { return n.WrongClock != 0 })
	if g == nil && f.Marked == nil && !hasWrongClock && (isWhole || f.Settings.Mode == cluster.AutoFailoverOff) {
		return f, nil
	}
	var err error
	if f.Buckets, err = s.Buckets.List(ctx); err != nil {
		return nil, err
	}
	f.Findings = map[string]findings.Bucket{}
	for _, doc := range f.Buckets {
		if f.Findings[doc.Name], err = s.Findings.Of(ctx, doc); err != nil {
			return nil, err
		}
	}
	f.classifyFailedOver(automatic)
	if f.Marked != nil || slices.ContainsFunc(slices.Concat(f.Nodes, f.Away), func(n node) bool { return n.Exited }) {
		if err := s.readConfigs(ctx, f); err != nil {
			return nil, err
		}
	}
	for _, doc := range f.Buckets {
		if err := s.Guard.Problem(nodes.Change, doc.Name, ""); err != nil && f.Held == nil {
			f.Held = fmt.Errorf("bucket %q is held: %w", doc.Name, err)
		}
	}
	if addsBack(f.Settings) && len(f.Returns)+len(f.Failbacks)+len(f.Marked) > 0 {
		err = s.findDamage(ctx, f, view)
	}
	return f, err
}

// add appends a member to f.Nodes, f.Away or f.Out. If the member has announced that it is about to
// stop, add also appends it to f.Marked. The last argument is the previous [decision].
func (f *facts) add(n node, isActive bool, last *decision) {
	n.InRestartWindow = f.Dates.isRecent(f.StoppedAt(n.Name), f.At)
	if f.isMarked(n) {
		f.Marked = append(f.Marked, n)
	}
	// A node that is still queued for permission to stop keeps its engine running, so it must not
	// look as if it were stopping. Clear its request here. The queue uses the copy in f.Marked.
	onlyWaitsForPermission := n.asksPermission() && !f.hasTurn(n.Name, last)
	if !f.isMarked(n) || onlyWaitsForPermission {
		n.Machine.Stop.ID = ""
	}
	switch {
	case isActive:
		f.Nodes = append(f.Nodes, n)
		return
	case f.Expects(n.Name):
		f.Away = append(f.Away, n)
	default:
		f.Out = append(f.Out, n)
	}
	f.FailedOver = append(f.FailedOver, n.Name)
}

// classifyFailedOver finds the automatically failed-over nodes that are still in some bucket's map:
//
//   - If the failover deliberately skipped the bucket, the bucket still depends on the node. The
//     node is therefore listed with the active members, in f.Nodes.
//   - If the failover began in the bucket but didn't finish, the node is added to f.Unfinished.
func (f *facts) classifyFailedOver(automatic []string) {
	if len(automatic) == 0 {
		return
	}
	var awaited []string
	for _, doc := range f.Buckets {
		spared := f.AwaitedBy(doc, automatic)
		awaited = append(awaited, spared...)
		if f.Settings.Mode == cluster.AutoFailoverOn && f.State != cluster.FailingOver {
			f.Unfinished = lists.Union(f.Unfinished, lists.Intersect(lists.Exclude(automatic, spared...), doc.Map.Nodes()))
		}
	}
	var away []node
	for _, n := range f.Away {
		if slices.Contains(awaited, n.Name) {
			f.Nodes = append(f.Nodes, n)
		} else {
			away = append(away, n)
		}
	}
	f.Away = away
}

// readConfigs sets f.Ephemeral and f.MinDurable.
func (s *Service) readConfigs(ctx context.Context, f *facts) error {
	for _, doc := range f.Buckets {
		config, err := s.Creator.Config(ctx, doc.Name)
		if catalog.IgnoreNotFound(err) != nil {
			return err
		}
		if config.Kind == cluster.Ephemeral {
			f.Ephemeral = append(f.Ephemeral, doc.Name)
		}
		if config.HasMinDurability() {
			f.MinDurable = append(f.MinDurable, doc.Name)
		}
	}
	return nil
}

// findDamage finds out which copies are in conflict, have diverged, may have lost writes, or are
// out of sync. It sets f.Conflicts, f.Diverged, f.Losses, f.InSync and f.Refilling.
func (s *Service) findDamage(ctx context.Context, f *facts, view orchestrator.View) error {
	f.KnowsDamage = true
	f.Losses = map[string][]cluster.PossibleLoss{}
	f.Diverged = map[string]cluster.Divergence{}
	f.Refilling = map[string][]string{}
	isDue := func(n node) bool { return slices.Contains(f.FailbackNodes(), n.Name) }
	maySwap := f.State == cluster.Idle && (f.Marked != nil || slices.ContainsFunc(f.Nodes, isDue))
	for _, doc := range f.Buckets {
		f.Diverged[doc.Name] = view.Repairs[doc.Name].Bucket.KeptChanges
		for _, hold := range view.Repairs[doc.Name].Bucket.Held {
			if kind := cluster.KindOfHold(hold); kind == cluster.HeldConflict || kind == cluster.HeldOrphaned {
				f.Conflicts = lists.Union(f.Conflicts, []string{doc.Name})
			}
		}
		safety, err := s.Repairer.Safety(ctx, doc, func(name string) bool { return name != "" && maySwap })
		if err != nil {
			return err
		}
		if maySwap && safety.OutOfSync == 0 {
			f.InSync = append(f.InSync, doc.Name)
		}
		f.Refilling[doc.Name] = safety.Refilling
		f.Losses[doc.Name] = safety.Losses
	}
	return nil
}

// replicaWitnesses returns the nodes that replicate from the named node and whose agents are
// connected. These nodes would notice if the named node's engine were alive.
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
