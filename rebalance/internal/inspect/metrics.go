package inspect

import (
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/progress"
)

// Events are counted when they are published; the state is read from the snapshot when the metrics are scraped. Labels are bucket
// names or fixed words, never vbuckets.

// Descriptions of the metrics.
var (
	inProgressDesc = prometheus.NewDesc("shearpin_rebalance_in_progress",
		"Whether a rebalance has begun and not ended.", nil, nil)
	ratioDesc = prometheus.NewDesc("shearpin_rebalance_progress_ratio",
		"Progress of the current rebalance, or else of the last one, 0 to 1.", nil, nil)
	stuckDesc = prometheus.NewDesc("shearpin_rebalance_stuck",
		"Whether the running rebalance has made no progress for too long.", nil, nil)
	movesDesc = prometheus.NewDesc("shearpin_rebalance_moves",
		"Moves of the current rebalance, by state: waiting, running, done.", []string{"state"}, nil)
	itemsDesc = prometheus.NewDesc("shearpin_rebalance_items",
		"Documents that the current rebalance has to copy, as far as they have been counted: left, done.", []string{"state"}, nil)
	movesTotalDesc = prometheus.NewDesc("shearpin_rebalance_moves_total",
		"Moves that have ended, by outcome: done, failed, stopped, aborted.", []string{"outcome"}, nil)
	rebalancesDesc = prometheus.NewDesc("shearpin_rebalance_total",
		"Rebalances that have ended, by outcome: complete, partial, stopped, failed, interrupted.", []string{"outcome"}, nil)
	janitorRunsDesc = prometheus.NewDesc("shearpin_janitor_runs_total",
		"Runs of the janitor, by outcome: clean, repaired, problem.", []string{"outcome"}, nil)
	janitorFixesDesc = prometheus.NewDesc("shearpin_janitor_fixes_total",
		"What the janitor changed, by kind: chain, state, deletion, stream.", []string{"kind"}, nil)
	heldDesc = prometheus.NewDesc("shearpin_janitor_held_vbuckets",
		"VBuckets that the janitor left alone when it last looked, by reason: conflict, unknown, waiting, stray, lost, other.",
		[]string{"bucket", "reason"}, nil)
	keptDesc = prometheus.NewDesc("shearpin_janitor_kept_vbuckets",
		"VBuckets with a diverged copy: one outside the chain that has data which the active lacks.", []string{"bucket"}, nil)
	maintenanceDesc = prometheus.NewDesc("shearpin_maintenance",
		"Whether a maintenance window is open, which suspends automatic actions.", nil, nil)
	failoversDesc = prometheus.NewDesc("shearpin_failover_total",
		"Failovers that have ended, by outcome: complete, incomplete.", []string{"outcome"}, nil)
	compactedDesc = prometheus.NewDesc("shearpin_compaction_files_total",
		"Files of vbuckets that nodes were told to compact, by outcome: done, failed.", []string{"outcome"}, nil)
	reclaimedDesc = prometheus.NewDesc("shearpin_compaction_reclaimed_bytes_total",
		"Bytes freed by compaction.", nil, nil)
	backupTimeDesc = prometheus.NewDesc("shearpin_backup_completed_timestamp_seconds",
		"When the last complete backup of a bucket ended; missing if there was none.", []string{"bucket"}, nil)
	backupFailedDesc = prometheus.NewDesc("shearpin_backup_failed",
		"Whether the last attempt to back up a bucket failed.", []string{"bucket"}, nil)

	clusterDescs = []*prometheus.Desc{
		inProgressDesc, ratioDesc, stuckDesc, movesDesc, itemsDesc, movesTotalDesc, rebalancesDesc, janitorRunsDesc, janitorFixesDesc,
		heldDesc, keptDesc, maintenanceDesc, autoFailoverDesc, failoversDesc, compactedDesc, reclaimedDesc, backupTimeDesc, backupFailedDesc,
		nodeUpDesc, nodeProblemDesc, nodeInfoDesc, memoryUsedDesc, memoryQuotaDesc, diskUsedDesc, diskFreeDesc, agentConnectedDesc,
		failedOverDesc, vbucketsDesc, lagDesc, refusedDesc, countDesc, leftDesc, rebuildDesc,
		diskSizeDesc, machineMemoryDesc, machineAvailableDesc, clockOffsetDesc, connectionsDesc, connectionsLimitDesc,
	}
)

