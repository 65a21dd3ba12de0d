package rebalancer

import (
	"maps"
	"sync"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// RunState is the published state of a rebalance. Readers never block the writer.
type RunState struct {
	// Keep are the nodes that should hold data afterwards, empty for all. It is set before the
	// rebalance begins.
	Keep []string

	mu   sync.Mutex
	view RunView
}

// RunView is a run's state at one moment. The channel Changed is closed when there is a newer one.
type RunView struct {
	Version  int
	Progress cluster.Progress
	// Draft is the report so far, in case the rebalancer dies before it can send one.
	Draft cluster.Report
	// Recorded means that the rebalance is in the store, where the next manager finds it.
	Recorded bool
	Report   *cluster.Report
	Changed  chan struct{}
}

// NewRunState returns the state of a rebalance that has not begun.
func NewRunState() *RunState {
	first := cluster.Progress{
		State: cluster.Rebalancing, Items: cluster.Amount{Known: cluster.Uncounted}, Bytes: cluster.Amount{Known: cluster.Uncounted},
	}
	return &RunState{view: RunView{Version: 1, Progress: first, Changed: make(chan struct{})}}
}

// View returns the current state.
func (s *RunState) View() RunView {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.view
}

// Show publishes the rebalance's progress. It never lowers the published Fraction. It also leaves
// the published State as it is: use [RunState.ShowState] to change that.
func (s *RunState) Show(p cluster.Progress) {
	p.Nodes = maps.Clone(p.Nodes)
	s.change(func(v *RunView) {
		p.State = v.Progress.State
		p.Fraction = min(max(p.Fraction, v.Progress.Fraction), 1)
		v.Progress = p
		v.Version++
	})
}

// ShowTotals publishes the rebalance's progress like [RunState.Show], except that the fields
// InFlight and Stuck keep their published values.
func (s *RunState) ShowTotals(p cluster.Progress) {
	view := s.View().Progress
	p.InFlight, p.Stuck = view.InFlight, view.Stuck
	s.Show(p)
}

// ShowState publishes the orchestrator's state.
func (s *RunState) ShowState(state cluster.State) {
	if s.View().Progress.State != state {
		s.change(func(v *RunView) {
			v.Progress.State = state
			v.Version++
		})
	}
}

// End publishes the final report.
func (s *RunState) End(report *cluster.Report) {
	s.change(func(v *RunView) {
		v.Report = report
		v.Progress.State = cluster.Idle
		v.Progress.Stage = ""
		v.Progress.InFlight = nil
		v.Progress.Stuck = nil
		v.Progress.Remaining, v.Progress.RemainingKnown = 0, true
		if report.Outcome == cluster.Complete {
			v.Progress.Fraction = 1
		}
		v.Version++
	})
}

func (s *RunState) change(f func(*RunView)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.view.Report != nil {
		return
	}
	f(&s.view)
	close(s.view.Changed)
	s.view.Changed = make(chan struct{})
}
