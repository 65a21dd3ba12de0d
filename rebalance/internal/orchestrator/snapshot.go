package orchestrator

import (
	"maps"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Snapshot has what can be read at any time: what the orchestrator is doing, the handles of rebalances, the last reports. Reading
// it never waits for a process or a node. It outlives the processes.
type Snapshot struct {
	mu    sync.Mutex
	state cluster.State
	// current is the running rebalance.
	current *Run
	// runs are the most recent rebalances, including the current one, and reports the most recent reports. Both are newest first.
	runs    []*Run
	reports []cluster.Report
	// retry is the pending retry.
	retry *cluster.PendingRetry
	// janitorRuns is the result of the janitor's last run, by bucket.
	janitorRuns map[string]Repair
}

// Repair is the janitor's latest result for a bucket.
type Repair struct {
	Run    cluster.JanitorReport // without its buckets
	Bucket cluster.JanitorBucketReport
}

// keptReports is how many reports and handles are kept.
const keptReports = 5

// NewSnapshot returns the snapshot of a manager that has just started.
func NewSnapshot() *Snapshot { return &Snapshot{state: cluster.Idle, janitorRuns: map[string]Repair{}} }

// show notes what the orchestrator is doing.
func (d *Snapshot) show(state cluster.State) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.state = state
}

// retrying notes the pending retry.
func (d *Snapshot) retrying(retry *cluster.PendingRetry) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.retry = retry
}

// began adds the handle of a rebalance.
func (d *Snapshot) began(run *Run) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.current = run
	d.runs = slices.Insert(d.runs, 0, run)
	d.runs = d.runs[:min(len(d.runs), keptReports+1)]
}

// ended adds a report. From then on it can be read, even if the store hangs. At the same instant the rebalance counts as over.
func (d *Snapshot) ended(report cluster.Report) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.current != nil && d.current.id == report.ID {
		d.current, d.state = nil, cluster.Idle
	}
	d.reports = slices.DeleteFunc(d.reports, func(r cluster.Report) bool { return r.ID == report.ID })
	d.reports = slices.Insert(d.reports, 0, report)
	d.reports = d.reports[:min(len(d.reports), keptReports)]
}

// lost notes that no rebalance is running, and none will be retried.
func (d *Snapshot) lost() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.current, d.retry = nil, nil
}

// JanitorEnded notes the result of a janitor run. Buckets that were not part of it stay as they are.
func (d *Snapshot) JanitorEnded(report cluster.JanitorReport) {
	d.mu.Lock()
	defer d.mu.Unlock()
	run := report
	run.Buckets = nil
	for _, b := range report.Buckets {
		d.janitorRuns[b.Name] = Repair{run, b}
	}
}

// forgetJanitor drops the result for a bucket that has been replaced.
func (d *Snapshot) forgetJanitor(bucket string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.janitorRuns, bucket)
}

// View is the snapshot's content at one moment.
type View struct {
	State cluster.State
	// Running is the current rebalance, nil if there is none.
	Running *Running
	// Reports are the most recent reports, newest first.
	Reports []cluster.Report
	Retry   *cluster.PendingRetry
	// Repairs are the latest results of the janitor, by bucket.
	Repairs map[string]Repair
}

// Running is a rebalance that has not ended.
type Running struct {
	ID       string
	Origin   cluster.Origin
	Progress cluster.Progress
	// Keep are the nodes that should hold data afterwards, empty for all.
	Keep []string
}

// View returns the current content.
func (d *Snapshot) View() View {
	d.mu.Lock()
	defer d.mu.Unlock()
	view := View{State: d.state, Reports: slices.Clone(d.reports), Retry: d.retry, Repairs: maps.Clone(d.janitorRuns)}
	if run := d.current; run != nil {
		view.Running = &Running{ID: run.id, Origin: run.origin, Progress: run.state.View().Progress, Keep: run.state.Keep}
	}
	return view
}

// now returns the handle on the current rebalance, nil if there is none.
func (d *Snapshot) now() *Run {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.current
}

// handles returns the handles of the last rebalances, newest first.
func (d *Snapshot) handles() []*Run {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.runs)
}
