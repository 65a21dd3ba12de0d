package serve

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance"
)

// watchdog makes a leader step down if it isn't doing its work. The lease doesn't prove that it is, because renewals would continue while everything else hangs.
type watchdog struct {
	state func(context.Context) (rebalance.State, error)
	nodes func() []rebalance.NodeStatus
	// fitness returns why this manager can't do a leader's work, and fitStandby reports whether a standby could.
	fitness    func() error
	fitStandby func() bool
}

// idleTimeout is how long a leader may do nothing before it steps down.
const idleTimeout = 10 * time.Second

// firstContactTimeout replaces idleTimeout for a leader that has never reached an agent, and knows of no fault of its own. The agents may all be down,
// and then leadership should not keep passing from one manager to the next.
const firstContactTimeout = time.Minute

var (
	errStuck        = fmt.Errorf("the orchestrator has not answered for %v: stepping down so that another manager can take over", idleTimeout)
	errNeverReached = errors.New("this manager has not reached any agent since it became leader: stepping down so that a standby can take over")
	errCutOff       = fmt.Errorf("this manager has not reached any agent for %v: stepping down so that another manager can take over", idleTimeout)
)

// watch returns why this manager must not lead any longer, nil when ctx ends.
func (p watchdog) watch(ctx context.Context) error {
	record := workRecord{began: time.Now()}
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		asked, cancel := context.WithTimeoutCause(ctx, idleTimeout, errStuck)
		_, err := p.state(asked)
		stuck := err != nil && context.Cause(asked) == errStuck //nolint:errorlint // a cause is never wrapped
		cancel()
		switch {
		case ctx.Err() != nil:
			return nil
		case stuck:
			return errStuck
		}
		if err := record.judge(time.Now(), reachesAgent(p.nodes()), p.fitStandby(), p.fitness()); err != nil {
			return err
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// workRecord records when a manager began to lead, and when it last had a connection to an agent.
type workRecord struct{ began, reached time.Time }

// judge returns why the leader should step down now, or nil.
func (r *workRecord) judge(now time.Time, reachesAgent, fitStandby bool, unfit error) error {
	led := now.Sub(r.began)
	switch {
	case reachesAgent:
		r.reached = now
	case !r.reached.IsZero():
		if now.Sub(r.reached) >= idleTimeout {
			return errCutOff
		}
	case fitStandby && (led >= firstContactTimeout || led >= idleTimeout && unfit != nil):
		return errors.Join(errNeverReached, unfit)
	}
	return nil
}

func reachesAgent(nodes []rebalance.NodeStatus) bool {
	return slices.ContainsFunc(nodes, func(n rebalance.NodeStatus) bool { return n.Agent != nil && n.Agent.State == rebalance.AgentConnected })
}
