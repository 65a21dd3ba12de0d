package serve

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance"
)

// proof watches whether a leader does its work. The lease alone doesn't prove that, because renewals would continue while everything else hangs.
type proof struct {
	state func(context.Context) (rebalance.State, error)
	nodes func() []rebalance.NodeStatus
	// fitness is why this manager can't do a leader's work, and relief reports whether a standby could.
	fitness func() error
	relief  func() bool
}

// idle is how long a leader may do nothing before it steps down.
const idle = 10 * time.Second

// benefitOfDoubt replaces idle for a leader that has never reached an agent, and knows of no fault of its own. The agents may all be down,
// and then the managers should not take turns all the time.
const benefitOfDoubt = time.Minute

var (
	errStuck        = fmt.Errorf("the orchestrator has not answered for %v: stepping down so that another manager can take over", idle)
	errNeverReached = errors.New("this manager has not reached any agent since it became leader: stepping down so that a standby can take over")
	errCutOff       = fmt.Errorf("this manager has not reached any agent for %v: stepping down so that another manager can take over", idle)
)

// watch returns why this manager must not lead any longer, nil when ctx ends.
func (p proof) watch(ctx context.Context) error {
	record := workRecord{began: time.Now()}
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
		}
		if err := record.judge(time.Now(), reachesAgent(p.nodes()), p.relief(), p.fitness()); err != nil {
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
func (r *workRecord) judge(now time.Time, reachesAgent, relief bool, unfit error) error {
	led := now.Sub(r.began)
	switch {
	case reachesAgent:
		r.reached = now
	case !r.reached.IsZero():
		if now.Sub(r.reached) >= idle {
			return errCutOff
		}
	case relief && (led >= benefitOfDoubt || led >= idle && unfit != nil):
		return errors.Join(errNeverReached, unfit)
	}
	return nil
}

func reachesAgent(nodes []rebalance.NodeStatus) bool {
	return slices.ContainsFunc(nodes, func(n rebalance.NodeStatus) bool { return n.Agent != nil && n.Agent.State == rebalance.AgentConnected })
}
