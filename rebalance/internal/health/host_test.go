package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

const gib = 1 << 30

func TestWarnings(t *testing.T) {
	memory := func(size, free, quota uint64) func(*Node) {
		return func(n *Node) { n.Machine.Memory, n.MemoryQuota = hoststat.Space{Size: size, Free: free}, quota }
	}
	for name, test := range map[string]struct {
		change func(*Node)
		kind   cluster.WarningKind
		text   string
	}{
		"nothing is known": {func(n *Node) { n.MemoryQuota, n.DiskFreeKnown = 230*gib, true }, "", ""},
		"a disk at 89 %":   {func(n *Node) { n.DiskFreeKnown, n.DiskSize, n.DiskFree = true, 100*gib, 11*gib }, "", ""},
		"a disk at 90 %": {func(n *Node) {
			n.DiskFreeKnown, n.DiskSize, n.DiskFree = true, 100*gib, 10*gib
		}, cluster.WarningDisk, "90% full, with 10 GiB left"},
		"a node without buckets": {func(n *Node) { n.Machine.Disk = hoststat.Space{Size: gib} }, cluster.WarningDisk, "100% full"},
		"a node that is down":    {func(n *Node) { n.Machine.Disk, n.State = hoststat.Space{Size: gib}, cluster.NodeDown }, "", ""},
		"memory at 84 %":         {memory(100*gib, 16*gib, 0), "", ""},
		"memory at 85 %":         {memory(100*gib, 15*gib, 0), cluster.WarningMemory, "85% of its memory"},
		"quotas leave 1 GiB":     {memory(23*gib, 20*gib, 22*gib), "", ""},
		"quotas leave less": {
			memory(23*gib, 20*gib, 230*gib), cluster.WarningQuota,
			"230 GiB, but its machine has 23 GiB of memory, of which buckets should get at most 22 GiB",
		},
		"80 % of a small machine": {memory(1000, 1000, 800), "", ""},
		"more of a small machine": {memory(1000, 1000, 801), cluster.WarningQuota, "at most 800 B"},
		"89 % of the connections": {func(n *Node) { n.Connections.User = cluster.ConnectionPool{Open: 89, Limit: 100} }, "", ""},
		"user connections": {func(n *Node) {
			n.Connections.User = cluster.ConnectionPool{Open: 90, Limit: 100}
		}, cluster.WarningConnections, "90 of at most 100 user"},
		"system connections": {func(n *Node) {
			n.Connections.System = cluster.ConnectionPool{Open: 9, Limit: 10}
		}, cluster.WarningConnections, "9 of at most 10 system"},
		"a clock that is just off": {func(n *Node) { n.Machine.ClockOffset = time.Second }, "", ""},
		"a clock that is ahead":    {func(n *Node) { n.Machine.ClockOffset = 1500 * time.Millisecond }, cluster.WarningClock, "1.5s ahead"},
		"a clock that is behind":   {func(n *Node) { n.Machine.ClockOffset = -time.Minute }, cluster.WarningClock, "is 1m0s behind"},
	} {
		t.Run(name, func(t *testing.T) {
			n := Node{Name: "n1", State: cluster.NodeUp}
			test.change(&n)
			all := n.Warnings()
			if test.kind == "" {
				assert.Empty(t, all)
				return
			}
			require.Len(t, all, 1)
			assert.Equal(t, test.kind, all[0].Kind)
			assert.Contains(t, all[0].Text, test.text)
		})
	}
}

func TestACleanStopIsNotFlapping(t *testing.T) {
	const offset = time.Hour // of the machine's clock
	c := newClinic()
	var stopped time.Time
	restart := func(clean bool) {
		if clean {
			stopped = c.now.Add(offset)
		}
		c.handleDisconnect("n1", c.now)
		c.pass(2*time.Second, c.refuses)
		c.expect(t, cluster.NodeDown, cluster.NodeRefused)
		c.pass(20*time.Second, func() {
			c.handleMeasurement("n1", reading{Report{Time: c.now.Add(offset), Stopped: stopped}, c.now, c.now})
			c.answers()
		})
	}
	c.pass(time.Minute, c.answers)
	for _, clean := range []bool{true, true, true, false, true, false, true} {
		restart(clean)
		c.expect(t, cluster.NodeUp, "")
	}
	restart(false)
	c.expect(t, cluster.NodeUp, cluster.NodeFlapping)
}

