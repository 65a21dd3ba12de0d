package health

import (
	"cmp"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestFailureCountersRevealAnUnhealthyNode(t *testing.T) {
	for name, test := range map[string]struct {
		fault   func(c *harness)
		problem cluster.NodeProblem
		reason  string
	}{
		"writes fail":     {func(c *harness) { c.disk.Failures++ }, cluster.NodeFull, "writes to its disk fail"},
		"a write hangs":   {func(c *harness) { c.disk.PendingWrite += tickTime }, cluster.NodeFull, "a write to its disk hangs"},
		"writes are slow": {func(c *harness) { c.disk.PendingWrite = time.Second }, "", ""},
		"reads fail":      {func(c *harness) { c.disk.FailedReads++ }, cluster.NodeDiskFailing, "reads from its disk fail"},
		"a read hangs": {
			func(c *harness) { c.disk.PendingRead += tickTime }, cluster.NodeDiskFailing, "a read from its disk hangs",
		},
		"all writes are refused":  {func(c *harness) { c.memory.Refused++ }, cluster.NodeFull, "refuses all writes"},
		"some writes are refused": {func(c *harness) { c.memory.Refused++; c.memory.Accepted++ }, "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			c := newClinic()
			c.disk.Failures, c.disk.FailedReads, c.memory.Refused = 7, 7, 7 // long ago
			c.pass(time.Minute, c.answers)
			require.Len(t, c.changes, 1)
			c.expect(t, cluster.NodeUp, "")
			c.pass(time.Minute, func() {
				c.answers()
				test.fault(c)
			})
			c.expect(t, cluster.NodeUp, test.problem)
			assert.Contains(t, c.nodes["n1"].Reason, test.reason)
			c.pass(failureWindow/2, c.answers)
			c.expect(t, cluster.NodeUp, test.problem)
			c.disk.PendingWrite, c.disk.PendingRead = 0, 0
			c.pass(failureWindow, c.answers)
			c.expect(t, cluster.NodeUp, "")
		})
	}
}

// Engines count a refused read from disk, or a refused change from a replication, like
// a refused write.
func TestNodeCountsAsFullOnlyIfWritesAreRefused(t *testing.T) {
	for name, test := range map[string]struct {
		// grow lists the statistics that grow from one check to the next, and used is the memory at
		// each check.
		grow []string
		used [2]string
		full string
	}{
		"nobody writes":                  {grow: []string{"ep_tmp_oom_errors"}},
		"writes are refused":             {grow: []string{"ep_tmp_oom_errors", "cmd_mutation"}, full: "refuses all writes"},
		"writes wait for a slow disk":    {grow: []string{"ep_tmp_oom_errors", "cmd_mutation", "vb_active_queue_fill"}},
		"reads fill the memory a moment": {used: [2]string{"80", "97"}},
		"writes fill it again and again": {used: [2]string{"97", "97"}, grow: []string{"cmd_mutation", "vb_active_queue_fill"}},
		"the memory stays full":          {used: [2]string{"97", "97"}, full: "has used up its memory"},
	} {
		var before map[string]failureCounters
		var full string
		for check, used := range test.used {
			stats := map[string]string{
				"cmd_mutation": "0", "mem_used": cmp.Or(used, "80"), "ep_max_size": "100", "ep_mutation_mem_ratio": "0.93",
				"ep_item_eviction_policy": "full_eviction",
			}
			for _, key := range test.grow {
				stats[key] = strconv.Itoa(check)
			}
			u, err := ReadUsage(t.Context(), engine(stats))
			require.NoError(t, err)
			before, full, _ = readSigns(before, map[string]Usage{"b": u}, time.Unix(int64(1000+2*check), 0))
		}
		assert.Equal(t, test.full == "", full == "", "%s: %s", name, full)
		assert.Contains(t, full, test.full, name)
	}
}

func TestAFailedCompactionIsNotAFailedWrite(t *testing.T) {
	u, err := ReadUsage(t.Context(), engine(map[string]string{
		"ep_data_write_failed": "7", "ep_compaction_failed": "5", "ep_data_read_failed": "3", "ep_pending_disk_write_max_time": "2000000",
		"ep_tmp_oom_errors": "40", "ep_oom_errors": "2", "vb_active_ops_create": "100", "vb_active_ops_update": "11",
	}))
	require.NoError(t, err)
	assert.Equal(t, []uint64{2, 3, 42, 111}, []uint64{u.Disk.Failures, u.Disk.FailedReads, u.Memory.Refused, u.Memory.Accepted})
	assert.Equal(t, 2*time.Second, u.Disk.PendingWrite)
}

func TestANodeThatKeepsCrashingIsFlapping(t *testing.T) {
	c := newClinic()
	crash := func(upFor time.Duration) {
		c.handleDisconnect("n1", c.now)
		c.pass(2*time.Second, c.refuses)
		c.expect(t, cluster.NodeDown, cluster.NodeRefused)
		c.pass(upFor, c.answers)
	}
	c.pass(time.Minute, c.answers)
	crash(FlapWindow)
	crash(2 * time.Minute)
	crash(2 * time.Minute)
	c.expect(t, cluster.NodeUp, "")
	crash(3 * time.Minute)
	c.expect(t, cluster.NodeUp, cluster.NodeFlapping)
	c.pass(2*time.Minute, c.answers)
	c.expect(t, cluster.NodeUp, "")
}
