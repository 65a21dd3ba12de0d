package healing

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/store"
)

// surveyTimeout bounds a whole survey. It is longer than the timeouts of the survey's calls to
// etcd.
const surveyTimeout = 15 * time.Second

// survey holds the information that is needed to decide whether a node can safely stop, and is slow
// to gather: the cluster's status, and the state of the other managers and of etcd. It is gathered
// in the background, so that the [process] actor stays responsive.
type survey struct {
	// At is when the survey began, so all its facts are at least that new. It is zero if there is
	// no survey yet.
	At       time.Time
	Status   cluster.Status
	Managers []ManagerProblem
	// Voters lists the voting members of the store. It is nil if the store isn't replicated.
	Voters []store.Voter
	Err    error
}

// keepSurveying refreshes the [survey] of the cluster's state while the manager has to decide
// whether a node can safely stop. It does so every second, and also right after the node makes a
// request or finishes a preparatory [step].
func (p *process) keepSurveying(c *actors.Context, f *facts) {
	if !slices.ContainsFunc(f.Marked, node.needsVerdict) {
		p.survey = survey{}
		return
	}
	isAwaited, needsForecast := false, false
	for _, n := range f.Marked {
		progress := p.memory.stops[n.Name]
		isAwaited = isAwaited || (n.needsVerdict() && p.survey.At.Before(progress.changedAt()))
		needsForecast = needsForecast || (n.asksPermission() && !progress.phase.hasBegun())
	}
	if p.isSurveying || (!isAwaited && f.At.Sub(p.survey.At) < pollInterval) {
		return
	}
	if isAwaited {
		health.CheckNow(c.System(), f.names(node.up))
	}
	p.isSurveying = true
	c.Go(func(ctx context.Context) any {
		s := survey{At: f.At}
		s.Err = p.fill(ctx, &s, needsForecast)
		return s
	})
}

func (s *Service) fill(ctx context.Context, result *survey, needsForecast bool) (err error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	if result.Voters, err = s.Voters(ctx); err != nil {
		return fmt.Errorf("etcd's quorum can't be checked: %w", err)
	}
	if result.Managers, err = s.Managers(ctx); err != nil {
		return fmt.Errorf("the other managers can't be checked: %w", err)
	}
	if result.Status, err = s.ClusterStatus(ctx, needsForecast); err != nil {
		return fmt.Errorf("the status can't be read: %w", err)
	}
	return nil
}
