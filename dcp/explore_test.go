//go:build !race

package dcp_test

import (
	"flag"
	"fmt"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/test/long"
)

// The exploration runs the machines of a replication through every order of events that two KV
// engines, their sockets and the callers can cause, and reports each state that violates an
// invariant. The machines have no goroutines, so builds for the race detector leave it out.
//
// It explores the production state machines, [dcp.RawConsumer] and [dcp.RawReplicator]; the
// producer's connection makes no decisions. Around them is a model of everything else: two engines
// that may do anything that real engines were seen to do, four queues of frames between them and
// the relay, the two connection processes with their supervisor, and callers. A referee sees the
// same frames, knows the rules, and says what the result must be.
//
// The search is breadth-first. States are identified by a fingerprint of everything that can
// influence the future, so when the search ends, everything possible has been seen, and the trace
// that leads to a violation is as short as possible. The search is bounded: a closed stream has at
// most one end in transit, a STREAM_REQ gets a given number of rollbacks, each caller makes one
// call at a time, and time passes in steps of half a deadline. Some searches also limit the number
// of faults: refusing, ending a stream, staying silent, closing a socket. The number of calls is
// never limited.
//
// Not explored: a connection that has used up its opaques, and more than 25 rollbacks of one add;
// other tests cover both. Also not explored is the error that callers get after the
// supervisor has given up: the replicator is dead then, and actors.Call answers them. Engines that
// stop reading are handled by the relay.
//
// go test runs the small searches and some random walks, and checks that the most important
// mistakes about stream ends are found (explore_misread_test.go). Flags run more:
//
//	go test ./dcp -run TestExploration -v -explore.config=two-faults
//	go test ./dcp -run TestExploration -v -explore.config=large -timeout 0
//	go test ./dcp -run TestRandomWalks -v -explore.walks=100000
//
// The searches visit from 160,000 to 3.7 million states, and take from seconds to a quarter of an
// hour on two cores. All are exhaustive except "three", which stops at 25 events.

var ask = flag.String("explore.ask", "", "ask for one promise only, by its sentence")

var only = flag.String("explore.config", "small", "which explorations to run: small, large, or the names of some, separated by commas")

var (
	allOfOne  = [][]dcp.RawChange{add(0), closing(0), takeover(0), bareTakeover(0)}
	mostOfOne = [][]dcp.RawChange{add(0), closing(0), takeover(0)}
	allOfTwo  = [][]dcp.RawChange{
		add(0), add(1), add(0, 1), closing(0), closing(1), closing(0, 1), takeover(0), takeover(1),
		both(closing(0), add(1)), bareTakeover(0),
	}
	someOfTwo = [][]dcp.RawChange{add(0, 1), both(closing(1), add(0)), takeover(0)}
)

// large are the explorations that only run on request.
var large = []config{
	{
		name: "one-all", vbs: 1, calls: [][][]dcp.RawChange{allOfOne},
		refuse: true, rollback: 1, ends: true, lateEnds: true, drop: true, mute: true, refuseClose: true, time: true, stop: true,
	},
	{
		name: "two", vbs: 2, calls: [][][]dcp.RawChange{allOfTwo},
		refuse: true, ends: true, lateEnds: true,
	},
	{
		name: "two-time", vbs: 2, calls: [][][]dcp.RawChange{someOfTwo},
		refuse: true, ends: true, mute: true, time: true, drop: true, stop: true,
	},
	{
		name: "two-all", vbs: 2, calls: [][][]dcp.RawChange{allOfTwo},
		refuse: true, ends: true, lateEnds: true, drop: true, stop: true,
	},
	{
		name: "two-fault", vbs: 2, faults: 1, calls: [][][]dcp.RawChange{allOfTwo},
		refuse: true, rollback: 1, ends: true, lateEnds: true, drop: true, eof: true, mute: true, refuseClose: true,
		alien: true, repeat: true, malformed: true, time: true, stop: true, cancel: true,
	},
	{
		name: "two-faults", vbs: 2, faults: 2, calls: [][][]dcp.RawChange{allOfTwo},
		refuse: true, rollback: 1, ends: true, lateEnds: true, drop: true, eof: true, mute: true, refuseClose: true,
		time: true, stop: true,
	},
	{
		name: "three", vbs: 3, depth: 25,
		calls: [][][]dcp.RawChange{
			{add(0, 1, 2), both(closing(0), add(1, 2)), takeover(2)},
			{add(0), closing(1), takeover(0), bareTakeover(1)},
		},
		refuse: true, rollback: 1, ends: true, lateEnds: true, drop: true, stop: true,
	},
}

