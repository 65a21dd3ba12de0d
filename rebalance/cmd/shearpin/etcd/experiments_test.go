package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
)

var (
	wanted = flag.String("experiments", "",
		"names of experiments to run at full size, with commas between, or all; each takes some minutes")
	runs   = flag.Int("runs", 9, "how often each is repeated")
	docs   = flag.Int("docs", 100_000, "documents in the cluster")
	outage = flag.Duration("outage", 5*time.Minute, "how long etcd has no quorum")
	often  = flag.Int("kills", 50, "how often kill-often kills the leader, at least")
	logs   = flag.Bool("logs", false, "print all logs if an experiment fails")
)

// experiments are named after their fault. Each fills in its figures; limits hold for the median.
var experiments = []struct {
	name string
	run  func(t *testing.T, s size, runs int) map[string]any
}{
	{"kill-leader", killLeader},
	{"stop-leader", stopLeader},
	{"freeze-leader", freezeLeader},
	{"full-etcd", fullEtcd},
	{"old-etcd", oldEtcd},
	{"move-store", moveStore},
	{"kill-both-leaders", killBothLeaders},
	{"kill-often", killOften},
	{"no-quorum", noQuorum},
	{"no-quorum-in-rebalance", noQuorumInRebalance},
	{"cost", cost},
	{"swap-etcd", swapEtcd},
	{"delete-leader", deleteLeader},
	{"freeze-etcd-leader", freezeEtcdLeader},
	{"wipe-member", wipeMember},
	{"empty-etcd", emptyEtcd},
	{"follow-rebalance", followRebalance},
}

// Without -experiments, the leader is killed once, in a small cluster.
func TestExperiments(t *testing.T) {
	if *wanted == "" {
		report(t, "kill-leader", killLeader(t, size{64, 500}, 1))
		return
	}
	for _, e := range experiments {
		if *wanted == "all" || slices.Contains(strings.Split(*wanted, ","), e.name) {
			t.Run(e.name, func(t *testing.T) { report(t, e.name, e.run(t, size{1024, *docs}, *runs)) })
		}
	}
}

func report(t *testing.T, name string, values map[string]any) {
	t.Helper()
	values["experiment"] = name
	line, err := json.Marshal(values)
	require.NoError(t, err)
	fmt.Fprintf(os.Stdout, "%s\n", line)
}

// afresh repeats an experiment with a new cluster each time. Each is gone before the
// next one starts.
func afresh(t *testing.T, runs int, run func(t *testing.T)) {
	for i := range runs {
		t.Run(strconv.Itoa(i), run)
	}
}

// within fails if the median exceeds the limit, or the longest time twice the limit.
func within(t *testing.T, limit time.Duration, times []time.Duration) map[string]any {
	t.Helper()
	values := spread(times)
	if times[len(times)/2] > limit || times[len(times)-1] > 2*limit {
		t.Errorf("expected %v, got %v", limit, values)
	}
	return values
}

// killLeader kills the leader in a rebalance, which the next one finishes.
func killLeader(t *testing.T, s size, runs int) map[string]any {
	c := start(t, s, processes.InEtcd, processes.Options{})
	var times []time.Duration
	for range runs {
		id := c.begin()
		c.leader.Kill()
		times = append(times, c.lead(c.leader))
		c.finish(id)
		c.revive()
	}
	values := map[string]any{"runs": runs, "next_leader": within(t, 7*time.Second, times)}
	c.check(values)
	return values
}

// stopLeader ends the leader as a service manager does, in a rebalance.
func stopLeader(t *testing.T, s size, runs int) map[string]any {
	c := start(t, s, processes.InEtcd, processes.Options{})
	var times []time.Duration
	for range runs {
		id := c.begin()
		began := time.Now()
		require.NoError(t, c.leader.Stop(t.Context()))
		c.lead(c.leader)
		times = append(times, time.Since(began))
		c.finish(id)
		c.revive()
	}
	values := map[string]any{"runs": runs, "next_leader": within(t, 2*time.Second, times)}
	c.check(values)
	return values
}

// killOften kills the current leader, at random moments, while rebalances continue.
func killOften(t *testing.T, s size, _ int) map[string]any {
	c := start(t, s, processes.InEtcd, processes.Options{})
	kills, rebalances, abandoned := 0, 0, 0
	var times []time.Duration
	for kills < *often {
		id := c.begin()
		ended := make(chan error, 1)
		go func() {
			report, err := c.follow(id)
			if report != nil && report.Outcome == rebalance.Interrupted { // after three managers in a row that have moved nothing
				abandoned++
				err = nil
			}
			ended <- err
		}()
		for running := true; running; {
			select {
			case err := <-ended:
				require.NoError(t, err)
				rebalances++
				running = false
			case <-time.After(time.Duration(c.draw.IntN(6000)) * time.Millisecond):
				c.leader.Kill()
				kills++
				times = append(times, c.lead(c.leader))
				c.revive()
			}
		}
	}
	c.finish(c.begin())
	values := map[string]any{
		"kills": kills, "rebalances": rebalances, "abandoned": abandoned, "next_leader": within(t, 7*time.Second, times),
	}
	c.check(values)
	return values
}
