package inspect

import (
	"cmp"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/progress"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Counters are updated as the cluster's events are published, whereas gauges are computed when the
// metrics are scraped. No label names a vbucket.

// gaugeDescs describes all gauges. [newDesc] fills it while the package is initialised.
var gaugeDescs []*prometheus.Desc

func newDesc(name, help string, labels ...string) *prometheus.Desc {
	desc := prometheus.NewDesc(name, help, labels, nil)
	gaugeDescs = append(gaugeDescs, desc)
	return desc
}

// gauge sends the value of a gauge. It makes the labels valid UTF-8, as Prometheus requires.
func gauge[N ~int | ~int64 | ~uint64 | ~float64](out chan<- prometheus.Metric, desc *prometheus.Desc, value N, labels ...string) {
	for i, label := range labels {
		labels[i] = strings.ToValidUTF8(label, "�")
	}
	out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(value), labels...)
}

func oneIf(ok bool) int {
	if ok {
		return 1
	}
	return 0
}

// Descriptions of the metrics of the cluster as a whole.
var (
	inProgressDesc = newDesc("shearpin_rebalance_in_progress",
		"Whether a rebalance has begun and not ended.")
	ratioDesc = newDesc("shearpin_rebalance_progress_ratio",
		"Progress of the current rebalance, or else of the last one, 0 to 1.")
	stuckDesc = newDesc("shearpin_rebalance_stuck",
		"Whether the running rebalance has made no progress for too long.")
	movesDesc = newDesc("shearpin_rebalance_moves",
		"Moves of the current rebalance, by state: waiting, running, done.", "state")
	itemsDesc = newDesc("shearpin_rebalance_items",
		"Documents that the current rebalance has to copy, as far as they have been counted: left, done.", "state")
	heldDesc = newDesc("shearpin_janitor_held_vbuckets",
		"VBuckets that the janitor left unchanged in its last run, by reason: conflict, unknown, waiting, stray, lost, other.",
		"bucket", "reason")
	divergedDesc = newDesc("shearpin_janitor_kept_vbuckets",
		"VBuckets with a diverged copy: one outside the chain that has data which the active lacks.", "bucket")
	maintenanceDesc = newDesc("shearpin_maintenance",
		"Whether a maintenance window is open, which suspends automatic actions.")
	backupTimeDesc = newDesc("shearpin_backup_completed_timestamp_seconds",
		"When the last complete backup of a bucket ended; missing if there was none.", "bucket")
	backupMissingDesc = newDesc("shearpin_backup_missing",
		"Whether a bucket has no complete backup, although another bucket has one, or it had one on a machine that has left.", "bucket")
	backupFailedDesc = newDesc("shearpin_backup_failed",
		"Whether the last attempt to back up a bucket failed.", "bucket")
)

var holdKinds = []cluster.HoldKind{
	cluster.HeldConflict, cluster.HeldUnknown, cluster.HeldWaiting, cluster.HeldOrphaned, cluster.HeldLost, cluster.HeldOther,
}

// meter collects the metrics of a cluster. Its methods may be called from any goroutine.
type meter struct {
	// gauges reads the current state.
	gauges func(out chan<- prometheus.Metric)

	steps                                                *prometheus.HistogramVec
	rebalances, moves, runs, fixes, failovers, compacted *prometheus.CounterVec
	reclaimed                                            prometheus.Counter
}

func newMeter(gauges func(out chan<- prometheus.Metric)) *meter {
	return &meter{
		gauges: gauges,
		steps: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "shearpin_rebalance_move_step_duration_seconds", Help: "How long a step of a move took.",
			Buckets: []float64{0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10, 30, 60, 300, 1800},
		}, []string{"step"}),
		rebalances: newCounters("shearpin_rebalance_total", "Rebalances that have ended", "outcome",
			cluster.Complete, cluster.Partial, cluster.Stopped, cluster.Failed, cluster.Interrupted),
		moves: newCounters("shearpin_rebalance_moves_total", "Moves that have ended", "outcome",
			cluster.MoveDone, cluster.MoveFailed, cluster.MoveStopped, cluster.MoveAborted),
		runs: newCounters("shearpin_janitor_runs_total", "Runs of the janitor", "outcome", "clean", "repaired", "problem"),
		fixes: newCounters("shearpin_janitor_fixes_total",
			"Changes made by the janitor", "kind", "chain", "state", "deletion", "stream"),
		failovers: newCounters("shearpin_failover_total", "Failovers that have ended", "outcome", "complete", "incomplete"),
		compacted: newCounters("shearpin_compaction_files_total", "Compactions of vbucket files", "outcome", "done", "failed"),
		reclaimed: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "shearpin_compaction_reclaimed_bytes_total", Help: "Bytes freed by compaction.",
		}),
	}
}

