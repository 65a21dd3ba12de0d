package healing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// The functions in this file carry out an automatic failover. They run in a goroutine of their own,
// so that the process can keep handling messages.

// attempt is one try at an automatic failover of some nodes. Unless the mode of automatic failover
// is [cluster.AutoFailoverOn], the attempt is only a dry run.
type attempt struct {
	nodes []string
	// basis is the cluster's state when the failover was decided on. The field seen describes how
	// each node went down, for the [cluster.Incident] that records the failover.
	basis facts
	seen  []cluster.IncidentStep
	// dryRunFirst means that the attempt begins with a dry run. Starting a failover stops any
	// running operation. The dry run avoids stopping that operation for a failover that is then
	// refused.
	dryRunFirst bool
	// decided is called just before the failover begins.
	decided func(plan)
}

func (a *attempt) request(p plan) catalog.Failover {
	var why []string
	for _, step := range a.seen {
		why = append(why, step.Text)
	}
	return catalog.Failover{
		Kind:  catalog.AutomaticFailover,
		Nodes: p.nodes, Who: catalog.AutomaticOrigin, Reason: strings.Join(why, "; "), RiskDurable: !*a.basis.Settings.KeepDurable,
	}
}

// try checks an automatic failover and carries it out. It returns the plan, and an error if the
// failover was refused or has failed. If automatic failover is only set to watch, and not to act,
// try stops after a dry run.
func (s *Service) try(ctx context.Context, a *attempt) (plan, error) {
	if acts := a.basis.Settings.Mode == cluster.AutoFailoverOn; !acts || a.dryRunFirst {
		refused, err := s.check(ctx, a, a.basis.plan(a.nodes, nil), true)
		p := a.basis.plan(a.nodes, refused)
		if err = cmp.Or(err, p.refusal()); err != nil || !acts {
			return p, err
		}
	}
	result, err := s.Orchestrator.AsFailover(ctx, a.nodes, func(ctx context.Context) (any, error) { return s.failOver(ctx, a) })
	p, _ := result.(plan)
	return p, err
}

// checkTimeout bounds a check of the copies. Each of its queries has a shorter timeout.
const checkTimeout = time.Minute

// check queries the copies of the buckets in a [plan], and returns an error for each bucket whose
// failover would be unsafe or incomplete.
//
// The last argument is true if no failover will follow directly. Otherwise check also records the
// state of the copies for that failover: see [failover.Failovers.CheckEach].
func (s *Service) check(ctx context.Context, a *attempt, p plan, forecast bool) (map[string]error, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	refused, err := s.Failovers.CheckEach(ctx, a.request(p), p.scope, forecast)
	for bucket, why := range refused {
		refused[bucket] = s.withSeqnos(ctx, a, why)
	}
	if err == nil && (len(refused) == 0 || len(refused) < len(p.scope)) {
		err = s.probeAgain(ctx, &a.basis, p)
	}
	return refused, err
}

// withSeqnos adds detail to the error for a failover that was refused because replicas are behind.
// As an example, it appends the last known seqnos of the copies of one affected vbucket. Other
// errors are returned unchanged.
func (s *Service) withSeqnos(ctx context.Context, a *attempt, refusal error) error {
	var unsafe *cluster.UnsafeFailover
	if !errors.As(refusal, &unsafe) || cluster.RefusalOf(refusal) != cluster.RefusedStaleCopy {
		return refusal
	}
	for _, doc := range a.basis.Buckets {
		if losses := unsafe.Incomplete[doc.Name]; len(losses) > 0 {
			vb := losses[0].VBuckets[0]
			seqnos, err := s.Repairer.Seqnos(ctx, doc, vb)
			var each []string
			for _, node := range slices.Sorted(maps.Keys(seqnos)) {
				each = append(each, fmt.Sprintf("%d on %s", seqnos[node], node))
			}
			if err == nil && len(each) > 0 { // the refusal is still useful without the seqnos
				return fmt.Errorf("%w; the last known seqnos of vb %d are %s", refusal, vb, strings.Join(each, ", "))
			}
		}
	}
	return refusal
}

// errRecovered ends an attempt that is no longer needed.
var errRecovered = errors.New("a node has come back, or the settings have changed")

// failOver checks all rules again while nothing else can change the cluster, and fails over the
// buckets that are safe.
func (s *Service) failOver(ctx context.Context, a *attempt) (p plan, err error) {
	f, err := s.confirm(ctx, a)
	if err != nil {
		return p, err
	}
	checked := f.plan(a.nodes, nil)
	refused, problem := s.check(ctx, a, checked, false)
	if f, err = s.confirm(ctx, a); err != nil || problem != nil { // the check has taken time, so confirm again
		return p, cmp.Or(err, problem)
	}
	if p = f.plan(a.nodes, refused); !p.isWithin(checked) {
		return p, errRecovered
	}
	if err := cmp.Or(p.refusal(), s.findDamage(ctx, f, s.Snapshot())); err != nil {
		return p, err
	}
	a.decided(p)
	_, err = s.Failovers.Execute(ctx, a.request(p), p.scope, func(h *catalog.Healing) { recordFailover(h, p, a.seen, f) })
	return p, err
}

// confirm reads the cluster's state afresh, and returns an error if the failover is no longer
// needed or allowed.
func (s *Service) confirm(ctx context.Context, a *attempt) (*facts, error) {
	f, err := s.gatherFacts(ctx, time.Now(), nil)
	if err != nil {
		return nil, err
	}
	return f, f.confirms(a)
}

// confirms checks a planned automatic failover against freshly gathered [facts]. It returns an
// error if the failover is no longer needed or allowed.
//
// Details that aren't gathered anew, such as which disks count as bad, are copied from the facts on
// which the failover was planned.
func (f *facts) confirms(a *attempt) error {
	f.Unfinished = a.basis.Unfinished
	for i, n := range f.Nodes {
		if j := slices.IndexFunc(a.basis.Nodes, func(was node) bool { return was.Name == n.Name }); j >= 0 {
			was := a.basis.Nodes[j]
			f.Nodes[i].Witnesses, f.Nodes[i].BadDisk, f.Nodes[i].HadDiskErrors = was.Witnesses, was.BadDisk, was.HadDiskErrors
		}
	}
	if f.Settings.Mode != cluster.AutoFailoverOn || len(lists.Exclude(a.nodes, lists.Union(f.names(node.isDown), f.Unfinished)...)) > 0 {
		return errRecovered
	}
	return f.refusal(a.nodes)
}