// The handover would begin again if the request to stop disappeared for a moment.
func TestAnOlderReportDoesNotHideARequestToStop(t *testing.T) {
	c := newClinic()
	c.pass(time.Minute, c.answers)
	stop := Report{Time: c.now, Stop: handover.Stop{ID: "x", Deadline: c.now.Add(time.Minute)}}
	effects := c.handleUrgentMeasurement("n1", reading{stop, c.now, c.now}, c.now)
	c.handleMeasurement("n1", reading{Report{Time: c.now}, c.now.Add(-time.Second), c.now})
	assert.Equal(t, "x", c.nodes["n1"].Machine.Stop.ID)
	assert.Equal(t, []effect{show{c.nodes["n1"].Node}}, effects)
}

func TestACleanStopWithAWrongDateHidesNoLaterCrash(t *testing.T) {
	for name, isSeenToChange := range map[string]bool{"before this manager led": false, "under this manager": true} {
		t.Run(name, func(t *testing.T) {
			c := newClinic()
			var stopped time.Time
			reports := func() {
				c.handleMeasurement("n1", reading{Report{Time: c.now, Stopped: stopped}, c.now, c.now})
				c.answers()
			}
			if isSeenToChange {
				c.pass(time.Minute, reports)
			}
			stopped = c.now.Add(time.Hour)
			c.pass(time.Minute, reports)
			for range 1 + loopCrashes {
				c.handleDisconnect("n1", c.now)
				c.pass(2*time.Second, c.refuses)
				c.pass(10*time.Second, reports)
			}
			c.expect(t, cluster.NodeUp, cluster.NodeFlapping)
			assert.NotZero(t, c.nodes["n1"].CrashingSince)
		})
	}
}

func TestACleanStopCountsAlthoughTheClockWasSetForwardSince(t *testing.T) {
	c := newClinic()
	var stopped time.Time
	reports := func() {
		c.handleMeasurement("n1", reading{Report{Time: c.now, Stopped: stopped}, c.now, c.now})
		c.answers()
	}
	c.pass(time.Minute, reports)
	for range 1 + loopCrashes {
		stopped = c.now.Add(-time.Hour)
		c.handleDisconnect("n1", c.now)
		c.pass(2*time.Second, c.refuses)
		c.pass(10*time.Second, reports)
	}
	c.expect(t, cluster.NodeUp, "")
}

func TestAShutdownIsRememberedUntilTheNodeIsUp(t *testing.T) {
	c := newClinic()
	for _, stopping := range []bool{true, false} {
		c.pass(time.Minute, c.answers)
		assert.False(t, c.nodes["n1"].WasShutDown)
		c.handleDisconnect("n1", c.now)
		c.take(c.handleConnectFailure("n1", Trouble{Problem: cluster.NodeRefused, Stopping: stopping}, c.now))
		c.pass(10*time.Second, c.refuses) // its agent no longer knows, or is gone too
		assert.Equal(t, stopping, c.nodes["n1"].WasShutDown)
	}
}

func TestUsageIncludesUserAndSystemConnections(t *testing.T) {
	u, err := ReadUsage(t.Context(), engine(map[string]string{
		"curr_connections": "30", "system_connections": "12", "max_user_connections": "60000", "max_system_connections": "5000",
	}))
	require.NoError(t, err)
	want := cluster.NodeConnections{
		User: cluster.ConnectionPool{Open: 18, Limit: 60000}, System: cluster.ConnectionPool{Open: 12, Limit: 5000},
	}
	assert.Equal(t, want, total(map[string]Usage{"a": u, "b": u}).Connections)
}

// A restarted engine gets no buckets while its node is failed over, so no write fails there.
func TestFullDiskIsDetectedOnNodeWithoutBuckets(t *testing.T) {
	m, now := newMachine(5*time.Second), time.Unix(1000, 0)
	m.tick([]string{"n1"}, now)
	m.handleOpened("n1", "8.0.1", now)
	for free, want := range map[uint64]cluster.NodeProblem{0: cluster.NodeFull, gib / 100: ""} {
		m.handleMeasurement("n1", reading{Report: Report{Report: hoststat.Report{Disk: hoststat.Space{Size: gib, Free: free}}}})
		m.handleInspection("n1", nil, map[string]Usage{}, nil, now)
		assert.Equal(t, want, m.nodes["n1"].Problem)
	}
}