// newCounters returns a counter for each value of a label. All of them exist from the start, so
// that rates begin at zero.
func newCounters[S ~string](name, help, label string, values ...S) *prometheus.CounterVec {
	words := make([]string, len(values))
	for i, value := range values {
		words[i] = string(value)
	}
	counters := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: name, Help: help + ", by " + label + ": " + strings.Join(words, ", ") + ".",
	}, []string{label})
	for _, word := range words {
		counters.WithLabelValues(word)
	}
	return counters
}

// event counts an event.
func (m *meter) event(event cluster.Event) {
	switch e := event.(type) {
	case cluster.FilesCompacted:
		m.compacted.WithLabelValues("done").Add(float64(e.Files))
		m.compacted.WithLabelValues("failed").Add(float64(e.Failed))
		m.reclaimed.Add(float64(e.Before - min(e.Before, e.After)))
	case cluster.RebalanceEnded:
		m.rebalances.WithLabelValues(string(e.Report.Outcome)).Inc()
	case cluster.MoveStepped:
		if e.Previous != "" {
			m.steps.WithLabelValues(string(e.Previous)).Observe(e.Took.Seconds())
		}
	case cluster.MoveEnded:
		m.moves.WithLabelValues(string(progress.OutcomeOf(e.Err))).Inc()
	case cluster.JanitorEnded:
		m.janitor(e.Report)
	case cluster.FailoverEnded:
		outcome := "complete"
		if e.Report.Err != nil {
			outcome = "incomplete"
		}
		m.failovers.WithLabelValues(outcome).Inc()
	}
}

func (m *meter) janitor(r cluster.JanitorReport) {
	outcome := "clean"
	if r.Problem() != nil {
		outcome = "problem"
	} else if r.Fixes() > 0 {
		outcome = "repaired"
	}
	m.runs.WithLabelValues(outcome).Inc()
	for _, b := range r.Buckets {
		for kind, n := range map[string]int{"chain": b.Chains, "state": b.States, "deletion": b.Deletions, "stream": b.Streams} {
			m.fixes.WithLabelValues(kind).Add(float64(n))
		}
	}
}

func (m *meter) counters() []prometheus.Collector {
	return []prometheus.Collector{m.steps, m.rebalances, m.moves, m.runs, m.fixes, m.failovers, m.compacted, m.reclaimed}
}

// Describe implements prometheus.Collector.
func (m *meter) Describe(out chan<- *prometheus.Desc) {
	for _, desc := range gaugeDescs {
		out <- desc
	}
	for _, counter := range m.counters() {
		counter.Describe(out)
	}
}

// Collect implements prometheus.Collector.
func (m *meter) Collect(out chan<- prometheus.Metric) {
	m.gauges(out)
	for _, counter := range m.counters() {
		counter.Collect(out)
	}
}

func (in *Inspector) collectGauges(out chan<- prometheus.Metric) {
	collectOrchestrator(out, in.Snapshot(), in.Maintenance.On())
	collectNodes(out, in.NodeStatuses())
	in.collectBuckets(out)
	for _, node := range in.Members.FailedOver() {
		gauge(out, failedOverDesc, 1, node.Name)
	}
	collectAutoFailover(out, in.AutoFailover.Status())
	for _, r := range in.AutoFailover.Returns() {
		if r.Planned {
			gauge(out, handedOverDesc, 1, r.Node)
		}
	}
	for _, p := range in.Members.Latest().Healing.Returns {
		if p.Released {
			gauge(out, releasedDesc, 1, p.Node)
		}
	}
}

