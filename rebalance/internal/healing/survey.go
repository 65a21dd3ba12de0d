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

// surveyTimeout is longer than the timeouts of the calls to etcd in a survey.
const surveyTimeout = 15 * time.Second

// survey has the facts for a verdict that take too long to gather in the process's mailbox.
type survey struct {
	// At is when the survey began.
	At       time.Time
	Status   cluster.Status
	Managers []ManagerProblem
	// Voters is nil if the store has no quorum.
	Voters []store.Voter
	Err    error
}

// keepSurveying renews the survey while a stop needs a verdict: once a second, and as soon as
// a step has ended.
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
