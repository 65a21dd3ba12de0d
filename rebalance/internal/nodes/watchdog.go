package nodes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// Watchdog detects a leader that isn't doing its work. Holding the lease is no proof of work,
// because renewals would continue while everything else hangs.
type Watchdog struct {
	State func(context.Context) (cluster.State, error)
	Nodes func() []cluster.NodeStatus
	// EverReached reports whether this manager has been connected to an agent at any time.
	EverReached func() bool
	// Fitness returns why this manager can't do a leader's work.
	Fitness func() error
	// HasFitStandby reports whether a standby could do a leader's work.
	HasFitStandby func(context.Context) bool
}

const (
	// idleTimeout is how long a leader may be unable to work before it steps down. A leader is
	// unable to work if its orchestrator doesn't answer, or if it reaches no agent.
	idleTimeout = 10 * time.Second
	// firstContactTimeout is how long an otherwise healthy leader may take to reach its first agent
	// before it steps down. It is long because all agents may be down, and the managers would then
	// keep passing the leadership around.
	firstContactTimeout = time.Minute
	// StepDownTimeout is how long a manager may take to stop once it has to hand over the
	// leadership.
	StepDownTimeout = time.Second
)

var (
	errStuck = fmt.Errorf("the orchestrator has not answered for %v: %w so that another manager can take over",
		idleTimeout, cluster.ErrSteppingDown)
	errNeverReached = fmt.Errorf("this manager has not reached any agent since it became leader: %w so that a standby can take over",
		cluster.ErrSteppingDown)
	errCutOff = fmt.Errorf("this manager has not reached any agent for %v: %w so that another manager can take over",
		idleTimeout, cluster.ErrSteppingDown)
)

// Watch returns why this manager must not lead any longer, or nil when ctx ends.
func (w Watchdog) Watch(ctx context.Context) error {
	record := workRecord{began: time.Now()}
	for {
		asked, cancel := context.WithTimeoutCause(ctx, idleTimeout, errStuck)
		_, err := w.State(asked)
		stuck := err != nil && errors.Is(context.Cause(asked), errStuck)
		cancel()
		select {
		case <-ctx.Done():
			return nil
		default:
		}
		if stuck {
			return errStuck
		}
		if record.reached.IsZero() && w.EverReached() { // the connection may have ended before this check
			record.reached = time.Now()
		}
		if err := record.judge(time.Now(), ReachesAgent(w.Nodes()), w.Fitness()); err != nil && w.HasFitStandby(ctx) {
			return err
		}
		if !timing.Sleep(ctx, time.Second) {
			return nil
		}
	}
}

// workRecord records when a manager began to lead, and when it last had a connection to an agent.
type workRecord struct{ began, reached time.Time }

// judge returns why a standby should take over now, or nil.
func (r *workRecord) judge(now time.Time, reachesAgent bool, unfit error) error {
	led := now.Sub(r.began)
	switch {
	case reachesAgent:
		r.reached = now
	case !r.reached.IsZero():
		if now.Sub(r.reached) >= idleTimeout {
			return errCutOff
		}
	case led >= firstContactTimeout || (led >= idleTimeout && unfit != nil):
		return errors.Join(errNeverReached, unfit)
	}
	return nil
}

// ReachesAgent reports whether the manager is connected to the agent of any node.
func ReachesAgent(nodes []cluster.NodeStatus) bool {
	return slices.ContainsFunc(nodes, func(n cluster.NodeStatus) bool { return n.Agent != nil && n.Agent.State == cluster.AgentConnected })
}