// small are the explorations that .ci/run runs. Together they visit every possible cell. They run
// in parallel, the longest first.
var small = []config{
	{
		name: "strangers", vbs: 1, calls: [][][]dcp.RawChange{allOfOne},
		refuse: true, rollback: 1, ends: true, lateEnds: true, alien: true, repeat: true, malformed: true, stop: true,
	},
	{
		name: "pair", vbs: 2, calls: [][][]dcp.RawChange{{add(0, 1), both(closing(0), add(1))}, {closing(0), add(0), bareTakeover(0)}},
		ends: true,
	},
	{
		name: "progress", vbs: 1, calls: [][][]dcp.RawChange{mostOfOne},
		refuse: true, rollback: 1, time: true, progress: true,
	},
	{
		name: "queue", vbs: 1, calls: [][][]dcp.RawChange{mostOfOne, {add(0), closing(0), bareTakeover(0)}},
		refuse: true, ends: true, rollback: 2,
	},
	{
		name: "faults", vbs: 1, calls: [][][]dcp.RawChange{mostOfOne},
		refuse: true, ends: true, mute: true, refuseClose: true, drop: true, eof: true, time: true,
	},
	{
		name: "owners", vbs: 1, calls: [][][]dcp.RawChange{mostOfOne},
		refuse: true, ends: true, drop: true, time: true, stop: true, fence: true, cancel: true, giveUp: true, refused: true,
	},
	{
		name: "progress-closing", vbs: 1, calls: [][][]dcp.RawChange{{add(0), closing(0)}},
		ends: true, refuseClose: true, time: true, progress: true, stop: true,
	},
	{
		name: "overtake", vbs: 1, calls: [][][]dcp.RawChange{mostOfOne},
		refuse: true, ends: true, lateEnds: true, overtake: true,
	},
	{
		name: "pair-odd", vbs: 2, calls: [][][]dcp.RawChange{{add(0), add(0, 1), closing(0)}},
		lateEnds: true, alien: true, repeat: true, malformed: true, stop: true,
	},
	{
		name: "mail", vbs: 1, calls: [][][]dcp.RawChange{{add(0)}},
		drop: true, mail: true, stop: true, fence: true, cancel: true,
	},
	{
		name: "two-calls", vbs: 1, calls: [][][]dcp.RawChange{{add(0)}, {closing(0)}},
		drop: true, cancel: true, time: true,
	},
}

func TestExploration(t *testing.T) {
	t.Parallel()
	// Rare garbage collections save time, as long as there is enough memory.
	defer debug.SetGCPercent(debug.SetGCPercent(400))
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(4 << 30))
	cells := map[cell]int{}
	var checks [invariants]int
	var table strings.Builder
	configs := chosen(t)
	for i, r := range exploreAll(t, configs) {
		fmt.Fprintf(&table, "%s  %v\n", r.summary(), r.took.Round(10*time.Millisecond))
		if !assert.Nilf(t, r.found, "%s: %s", configs[i].name, r.verdict()) {
			continue
		}
		for c, n := range r.tally.cells {
			cells[c] += n
		}
		for i, n := range r.tally.checks {
			checks[i] += n
		}
	}
	t.Logf("\n%s", table.String())
	if t.Failed() {
		return
	}
	for i, n := range checks {
		t.Logf("%-75s %10d checks", invariantNames[i], n)
	}
	if *only == "small" && long.Enabled {
		checkCoverage(t, cells)
		for i, n := range checks {
			assert.Positivef(t, n, "nothing has asked whether %s", invariantNames[i])
		}
	}
}

// exploreAll runs searches in parallel, one per processor.
func exploreAll(t *testing.T, configs []config) []*search {
	t.Helper()
	searches := make([]*search, len(configs))
	var group errgroup.Group
	group.SetLimit(runtime.GOMAXPROCS(0))
	for i := range configs {
		group.Go(func() error {
			searches[i] = explore(&configs[i], progress(t))
			return nil
		})
	}
	require.NoError(t, group.Wait())
	return searches
}

// quick are the explorations that run in any case.
var quick = map[string]bool{"two-calls": true, "mail": true, "overtake": true, "pair-odd": true}

// chosen are the explorations selected by the flag.
func chosen(t *testing.T) []config {
	t.Helper()
	var some []config
	for _, cfg := range small {
		if (*only == "small" && (long.Enabled || quick[cfg.name])) || named(cfg.name) {
			some = append(some, cfg)
		}
	}
	for _, cfg := range large {
		if *only == "large" || named(cfg.name) {
			some = append(some, cfg)
		}
	}
	for i := range some {
		some[i].asks = *ask
	}
	require.NotEmptyf(t, some, "no exploration is called %q", *only)
	return some
}

func named(name string) bool { return slices.Contains(strings.Split(*only, ","), name) }

// progress reports the progress of a long search.
func progress(t *testing.T) func(string) {
	t.Helper()
	if *only == "small" {
		return nil
	}
	return func(line string) { t.Log(line) }
}
