package serve

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance"
)

// proof watches whether a leader does its work. Renewing a lease takes little: it would go on while everything else hangs.
type proof struct {
	state func(context.Context) (rebalance.State, error)
	nodes func() []rebalance.NodeStatus
	// fitness is why this manager can't do a leader's work, and relief reports whether a standby could.
	fitness func() error
	relief  func() bool
}

// idle is how long a leader may do nothing before it makes way for another.
const idle = 10 * time.Second

// benefitOfDoubt replaces idle for a leader that has never reached an agent, and knows of no fault of its own. The agents may all be down,
// and then the managers should not take turns all the time.
const benefitOfDoubt = time.Minute

var (
	errStuck        = fmt.Errorf("the orchestrator has not answered for %v: another manager may do better", idle)
	errNeverReached = errors.New("this manager has reached no agent since it began to lead: a standby may do better")
	errCutOff       = fmt.Errorf("no agent has been reached for %v: another manager may do better", idle)
)

// watch returns why this manager must not lead any longer, nil when ctx ends.
func (p proof) watch(ctx context.Context) error {
	began := time.Now()
	var reached time.Time // when an agent was last connected
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		asked, cancel := context.WithTimeoutCause(ctx, idle, errStuck)
		_, err := p.state(asked)
		stuck := err != nil && context.Cause(asked) == errStuck //nolint:errorlint // it is this very one
		cancel()
		switch {
		case ctx.Err() != nil:
			return nil
		case stuck:
			return errStuck
		case reachesAgent(p.nodes()):
			reached = time.Now()
		case !reached.IsZero() && time.Since(reached) >= idle:
			return errCutOff
		case reached.IsZero() && time.Since(began) >= idle && p.relief():
			if unfit := p.fitness(); unfit != nil || time.Since(began) >= benefitOfDoubt {
				return errors.Join(errNeverReached, unfit)
			}
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return nil
		}
	}
}

func reachesAgent(nodes []rebalance.NodeStatus) bool {
	return slices.ContainsFunc(nodes, func(n rebalance.NodeStatus) bool { return n.Agent != nil && n.Agent.State == rebalance.AgentConnected })
}