// Labels that exist from the start, so that rates begin at zero.
var (
	rebalanceWords = []string{string(cluster.Complete), string(cluster.Partial), string(cluster.Stopped), string(cluster.Failed), string(cluster.Interrupted)}
	moveWords      = []string{string(cluster.MoveDone), string(cluster.MoveFailed), string(cluster.MoveStopped), string(cluster.MoveAborted)}
	janitorWords   = []string{"clean", "repaired", "problem"}
	fixWords       = []string{"chain", "state", "deletion", "stream"}
	failoverWords  = []string{"complete", "incomplete"}
	compactedWords = []string{"done", "failed"}
	holdWords      = []cluster.HoldKind{cluster.HeldConflict, cluster.HeldUnknown, cluster.HeldWaiting, cluster.HeldOrphaned, cluster.HeldLost, cluster.HeldOther}
)

// meter collects the metrics of a cluster. Its methods may be called from any goroutine.
type meter struct {
	look        func() orchestrator.View
	maintenance Maintenance
	auto        func() cluster.AutoFailover
	nodes       func() []cluster.NodeStatus
	failedOver  func() []cluster.Node
	buckets     func(out chan<- prometheus.Metric)
	steps       *prometheus.HistogramVec

	mu         sync.Mutex
	rebalances map[string]uint64
	moves      map[string]uint64
	runs       map[string]uint64
	fixes      map[string]uint64
	failovers  map[string]uint64
	compacted  map[string]uint64
	reclaimed  uint64
}

func newMeter(
	look func() orchestrator.View, m Maintenance, auto func() cluster.AutoFailover, nodes func() []cluster.NodeStatus,
	failedOver func() []cluster.Node,
) *meter {
	return &meter{
		look: look, maintenance: m, auto: auto, nodes: nodes, failedOver: failedOver, buckets: func(chan<- prometheus.Metric) {},
		steps: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "shearpin_rebalance_move_step_duration_seconds", Help: "How long a step of a move took.",
			Buckets: []float64{0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10, 30, 60, 300, 1800},
		}, []string{"step"}),
		rebalances: zeros(rebalanceWords), moves: zeros(moveWords),
		runs: zeros(janitorWords), fixes: zeros(fixWords), failovers: zeros(failoverWords), compacted: zeros(compactedWords),
	}
}

func zeros(words []string) map[string]uint64 {
	counts := map[string]uint64{}
	for _, word := range words {
		counts[word] = 0
	}
	return counts
}

// event counts an event.
func (m *meter) event(event cluster.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch e := event.(type) {
	case cluster.FilesCompacted:
		m.compacted["done"] += uint64(e.Files)
		m.compacted["failed"] += uint64(e.Failed)
		m.reclaimed += e.Before - min(e.Before, e.After)
	case cluster.RebalanceEnded:
		m.rebalances[string(e.Report.Outcome)]++
	case cluster.MoveStepped:
		if e.Previous != "" {
			m.steps.WithLabelValues(string(e.Previous)).Observe(e.Took.Seconds())
		}
	case cluster.MoveEnded:
		m.moves[string(progress.OutcomeOf(e.Err))]++
	case cluster.JanitorEnded:
		m.janitor(e.Report)
	case cluster.FailoverEnded:
		word := "complete"
		if e.Report.Err != nil {
			word = "incomplete"
		}
		m.failovers[word]++
	}
}

func (m *meter) janitor(r cluster.JanitorReport) {
	switch {
	case r.Problem() != nil:
		m.runs["problem"]++
	case r.Fixes() > 0:
		m.runs["repaired"]++
	default:
		m.runs["clean"]++
	}
	for _, b := range r.Buckets {
		for i, n := range []int{b.Chains, b.States, b.Deletions, b.Streams} {
			m.fixes[fixWords[i]] += uint64(n)
		}
	}
}

