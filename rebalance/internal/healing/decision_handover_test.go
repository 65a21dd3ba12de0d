package healing

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// markedCluster returns three healthy nodes, of which a is stopping.
func markedCluster() *facts {
	f := &facts{
		At: origin, State: cluster.Idle, KnowsDamage: true,
		Settings: cluster.AutoFailoverSettings{Mode: cluster.AutoFailoverOn, MaxNodes: 1, AddBackAfter: 30, HandOver: new(true)},
		Buckets:  []store.BucketDoc{{Name: "orders", Map: vbmap.Map{{"a", "b", "c"}, {"a", "b", "c"}, {"b", "a", "c"}}}},
	}
	f.Settings.StopRebalance = new(true)
	for _, name := range []string{"a", "b", "c"} {
		f.Nodes = append(f.Nodes, node{Name: name, State: cluster.NodeUp, HasAgent: true, Connected: true})
	}
	f.Nodes[0].Machine.Stop = handover.Stop{ID: "1", Deadline: origin.Add(time.Minute)}
	f.Marked = f.Nodes[:1]
	return f
}

func TestDecisionsAboutAMarkedNode(t *testing.T) {
	run := func(f *facts, kind rebalancer.Kind) { f.State, f.Run = cluster.Rebalancing, kind }
	endMoves := func(f *facts, m *memory, err error) {
		f.Buckets[0].Map = vbmap.GracefulFailover(f.Buckets[0].Map, "a")
		m.handleEnd(&step{kind: handoverStep, nodes: []string{"a"}}, err, true, f.At)
	}
	leave := func(f *facts, m *memory, ago time.Duration) {
		f.Buckets[0].Map = vbmap.Failover(f.Buckets[0].Map, "a")
		m.handleEnd(&step{kind: leaveStep, nodes: []string{"a"}}, nil, false, f.At.Add(-ago))
	}
	returning := func(f *facts, m *memory) {
		run(f, rebalancer.Return)
		f.Returns = []catalog.PendingReturn{{Node: "b"}}
		m.running[returnStep] = &step{kind: returnStep, nodes: []string{"b"}}
	}
	restarting := func(f *facts, _ *memory) {
		f.Restarting = true
		f.Buckets[0].Map = vbmap.Failover(f.Buckets[0].Map, "c")
	}
	for i, c := range []struct {
		change func(*facts, *memory)
		want   string
	}{
		{func(*facts, *memory) {}, "the handover of a [{b orders [0]} {c orders [1]}]"},
		{func(f *facts, _ *memory) { f.Nodes[1].Problem = cluster.NodeFull }, "the handover of a [{c orders [0 1]}]"},
		{func(f *facts, _ *memory) { f.Conflicts = []string{"orders"} }, "are in conflict"},
		{func(f *facts, _ *memory) { f.Leaving.Nodes = []string{"a"} }, "the handover of a"},
		{func(f *facts, _ *memory) { f.KnowsDamage = false }, "has not been read"},
		{func(f *facts, _ *memory) { f.Count = 1 }, "the handover of a"},
		{func(f *facts, _ *memory) { f.Retry = rebalancer.Rebalance }, "the handover of a"},
		{func(f *facts, _ *memory) { f.Retry = rebalancer.KeepCopy }, "wait"},
		{func(f *facts, _ *memory) { run(f, rebalancer.KeepCopy) }, "wait"},
		{func(f *facts, _ *memory) { run(f, rebalancer.Rebalance) }, "interrupt"},
		{func(f *facts, _ *memory) { run(f, rebalancer.Rebalance); f.Conflicts = []string{"orders"} }, "are in conflict"},
		{func(f *facts, _ *memory) { run(f, rebalancer.Rebalance); *f.Settings.StopRebalance = false }, "wait"},
		{func(f *facts, _ *memory) { run(f, rebalancer.Reconciliation); *f.Settings.StopRebalance = false }, "interrupt"},
		{func(f *facts, _ *memory) { run(f, rebalancer.Rebuild); f.At = origin.Add(time.Minute) }, "the call has ended"},
		{func(f *facts, m *memory) { endMoves(f, m, errPreempted) }, "the failover after a handover of a"},
		{func(f *facts, _ *memory) { run(f, rebalancer.Rebuild) }, "interrupt"},
		{func(f *facts, _ *memory) { run(f, rebalancer.Failback) }, "interrupt"},
		{func(f *facts, _ *memory) { run(f, rebalancer.Rebuild); f.Settings.HandOver = nil }, "handovers are off"},
		{func(f *facts, _ *memory) { f.Restarting = true }, "the handover of a"},
		{func(f *facts, _ *memory) { f.Restarting = true; run(f, rebalancer.Rebalance) }, "wait"},
		{restarting, "wait"},
		{func(f *facts, m *memory) { restarting(f, m); f.At = origin.Add(31 * time.Second) }, "the handover of a"},
		{returning, "wait"},
		{func(f *facts, m *memory) { returning(f, m); f.At = origin.Add(56 * time.Second) }, "interrupt"},
		{func(f *facts, m *memory) { endMoves(f, m, nil) }, "the failover after a handover of a"},
		{func(f *facts, m *memory) { endMoves(f, m, errors.New("a move has failed")) }, "a move has failed"},
		{func(f *facts, m *memory) { leave(f, m, 2*time.Second) }, "wait"},
		{func(f *facts, m *memory) { leave(f, m, 3*time.Second) }, "release: <nil>"},
	} {
		f, m := markedCluster(), newMemory()
		m.observe(f)
		c.change(f, m)
		got := "wait"
		switch d := decide(f, m); {
		case d.step != nil:
			got = fmt.Sprint(d.step, d.step.order.Failbacks)
		case d.stopsRun():
			got = "interrupt"
		case d.releases != nil:
			got = fmt.Sprint("release: ", d.releases[0].problem)
		}
		assert.Contains(t, got, c.want, "case %d", i)
	}
}

