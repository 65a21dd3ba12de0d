package nodes

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// A leader that hangs, or that reaches no agent any more, would keep its lease for ever.
func TestALeaderThatHangsOrReachesNoAgentStepsDown(t *testing.T) {
	connected := func(at, until time.Duration) func(time.Duration) bool {
		return func(now time.Duration) bool { return at <= now && now < until }
	}
	for name, c := range map[string]struct {
		hangs   time.Duration // when the orchestrator stops answering
		reaches func(time.Duration) bool
		want    error
		after   time.Duration
		standby bool
		unfit   error
	}{
		"all is well":              {time.Hour, connected(0, time.Hour), nil, 2 * time.Minute, true, nil},
		"it has never reached any": {time.Hour, connected(0, 0), nil, 2 * time.Minute, false, nil},
		"unfit, without a standby": {time.Hour, connected(0, 0), nil, 2 * time.Minute, false, assert.AnError},
		"unfit, with a standby":    {time.Hour, connected(0, 0), errNeverReached, idleTimeout, true, assert.AnError},
		"a standby may do better":  {time.Hour, connected(0, 0), errNeverReached, firstContactTimeout, true, nil},
		"it is away for a while": {
			time.Hour, func(now time.Duration) bool { return now%(9*time.Second) == 0 }, nil, 2 * time.Minute, true, nil,
		},
		"the network is gone":         {time.Hour, connected(5*time.Second, 20*time.Second), errCutOff, 29 * time.Second, true, nil},
		"cut off, without a standby":  {time.Hour, connected(0, 20*time.Second), nil, 2 * time.Minute, false, nil},
		"the orchestrator hangs":      {20 * time.Second, connected(0, time.Hour), errStuck, 30 * time.Second, false, nil},
		"it hangs from the beginning": {0, connected(0, 0), errStuck, 10 * time.Second, false, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
				defer cancel()
				err := Watchdog{
					HasFitStandby: func(context.Context) bool { return c.standby },
					Fitness:       func() error { return c.unfit },
					EverReached:   func() bool { return c.reaches(time.Since(began)) }, // each contact here includes a check
					State: func(ctx context.Context) (cluster.State, error) {
						if time.Since(began) >= c.hangs {
							<-ctx.Done()
							return "", context.Cause(ctx)
						}
						return cluster.Idle, nil
					},
					Nodes: func() []cluster.NodeStatus {
						state := cluster.AgentConnecting
						if c.reaches(time.Since(began)) {
							state = cluster.AgentConnected
						}
						return []cluster.NodeStatus{{Node: "n1", Agent: &cluster.NodeAgent{State: state}}}
					},
				}.Watch(ctx)
				require.ErrorIs(t, err, c.want)
				assert.Equal(t, c.after, time.Since(began))
			})
		})
	}
}
