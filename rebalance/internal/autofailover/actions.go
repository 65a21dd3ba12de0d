package autofailover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// The functions in this file run outside the process's mailbox.

// attempt is a failover to check and, if the mode is "on", to carry out.
type attempt struct {
	nodes []string
	// basis is the snapshot that led to the attempt, and seen describes how each node went down.
	basis facts
	seen  []cluster.IncidentStep
	// dryRunFirst means that a dry run comes first, so that no running operation is stopped for a failover that would be refused.
	dryRunFirst bool
	// decided is called just before the failover begins.
	decided func()
}

func (a *attempt) request() cluster.FailoverRequest {
	var why []string
	for _, step := range a.seen {
		why = append(why, step.Text)
	}
	return cluster.FailoverRequest{Nodes: a.nodes, Who: automaticOrigin, Reason: strings.Join(why, "; "), RiskDurable: !*a.basis.Settings.KeepDurable}
}

// try runs an attempt, and returns why it was refused or failed. If the mode is "watch", it only does a dry run.
func (s *Service) try(ctx context.Context, a *attempt) error {
	if acts := a.basis.Settings.Mode == cluster.AutoFailoverOn; !acts || a.dryRunFirst {
		if err := s.check(ctx, a); err != nil || !acts {
			return err
		}
	}
	_, err := s.Orchestrator.FailoverIf(ctx, a.request(), func(ctx context.Context, problem error) (func(*catalog.Healing), error) {
		return s.confirm(ctx, a, problem)
	})
	return err
}

// checkTimeout bounds a check of the copies. Each of its queries has a shorter timeout.
const checkTimeout = time.Minute

// check does a dry run of the failover, and returns why it would be refused or incomplete.
func (s *Service) check(ctx context.Context, a *attempt) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	report, err := s.Failovers.DryRun(ctx, a.request())
	if err == nil {
		return report.Err
	}
	return s.withSeqnos(ctx, a, err)
}

// withSeqnos adds the last known seqnos of one affected vbucket to a refusal that is due to stale copies.
func (s *Service) withSeqnos(ctx context.Context, a *attempt, refusal error) error {
	var unsafe *cluster.UnsafeFailover
	if !errors.As(refusal, &unsafe) || cluster.RefusalOf(refusal) != cluster.RefusedStaleCopy {
		return refusal
	}
	for _, doc := range a.basis.Buckets {
		if losses := unsafe.Incomplete[doc.Name]; len(losses) > 0 {
			vb := losses[0].VBuckets[0]
			seqnos, err := s.Failovers.Repairer.Seqnos(ctx, doc, vb)
			var each []string
			for _, node := range slices.Sorted(maps.Keys(seqnos)) {
				each = append(each, fmt.Sprintf("%d on %s", seqnos[node], node))
			}
			if err == nil && len(each) > 0 { // the seqnos are optional
				return fmt.Errorf("%w; the last known seqnos of vb %d are %s", refusal, vb, strings.Join(each, ", "))
			}
		}
	}
	return refusal
}

// errRecovered ends an attempt that is no longer needed.
var errRecovered = errors.New("a node has come back, or the settings have changed")

// confirm checks all rules again while nothing else can change the cluster. It takes a new snapshot, because querying the nodes has taken time.
func (s *Service) confirm(ctx context.Context, a *attempt, problem error) (func(*catalog.Healing), error) {
	f, err := s.gatherFacts(ctx, time.Now())
	if err != nil {
		return nil, err
	}
	if err := f.confirms(a); err != nil {
		return nil, err
	}
	if problem != nil {
		return nil, s.withSeqnos(ctx, a, problem)
	}
	if err := s.findDamage(ctx, f, s.Snapshot()); err != nil {
		return nil, err
	}
	a.decided()
	if len(a.seen) == 0 { // the attempt completes an earlier failover, which has already been counted
		return nil, nil //nolint:nilnil // nothing to add
	}
	return func(h *catalog.Healing) { recordFailover(h, a.nodes, a.seen, f) }, nil
}

// confirms checks an attempt against f, a later snapshot. It first copies the fields that only the process can fill in from a.basis.
func (f *facts) confirms(a *attempt) error {
	f.Unfinished = a.basis.Unfinished
	for i, n := range f.Nodes {
		if j := slices.IndexFunc(a.basis.Nodes, func(was node) bool { return was.Name == n.Name }); j >= 0 {
			f.Nodes[i].Witnesses, f.Nodes[i].BadDisk = a.basis.Nodes[j].Witnesses, a.basis.Nodes[j].BadDisk
		}
	}
	if f.Settings.Mode != cluster.AutoFailoverOn || len(lists.Exclude(a.nodes, lists.Union(f.names(node.down), f.Unfinished)...)) > 0 {
		return errRecovered
	}
	return f.refusal(a.nodes)
}

// rebuild starts the next part of a rebuild, or ends the rebuild if no more replicas can be built. It skips the copies in failed.
func (s *Service) rebuild(ctx context.Context, f *facts, failed []planner.Copy) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	order, err := f.rebuildOrder(s.Members.Active(), failed)
	if err != nil {
		return err
	}
	if order.Rebuild == planner.NoRebuild {
		return s.edit(ctx, func(h *catalog.Healing) {
			if h.Rebuild != nil && *h.Rebuild == *f.Rebuild {
				h.EndRebuild(f.At, rebuilt(f.Buckets))
			}
		})
	}
	if err := s.Planner.CheckRebuildRoom(ctx, f.Buckets, order.Rebuild, order.Avoid); err != nil {
		return err
	}
	now, err := s.gatherFacts(ctx, time.Now()) // an operator may have intervened meanwhile
	if err != nil || !now.rebuildDue() {
		return err
	}
	if err := now.rebuildObstacle(); err != nil {
		return err
	}
	return s.Orchestrator.Start(ctx, s.Orchestrator.NewRun(), order)
}