// The record of an interrupted restart may stay for months, in which other things go wrong.
func TestAStopOnlyWaitsForWhatARollingRestartMayHaveCaused(t *testing.T) {
	waitsFor := func(change func(*facts)) error {
		f, m := markedCluster(), newMemory()
		f.Restarting = true
		change(f)
		m.observe(f)
		return decide(f, m).queued["a"]
	}
	addedBack := func(f *facts) { f.Buckets[0].Map = vbmap.Failover(f.Buckets[0].Map, "c") }
	takenOut := func(f *facts) {
		addedBack(f)
		f.Nodes, f.FailedOver = f.Nodes[:2], []string{"c"}
	}
	dead := func(f *facts) {
		takenOut(f)
		f.Away = []node{{Name: "c", State: cluster.NodeDown, Problem: cluster.NodeRefused}}
		f.Returns = []catalog.PendingReturn{{Node: "c"}}
	}
	tooFewNodes := func(f *facts) { f.Buckets[0].Map = vbmap.Map{{"a", "b", "c", ""}} }
	rebalancing := func(f *facts) { f.State, f.Run = cluster.Rebalancing, rebalancer.Rebalance }

	assert.NoError(t, waitsFor(dead))
	assert.NoError(t, waitsFor(tooFewNodes))
	assert.EqualError(t, waitsFor(takenOut), "a rolling restart is unfinished, and some nodes are not in the map: c")
	assert.EqualError(t, waitsFor(addedBack), "a rolling restart is unfinished, and some nodes are not in the map: c")
	assert.EqualError(t, waitsFor(rebalancing), "a rolling restart is unfinished, and a rebalance is running")
}

func TestADeclinedStopOnlyKeepsItsTurnIfItIsCertainOrHasBegun(t *testing.T) {
	keepsTurn := func(isCertain bool, owed ...uint16) bool {
		f, m := markedCluster(), newMemory()
		f.Maintenance = true
		f.Nodes[0].Machine.Stop.BySystemd = isCertain
		f.AddFailback(catalog.Failback{Node: "a", Bucket: "orders", VBuckets: owed})
		m.observe(f)
		return decide(f, m).releases[0].turn == turnKept
	}
	assert.False(t, keepsTurn(false, 0, 1))
	assert.True(t, keepsTurn(false, 0, 1, 2))
	assert.True(t, keepsTurn(true))
}

func TestADeclinedStopLeavesARefusalOpen(t *testing.T) {
	f := markedCluster()
	f.Incidents = []cluster.Incident{{Nodes: []string{"b"}, Refused: cluster.RefusedNoCopy, ToDo: "Start b"}}
	f.AddDeclined("a", origin, "b is down")
	assert.Equal(t, "b came back", f.refusalOver())
}

func TestARebootedNodePreventsNoFailover(t *testing.T) {
	for planned, want := range map[bool]cluster.AutoFailoverRefusal{true: "", false: cluster.RefusedNoMajority} {
		f := markedCluster()
		f.Nodes[0].Node = health.Node{Name: "a", State: cluster.NodeDown, Problem: cluster.NodeRefused}
		f.Nodes, f.Away = f.Nodes[:2], f.Nodes[2:]
		f.FailedOver = []string{"c"}
		f.Returns = []catalog.PendingReturn{{Node: "c", Planned: planned}}
		f.Count = 1
		assert.Equal(t, want, kindOf(f.clusterRefusal([]string{"a"})))
	}
}

func TestAStopWithoutAMarkIsStoredUntilTheNodeIsBack(t *testing.T) {
	f := markedCluster()
	f.Nodes[1].Node = health.Node{Name: "b", State: cluster.NodeDown, Problem: cluster.NodeRefused, WasShutDown: true}
	f.Nodes[0].Machine.Reported = true
	f.Nodes[2].Machine.Reported = true
	for _, name := range []string{"a", "c", "removed"} {
		f.SetStop(name, origin)
	}
	begun, over := f.stopChanges()
	assert.Equal(t, []string{"b"}, begun)
	assert.Equal(t, []string{"c", "removed"}, over)
}

func TestRebootsDoNotPushOutTheIncidentOfAFailure(t *testing.T) {
	var h catalog.Healing
	h.Begin([]string{"crashed"})
	for range 20 {
		i := h.Begin([]string{"rebooted"})
		h.Incidents[i].Planned = true
	}
	assert.Len(t, h.Incidents, 10)
	assert.Equal(t, []string{"crashed"}, h.Incidents[0].Nodes)
}

func TestAnOverdueRebuildSaysWhatItWaitsFor(t *testing.T) {
	for want, change := range map[string]func(*facts){
		"a node is stopping": func(f *facts) {
			f.Buckets = append(f.Buckets, store.BucketDoc{Name: "carts", Map: vbmap.Map{{"b", "c"}, {"c", ""}}})
		},
		"a maintenance window is open": func(f *facts) { f.Marked, f.Maintenance = nil, true },
		"not all remaining nodes are up: b": func(f *facts) {
			f.Marked, f.Nodes[0].Machine.Stop, f.Nodes[1].Connected = nil, handover.Stop{}, false
		},
	} {
		f, m := markedCluster(), newMemory()
		f.Members = []cluster.Node{{Name: "a"}, {Name: "b"}, {Name: "c"}}
		f.Rebuild = &catalog.PendingRebuild{Since: origin.Add(-time.Hour)}
		change(f)
		m.observe(f)
		assert.Equal(t, want, decide(f, m).rebuildWaitsFor())
	}
}
