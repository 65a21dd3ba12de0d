//go:build long

package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
)

var (
	agentsFull = flag.Bool("agents.full", false, "run the demo with agents for every fault, and at full size; takes 15 minutes")
	agentsRuns = flag.Int("agents.runs", 9, "how often -agents.full repeats each failure of a manager or an agent")
)

// runDemo runs the demo, which must succeed.
func runDemo(t *testing.T, args ...string) demo.Result {
	t.Helper()
	var out, errs bytes.Buffer
	status := run(append([]string{"demo", "--json"}, args...), streams{out: &out, err: &errs})
	require.Equal(t, exitComplete, status, "%q\n%s\n%s", args, &out, &errs)
	var r demo.Result
	require.NoError(t, json.Unmarshal(out.Bytes(), &r), out.String())
	return r
}

func TestTheDemoHealsItself(t *testing.T) {
	r := runDemo(t, "--fault", "kill-node", "--vbuckets", "16", "--docs", "500")
	require.NotNil(t, r.Healing)
	assert.Positive(t, r.Healing.DurableWrites)
	assert.Zero(t, r.Healing.DurableLost)
	assert.Greater(t, r.Healing.DurableSeconds, demo.Decimal(2), "durable writes need the rebuild")
}

// The numbers in a cause differ between runs. So does how many streams are being added when an
// unknown opaque arrives.
var (
	number   = regexp.MustCompile(`=[0-9a-f]+|\d+`)
	suspects = regexp.MustCompile(`vb=-(.*) \(being added: vb (\d+)[\d,]+\)`)
)

// The cause of a failed rebalance arrives whole, whether the replication that crashed runs in the
// manager or in an agent.
func TestTheDemoHasTheSameResultWithAgents(t *testing.T) {
	kinds := []fault.Kind{fault.EarlyStreamEnd}
	if *agentsFull {
		kinds = fault.Kinds()
	}
	for _, kind := range kinds {
		t.Run(kind.String(), func(t *testing.T) {
			var output [2][]string
			for i, more := range [][]string{nil, {"--agents"}} {
				args := []string{"--vbuckets", "16", "--docs", "500", "--fault", kind.String()}
				for _, rebalance := range runDemo(t, append(args, more...)...).Rebalances {
					output[i] = append(output[i], rebalance.Outcome)
					for _, cause := range rebalance.Cause {
						cause = suspects.ReplaceAllString(cause, "vb=$2$1")
						output[i] = append(output[i], number.ReplaceAllString(cause, "N"))
					}
				}
			}
			assert.Equal(t, output[0], output[1])
		})
	}
}

// A manager is killed at some moment of a rebalance, or frozen and woken up again. The next one
// finishes the rebalance, and no replication is restarted. If an agent is killed instead, the
// rebalance fails with that cause. At full size, each is repeated, and the test prints its figures.
func TestManagerOrAgentFailsDuringRebalance(t *testing.T) {
	faults, runs, size := []string{demo.KillAgent, demo.KillManager}, 1, []string{"--vbuckets", "128", "--docs", "500"}
	if *agentsFull {
		faults, runs, size = append(faults, demo.FreezeManager), *agentsRuns, nil
	}
	for _, fault := range faults {
		t.Run(fault, func(t *testing.T) {
			var gaps []float64
			acked := 0
			for seed := range runs {
				r := runDemo(t, append(size, "--agents", "--fault", fault, "--seed", fmt.Sprint(seed+1))...)
				gaps, acked = append(gaps, float64(*cmp.Or(r.Fault.ResumeMS, r.Fault.AbortMS))), acked+r.AckedWrites
			}
			slices.Sort(gaps)
			values, err := json.Marshal(map[string]any{
				"fault": fault, "runs": runs, "resume_or_abort_ms": map[string]float64{"median": gaps[runs/2], "longest": gaps[runs-1]},
				"acked_writes": acked, "lost_writes": 0, "two_actives": 0, // else the demo would have failed
			})
			require.NoError(t, err)
			t.Log(string(values))
		})
	}
}
