package demo

import (
	"strconv"
	"time"
)

// Values of Result.Status.
const (
	StatusComplete = "complete"
	StatusFailed   = "failed"
)

// Result is the outcome of a run as --json prints it. Fields for things that did not happen are
// null, 0 or an empty list.
type Result struct {
	// Status is complete if and only if every expectation was met.
	Status string `json:"status"`
	// Failures lists the expectations that were not met.
	Failures []string `json:"failures"`
	// Error is why the run could not start or continue.
	Error *string `json:"error"`
	// Rebalances are in the order in which they ran.
	Rebalances []Rebalance `json:"rebalances"`
	Fault      *Fault      `json:"fault"`
	// Healing is missing unless a node was killed.
	Healing *Healing `json:"healing,omitempty"`
	// AckedWrites counts the initial documents and the writers' updates.
	AckedWrites int `json:"acked_writes"`
	LostWrites  int `json:"lost_writes"`
	// MismatchedReplicas counts (vbucket, replica) pairs.
	MismatchedReplicas int `json:"mismatched_replicas"`
	// ConnectionRestarts counts restarts of consumer connections.
	ConnectionRestarts int     `json:"connection_restarts"`
	JanitorRuns        int     `json:"janitor_runs"`
	Seconds            Decimal `json:"seconds"`

	// Interrupted means that the user cut the demo short, so the printed summary doesn't list the
	// unmet expectations. It is left out of the JSON output, where the Error field mentions the
	// interruption.
	Interrupted bool `json:"-"`
}

// Rebalance is one of the run's rebalances.
type Rebalance struct {
	// Outcome is complete, failed or stopped.
	Outcome      string `json:"outcome"`
	MovesPlanned int    `json:"moves_planned"`
	// Moves counts completed moves.
	Moves   int     `json:"moves"`
	Seconds Decimal `json:"seconds"`
	// Cause is the rebalance's error, if any, as a chain of wrapped errors: one message per error,
	// outermost first.
	Cause []string `json:"cause"`
}

// Fault is the injected fault.
type Fault struct {
	Kind string `json:"kind"`
	// VB is the vbucket that the fault hit, or -1 if the fault hit a whole process. In the latter
	// case, Consumer names the node whose agent was hit, or is empty if the manager was hit.
	VB       int    `json:"vb"`
	Producer string `json:"producer"`
	Consumer string `json:"consumer"`
	// AbortMS is how many milliseconds after the fault the rebalance was reported as failed, or
	// null if it didn't fail. The clock starts when the faulty frame is sent. For a fault that only
	// a timeout can detect, it starts when that timeout expires.
	AbortMS *Decimal `json:"abort_ms"`
	// ResumeMS is the time in milliseconds from the loss of a manager until a second one resumed
	// its rebalance; null if none was lost.
	ResumeMS *Decimal `json:"resume_ms"`
	// Leaders names the leading managers before and after the demo killed the leader, and
	// LeaderlessMS is the time without a leader. Both are null for other faults.
	Leaders      []string `json:"leaders"`
	LeaderlessMS *Decimal `json:"leaderless_ms"`
	// TwoActives counts the vbuckets that were active on two nodes at once at some time. The demo
	// only watches for that if the fault kills or freezes an agent or a manager; otherwise the
	// count is 0.
	TwoActives int `json:"two_actives"`
}

// Decimal is a number that is printed with a decimal point even if it is whole, so that typed JSON
// parsers always see a floating-point value.
type Decimal float64

// MarshalJSON prints six decimals.
func (d Decimal) MarshalJSON() ([]byte, error) {
	return strconv.AppendFloat(nil, float64(d), 'f', 6, 64), nil
}

// Seconds is d in seconds.
func Seconds(d time.Duration) Decimal { return Decimal(d.Seconds()) }

// Milliseconds is d in milliseconds.
func Milliseconds(d time.Duration) Decimal { return Decimal(float64(d) / float64(time.Millisecond)) }

// Failed is the result of a run that could not start.
func Failed(err error) *Result {
	text := err.Error()
	return &Result{Status: StatusFailed, Failures: []string{}, Error: &text, Rebalances: []Rebalance{}}
}

// Fail adds an expectation that was not met.
func (r *Result) Fail(failure string) {
	r.Status = StatusFailed
	r.Failures = append(r.Failures, failure)
}

// result checks the observations against the expectations, and returns the run's result.
func result(seen *observations, took time.Duration) *Result {
	r := &Result{
		Status:             StatusComplete,
		Failures:           seen.failures(),
		Rebalances:         []Rebalance{},
		AckedWrites:        seen.acked,
		LostWrites:         len(seen.losses),
		MismatchedReplicas: len(seen.mismatches),
		ConnectionRestarts: seen.restarts,
		JanitorRuns:        seen.janitorRuns,
		Seconds:            Seconds(took),
		Healing:            seen.healing,
	}
	if len(r.Failures) > 0 {
		r.Status = StatusFailed
	}
	if seen.err != nil {
		text := seen.err.Error()
		r.Error = &text
	}
	for _, report := range seen.reports {
		r.Rebalances = append(r.Rebalances, Rebalance{
			Outcome:      string(report.Outcome),
			MovesPlanned: report.MovesPlanned,
			Moves:        report.Moves,
			Seconds:      Seconds(report.Ended.Sub(report.Started)),
			Cause:        append([]string{}, report.Cause...),
		})
	}
	if seen.replaced != nil {
		ms := Milliseconds(seen.replaced.gap)
		r.Fault = &Fault{Kind: seen.opts.Fault, VB: -1, ResumeMS: &ms, TwoActives: len(seen.twoActives)}
		if seen.opts.Fault == KillLeader {
			r.Fault.Leaders, r.Fault.LeaderlessMS = seen.replaced.leaders, new(Milliseconds(seen.replaced.leaderless))
		}
	}
	if f := seen.fault; f != nil {
		r.Fault = &Fault{
			Kind: seen.opts.Fault, VB: int(f.VB), Producer: f.Producer, Consumer: f.Consumer, TwoActives: len(seen.twoActives),
		}
		if f.Kind == lostAgent {
			r.Fault.VB = -1
		}
		if seen.abort != nil {
			ms := Milliseconds(*seen.abort)
			r.Fault.AbortMS = &ms
		}
	}
	return r
}