// Describe implements prometheus.Collector.
func (m *meter) Describe(out chan<- *prometheus.Desc) {
	m.steps.Describe(out)
	for _, d := range clusterDescs {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (m *meter) Collect(out chan<- prometheus.Metric) {
	now := m.look()
	collectProgress(out, now)
	collectJanitor(out, now)
	collectNodes(out, m.nodes())
	m.buckets(out)
	for _, node := range m.failedOver() {
		out <- prometheus.MustNewConstMetric(failedOverDesc, prometheus.GaugeValue, 1, metricLabel(node.Name))
	}
	maintained := 0.0
	if m.maintenance.On() {
		maintained = 1
	}
	out <- prometheus.MustNewConstMetric(maintenanceDesc, prometheus.GaugeValue, maintained)
	collectAutoFailover(out, m.auto())
	m.steps.Collect(out)
	m.mu.Lock()
	defer m.mu.Unlock()
	for desc, counts := range map[*prometheus.Desc]map[string]uint64{
		rebalancesDesc: m.rebalances, movesTotalDesc: m.moves, janitorRunsDesc: m.runs, janitorFixesDesc: m.fixes, failoversDesc: m.failovers, compactedDesc: m.compacted,
	} {
		for word, n := range counts {
			out <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(n), word)
		}
	}
	out <- prometheus.MustNewConstMetric(reclaimedDesc, prometheus.CounterValue, float64(m.reclaimed))
}

func collectProgress(out chan<- prometheus.Metric, now orchestrator.View) {
	gauge := func(desc *prometheus.Desc, value float64, labels ...string) {
		out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
	}
	var p cluster.Progress
	running, stuck := 0.0, 0.0
	if now.Running != nil {
		running, p = 1, now.Running.Progress
		if p.Stuck != nil {
			stuck = 1
		}
	} else if len(now.Reports) > 0 {
		p.Fraction = now.Reports[0].Fraction
	}
	gauge(inProgressDesc, running)
	gauge(ratioDesc, p.Fraction)
	gauge(stuckDesc, stuck)
	gauge(movesDesc, float64(max(p.MovesPlanned-p.MovesDone-len(p.InFlight), 0)), "waiting")
	gauge(movesDesc, float64(len(p.InFlight)), "running")
	gauge(movesDesc, float64(p.MovesDone), "done")
	gauge(itemsDesc, float64(p.Items.Left()), "left")
	gauge(itemsDesc, float64(p.Items.Done), "done")
}

func collectBackup(out chan<- prometheus.Metric, bucket string, is cluster.BackupStatus) {
	if !is.Completed.IsZero() {
		out <- prometheus.MustNewConstMetric(backupTimeDesc, prometheus.GaugeValue, float64(is.Completed.Unix()), metricLabel(bucket))
	}
	out <- prometheus.MustNewConstMetric(backupFailedDesc, prometheus.GaugeValue, float64(min(len(is.Error), 1)), metricLabel(bucket))
}

func collectJanitor(out chan<- prometheus.Metric, now orchestrator.View) {
	for bucket, result := range now.Repairs {
		held := map[cluster.HoldKind]int{}
		for _, err := range result.Bucket.Held {
			held[cluster.KindOfHold(err)]++
		}
		for _, word := range holdWords {
			out <- prometheus.MustNewConstMetric(heldDesc, prometheus.GaugeValue, float64(held[word]), metricLabel(bucket), string(word))
		}
		out <- prometheus.MustNewConstMetric(keptDesc, prometheus.GaugeValue, float64(len(result.Bucket.Kept)), metricLabel(bucket))
	}
}

// Descriptions of the nodes' metrics. The series of a node stay until it is removed, so that no alert resolves itself.
var (
	nodeUpDesc = prometheus.NewDesc("shearpin_node_up",
		"Whether the node is up. It is missing until the manager knows.", []string{"node"}, nil)
	nodeProblemDesc = prometheus.NewDesc("shearpin_node_problem",
		"The node's problem, whether it is up or down; missing if it has none.", []string{"node", "problem"}, nil)
	failedOverDesc = prometheus.NewDesc("shearpin_node_failed_over",
		"1 while the node is failed over; missing for all others.", []string{"node"}, nil)
	nodeInfoDesc = prometheus.NewDesc("shearpin_node_info",
		"The node's engine.", []string{"node", "version"}, nil)
	memoryUsedDesc = prometheus.NewDesc("shearpin_node_memory_used_bytes",
		"Memory that the node's buckets use.", []string{"node"}, nil)
	memoryQuotaDesc = prometheus.NewDesc("shearpin_node_memory_quota_bytes",
		"Memory that the node's buckets may use.", []string{"node"}, nil)
	diskUsedDesc = prometheus.NewDesc("shearpin_node_disk_used_bytes",
		"Size of the node's files.", []string{"node"}, nil)
	diskFreeDesc = prometheus.NewDesc("shearpin_node_disk_free_bytes",
		"Disk space that the node has left, if that is known.", []string{"node"}, nil)
	diskSizeDesc = prometheus.NewDesc("shearpin_node_disk_size_bytes",
		"Size of the file system that holds the node's files.", []string{"node"}, nil)
	machineMemoryDesc = prometheus.NewDesc("shearpin_node_machine_memory_bytes",
		"Memory of the node's machine, or the limit of its engine's cgroup.", []string{"node"}, nil)
	machineAvailableDesc = prometheus.NewDesc("shearpin_node_machine_memory_available_bytes",
		"Memory that the node's engine can still get.", []string{"node"}, nil)
	clockOffsetDesc = prometheus.NewDesc("shearpin_node_clock_offset_seconds",
		"How far the clock of the node's machine is ahead of the manager's, at least.", []string{"node"}, nil)
	connectionsDesc = prometheus.NewDesc("shearpin_node_connections",
		"Connections to the node's engine, by pool: user, system.", []string{"node", "pool"}, nil)
	connectionsLimitDesc = prometheus.NewDesc("shearpin_node_connections_limit",
		"Connections that the node's engine accepts, by pool: user, system.", []string{"node", "pool"}, nil)
	agentConnectedDesc = prometheus.NewDesc("shearpin_node_agent_connected",
		"Whether the node's agent accepts commands. It is missing if the node has none.", []string{"node"}, nil)
)

func collectNodes(out chan<- prometheus.Metric, nodes []cluster.NodeStatus) {
	for _, n := range nodes {
		gauge := func(desc *prometheus.Desc, value float64, labels ...string) {
			out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, append([]string{metricLabel(n.Node)}, labels...)...)
		}
		truth := func(desc *prometheus.Desc, is bool) {
			value := 0.0
			if is {
				value = 1
			}
			gauge(desc, value)
		}
		if n.Agent != nil {
			truth(agentConnectedDesc, n.Agent.State == cluster.AgentConnected)
		}
		if n.Problem != "" {
			gauge(nodeProblemDesc, 1, string(n.Problem))
		}
		if n.State == cluster.NodeUnknown {
			continue
		}
		truth(nodeUpDesc, n.State == cluster.NodeUp)
		if n.Version != "" {
			gauge(nodeInfoDesc, 1, metricLabel(n.Version))
		}
		if n.Memory.Quota > 0 {
			gauge(memoryUsedDesc, float64(n.Memory.Used))
			gauge(memoryQuotaDesc, float64(n.Memory.Quota))
			gauge(diskUsedDesc, float64(n.Disk.Used))
		}
		if free := n.Disk.Free; free != nil {
			gauge(diskFreeDesc, float64(*free))
		}
		if n.Disk.Size > 0 {
			gauge(diskSizeDesc, float64(n.Disk.Size))
		}
		if m := n.Machine; m != nil {
			gauge(clockOffsetDesc, float64(m.ClockOffset))
			if m.MemoryBytes > 0 {
				gauge(machineMemoryDesc, float64(m.MemoryBytes))
				gauge(machineAvailableDesc, float64(m.AvailableBytes))
			}
		}
		for name, pool := range map[string]cluster.ConnectionPool{"user": n.Connections.User, "system": n.Connections.System} {
			if pool.Limit > 0 {
				gauge(connectionsDesc, float64(pool.Open), name)
				gauge(connectionsLimitDesc, float64(pool.Limit), name)
			}
		}
	}
}

// metricLabel makes a name valid UTF-8, as Prometheus requires.
func metricLabel(name string) string { return strings.ToValidUTF8(name, "�") }
