package main

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// cost is what a step has used.
type cost struct {
	took time.Duration
	// ours is the CPU time of the command, the manager and the agents, including what the last two
	// do in the background meanwhile. engines is that of the engines.
	ours, engines time.Duration
	// peak is the highest RSS that the command, the manager or an agent has reached, in KiB.
	peak int
}

// costRow has the costs of a step at the usual size, and at ten times that size.
type costRow struct {
	step         string
	usual, large cost
}

func (r costRow) ratio() float64 { return r.large.ours.Seconds() / r.usual.ours.Seconds() }

// BenchmarkEveryFeature runs the steps in testdata/costs.txt on a cluster of the usual size, and on
// one with ten times as many buckets, documents, collections and users. It prints their costs. A
// ratio above 10 means that a feature's work grows faster than the cluster.
//
//	go test ./rebalance/cmd/shearpin -run '^$' -bench EveryFeature -benchtime 1x -timeout 0
//
// The engines are embedded nodes, unless SHEARPIN_ENGINE is the path of a memcached.
func BenchmarkEveryFeature(b *testing.B) {
	steps, _ := readCosts(b)
	var rows []costRow
	for b.Loop() {
		usual, large := costsAt(b, 1, steps), costsAt(b, 10, steps)
		rows = nil
		for i, step := range steps {
			if step.isTimed {
				rows = append(rows, costRow{step.text, usual[i], large[i]})
			}
		}
	}
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nStep\tTime, ms\tx10\tOur CPU, ms\tx10\tRatio\tEngines' CPU, ms\tx10\tPeak RSS, MiB\tx10")
	for _, r := range rows {
		fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%d\t%.1f\t%d\t%d\t%d\t%d\n", r.step, r.usual.took.Milliseconds(), r.large.took.Milliseconds(),
			r.usual.ours.Milliseconds(), r.large.ours.Milliseconds(), r.ratio(),
			r.usual.engines.Milliseconds(), r.large.engines.Milliseconds(), r.usual.peak>>10, r.large.peak>>10)
	}
	// The ratio of a step that costs next to nothing is mostly the background's noise.
	rows = slices.DeleteFunc(rows, func(r costRow) bool { return r.large.ours < 50*time.Millisecond })
	slices.SortFunc(rows, func(x, y costRow) int { return cmp.Compare(y.ratio(), x.ratio()) })
	fmt.Fprintln(table, "\nThe worst ratios:")
	for _, r := range rows[:min(3, len(rows))] {
		fmt.Fprintf(table, "%s\t%.1f\n", r.step, r.ratio())
	}
	require.NoError(b, table.Flush())
}

// costsAt runs the steps on a new cluster of the given multiple of the usual size.
func costsAt(b *testing.B, scale int, steps []costStep) (costs []cost) {
	c := startTimedCluster(b, scale)
	defer c.stop()
	for _, step := range steps {
		words := strings.Fields(os.Expand(step.text, c.variable))
		for _, p := range c.managing {
			require.NoError(b, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", p.Pid), []byte("5"), 0)) // resets the peak
		}
		ours, engines, began := cpuTime(b, c.managing), cpuTime(b, c.engines), time.Now()
		used := c.perform(words)
		used.took = time.Since(began)
		used.ours += cpuTime(b, c.managing) - ours
		used.engines = cpuTime(b, c.engines) - engines
		for _, p := range c.managing {
			used.peak = max(used.peak, peakRSS(p))
		}
		costs = append(costs, used)
	}
	return costs
}

// cpuTime returns the CPU time that some running processes have used so far.
func cpuTime(b *testing.B, processes []*os.Process) (total time.Duration) {
	for _, p := range processes {
		var used unix.Timespec
		require.NoError(b, unix.ClockGettime(int32(^p.Pid<<3|2), &used)) // the ID that clock_getcpuclockid returns
		total += time.Duration(used.Nano())
	}
	return total
}

// peakRSS returns the highest RSS of a running process in KiB, or 0 if it has ended.
func peakRSS(p *os.Process) (kib int) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid))
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	_, _ = fmt.Sscan(rest, &kib)
	return kib
}