func collectOrchestrator(out chan<- prometheus.Metric, now orchestrator.View, inMaintenance bool) {
	var p cluster.Progress
	if now.Running != nil {
		p = now.Running.Progress
	} else if len(now.Reports) > 0 {
		p.Fraction = now.Reports[0].Fraction
	}
	gauge(out, inProgressDesc, oneIf(now.Running != nil))
	gauge(out, ratioDesc, p.Fraction)
	gauge(out, stuckDesc, oneIf(p.Stuck != nil))
	gauge(out, movesDesc, max(p.MovesPlanned-p.MovesDone-len(p.InFlight), 0), "waiting")
	gauge(out, movesDesc, len(p.InFlight), "running")
	gauge(out, movesDesc, p.MovesDone, "done")
	gauge(out, itemsDesc, p.Items.Left(), "left")
	gauge(out, itemsDesc, p.Items.Done, "done")
	gauge(out, maintenanceDesc, oneIf(inMaintenance))
	for bucket, result := range now.Repairs {
		held := map[cluster.HoldKind]int{}
		for _, err := range result.Bucket.Held {
			held[cluster.KindOfHold(err)]++
		}
		for _, kind := range holdKinds {
			gauge(out, heldDesc, held[kind], bucket, string(kind))
		}
		gauge(out, divergedDesc, len(result.Bucket.Kept), bucket)
	}
}

// collectBackups takes the buckets' backups by UUID.
func collectBackups(out chan<- prometheus.Metric, docs []store.BucketDoc, backups map[string]cluster.BackupStatus) {
	isAnySaved := slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return !backups[doc.UUID].Completed.IsZero() })
	for _, doc := range docs {
		status := backups[doc.UUID]
		if !status.Completed.IsZero() {
			gauge(out, backupTimeDesc, status.Completed.Unix(), doc.Name)
		}
		gauge(out, backupMissingDesc, oneIf(status.Retired || (isAnySaved && status.Completed.IsZero())), doc.Name)
		gauge(out, backupFailedDesc, oneIf(status.Error != ""), doc.Name)
	}
}

// Descriptions of the nodes' metrics. They also cover members that are down or failed over, because
// a firing alert would look resolved if its series disappeared.
var (
	nodeUpDesc = newDesc("shearpin_node_up",
		"Whether the node is up. It is missing until the manager knows.", "node")
	nodeProblemDesc = newDesc("shearpin_node_problem",
		"The node's problem, whether it is up or down; missing if it has none.", "node", "problem")
	failedOverDesc = newDesc("shearpin_node_failed_over",
		"1 while the node is failed over; missing for all others.", "node")
	nodeInfoDesc = newDesc("shearpin_node_info",
		"The node's engine.", "node", "version")
	memoryUsedDesc = newDesc("shearpin_node_memory_used_bytes",
		"Memory that the node's buckets use.", "node")
	memoryQuotaDesc = newDesc("shearpin_node_memory_quota_bytes",
		"Memory that the node's buckets may use.", "node")
	diskUsedDesc = newDesc("shearpin_node_disk_used_bytes",
		"Size of the node's files.", "node")
	diskFreeDesc = newDesc("shearpin_node_disk_free_bytes",
		"Disk space that the node has left, if that is known.", "node")
	diskSizeDesc = newDesc("shearpin_node_disk_size_bytes",
		"Size of the file system that holds the node's files.", "node")
	machineMemoryDesc = newDesc("shearpin_node_machine_memory_bytes",
		"Memory of the node's machine, or the limit of its engine's cgroup.", "node")
	machineAvailableDesc = newDesc("shearpin_node_machine_memory_available_bytes",
		"Memory still available to the node's engine.", "node")
	clockOffsetDesc = newDesc("shearpin_node_clock_offset_seconds",
		"How far the clock of the node's machine is ahead of the manager's, at least.", "node")
	connectionsDesc = newDesc("shearpin_node_connections",
		"Connections to the node's engine, by pool: user, system.", "node", "pool")
	connectionsLimitDesc = newDesc("shearpin_node_connections_limit",
		"Connection limit of the node's engine, by pool: user, system.", "node", "pool")
	agentConnectedDesc = newDesc("shearpin_node_agent_connected",
		"Whether the node's agent accepts commands. It is missing if the node has none.", "node")
)

