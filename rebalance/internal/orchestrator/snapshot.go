package orchestrator

import (
	"maps"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/reports"
)

// Snapshot is the orchestrator's published state: what it is doing, the handles of rebalances, and
// the last reports. Reading it never waits for a process or a node, and it survives restarts of the
// processes.
type Snapshot struct {
	mu    sync.Mutex
	state cluster.State
	// current is the running rebalance.
	current *Run
	// runs and reports hold the most recent rebalances and their reports, newest first. The current
	// rebalance is included in runs.
	runs    []*Run
	reports []cluster.Report
	// retry is the pending retry.
	retry     *cluster.PendingRetry
	retryKind rebalancer.Kind
	// janitorRuns is the result of the janitor's last run, by bucket.
	janitorRuns map[string]Repair
}

// Repair is the janitor's latest result for a bucket.
type Repair struct {
	Run    cluster.JanitorReport // without its buckets
	Bucket cluster.JanitorBucketReport
}

// NewSnapshot returns the snapshot of a manager that has just started.
func NewSnapshot() *Snapshot { return &Snapshot{state: cluster.Idle, janitorRuns: map[string]Repair{}} }

// setState records what the orchestrator is doing.
func (s *Snapshot) setState(state cluster.State) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state = state
}

// setRetry records the pending retry.
func (s *Snapshot) setRetry(retry *cluster.PendingRetry, kind rebalancer.Kind) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.retry, s.retryKind = retry, kind
}

// addRun adds the handle of a rebalance.
func (s *Snapshot) addRun(run *Run) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.current = run
	s.runs = slices.Insert(s.runs, 0, run)
	s.runs = s.runs[:min(len(s.runs), reports.Kept+1)]
}

// addReport adds a report. From then on the report can be read, even if the store hangs. The
// rebalance is marked as over in the same atomic step.
func (s *Snapshot) addReport(report cluster.Report) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current != nil && s.current.id == report.ID {
		s.current, s.state = nil, cluster.Idle
	}
	s.reports = slices.DeleteFunc(s.reports, func(r cluster.Report) bool { return r.ID == report.ID })
	s.reports = slices.Insert(s.reports, 0, report)
	s.reports = s.reports[:min(len(s.reports), reports.Kept)]
}

// reset records that a new orchestrator has started: no rebalance is running, and no
// retry is pending.
func (s *Snapshot) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.current, s.retry = nil, nil
}

// JanitorEnded records the result of a janitor run. Buckets that the run did not cover keep their
// previous results.
func (s *Snapshot) JanitorEnded(report cluster.JanitorReport) {
	s.mu.Lock()
	defer s.mu.Unlock()
	run := report
	run.Buckets = nil
	for _, b := range report.Buckets {
		s.janitorRuns[b.Name] = Repair{run, b}
	}
}

// ForgetJanitor drops the janitor's last result for a bucket. That result is obsolete once the
// bucket has been flushed, deleted, or recovered from its nodes.
func (s *Snapshot) ForgetJanitor(bucket string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.janitorRuns, bucket)
}

// View is the snapshot's content at one moment.
type View struct {
	State cluster.State
	// Running is the current rebalance, nil if there is none.
	Running *Running
	// Reports are the most recent reports, newest first.
	Reports []cluster.Report
	Retry   *cluster.PendingRetry
	// RetryKind is set with Retry.
	RetryKind rebalancer.Kind
	// Repairs are the latest results of the janitor, by bucket.
	Repairs map[string]Repair
}

// Running is a rebalance that has not ended.
type Running struct {
	ID       string
	Kind     rebalancer.Kind
	Origin   cluster.Origin
	Progress cluster.Progress
	// Keep are the nodes that should hold data afterwards, empty for all.
	Keep []string
}

// View returns the current content.
func (s *Snapshot) View() View {
	s.mu.Lock()
	defer s.mu.Unlock()
	view := View{State: s.state, Reports: slices.Clone(s.reports), Retry: s.retry, Repairs: maps.Clone(s.janitorRuns)}
	if s.retry != nil {
		view.RetryKind = s.retryKind
	}
	if run := s.current; run != nil {
		view.Running = &Running{ID: run.id, Kind: run.kind, Origin: run.origin, Progress: run.state.View().Progress, Keep: run.state.Keep}
	}
	return view
}

// Reports returns the most recent reports, newest first.
func (s *Snapshot) Reports() []cluster.Report {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.reports)
}

// currentRun returns the handle on the current rebalance, nil if there is none.
func (s *Snapshot) currentRun() *Run {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current
}

// handles returns the handles of the last rebalances, newest first.
func (s *Snapshot) handles() []*Run {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.runs)
}