func collectNodes(out chan<- prometheus.Metric, nodes []cluster.NodeStatus) {
	for _, n := range nodes {
		if n.Agent != nil {
			gauge(out, agentConnectedDesc, oneIf(n.Agent.State == cluster.AgentConnected), n.Node)
		}
		if n.Problem != "" {
			gauge(out, nodeProblemDesc, 1, n.Node, string(n.Problem))
		}
		if n.State == cluster.NodeUnknown {
			continue
		}
		gauge(out, nodeUpDesc, oneIf(n.State == cluster.NodeUp), n.Node)
		if n.Version != "" {
			gauge(out, nodeInfoDesc, 1, n.Node, n.Version)
		}
		if n.Memory.Quota > 0 {
			gauge(out, memoryUsedDesc, n.Memory.Used, n.Node)
			gauge(out, memoryQuotaDesc, n.Memory.Quota, n.Node)
			gauge(out, diskUsedDesc, n.Disk.Used, n.Node)
		}
		if n.Disk.Free != nil {
			gauge(out, diskFreeDesc, *n.Disk.Free, n.Node)
		}
		if n.Disk.Size > 0 {
			gauge(out, diskSizeDesc, n.Disk.Size, n.Node)
		}
		if m := n.Machine; m != nil {
			gauge(out, clockOffsetDesc, m.ClockOffset, n.Node)
			if m.MemoryBytes > 0 {
				gauge(out, machineMemoryDesc, m.MemoryBytes, n.Node)
				gauge(out, machineAvailableDesc, m.AvailableBytes, n.Node)
			}
		}
		for name, pool := range map[string]cluster.ConnectionPool{"user": n.Connections.User, "system": n.Connections.System} {
			if pool.Limit > 0 {
				gauge(out, connectionsDesc, pool.Open, n.Node, name)
				gauge(out, connectionsLimitDesc, pool.Limit, n.Node, name)
			}
		}
	}
}

// Descriptions of the metrics of automatic failover.
var (
	autoFailoverDesc = newDesc("shearpin_auto_failover_nodes",
		"Nodes that have been down for too long, by the decision: fail_over, or the reason why not.", "decision")
	refusedDesc = newDesc("shearpin_auto_failover_refused",
		"1 while an automatic failover is refused; missing otherwise, and in watch mode.", "reason")
	waitingDesc = newDesc("shearpin_auto_failover_waiting",
		"1 for each bucket whose automatic failover is refused for a reason of its own.", "bucket")
	countDesc = newDesc("shearpin_auto_failover_count",
		"Automatic failovers that count towards max_nodes. It is missing unless the mode is on.")
	leftDesc = newDesc("shearpin_auto_failover_left",
		"Nodes that may still be failed over automatically. It is missing unless the mode is on.")
	releasedDesc = newDesc("shearpin_auto_failover_released",
		"1 for each node that is still out after an automatic failover that no longer counts.", "node")
	handedOverDesc = newDesc("shearpin_node_handed_over",
		"1 for each node that is out for a clean stop, until it is back or overdue.", "node")
	rebuildDesc = newDesc("shearpin_rebuild_start_time_seconds",
		"The earliest time at which replicas are rebuilt after an automatic failover; missing if no rebuild is pending.")
)

func collectAutoFailover(out chan<- prometheus.Metric, auto cluster.AutoFailover) {
	if d := auto.Decision; d != nil {
		gauge(out, autoFailoverDesc, len(d.Nodes), cmp.Or(string(d.Refused), "fail_over"))
	}
	if auto.Mode != cluster.AutoFailoverOn {
		return
	}
	gauge(out, countDesc, auto.Count)
	gauge(out, leftDesc, max(0, auto.MaxNodes-auto.Count))
	if d := auto.Decision; d != nil && d.Refused != "" {
		gauge(out, refusedDesc, 1, string(d.Refused))
		for _, bucket := range d.Waiting {
			gauge(out, waitingDesc, 1, bucket)
		}
	}
	if auto.Rebuild != nil {
		gauge(out, rebuildDesc, auto.Rebuild.At.Unix())
	}
}
