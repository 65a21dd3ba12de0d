package demo

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// observations is everything that the demo has recorded during a run. The demo only compares the
// observations with its expectations after the run has ended.
type observations struct {
	opts Options
	// err is why the run ended early.
	err error
	// reports are those of the rebalances, in order.
	reports []*rebalance.Report
	fault   *fault.Record
	// The field reported is the time when the rebalance with the injected fault returned its
	// report.
	reported time.Time
	// replaced describes how the manager was replaced; it is nil if the manager wasn't replaced.
	replaced *replacement
	// healing is nil unless a node was killed, and the cluster has recovered.
	healing *Healing
	// twoActives lists the vbuckets that had two actives. The demo only watches for that if it
	// kills or freezes an agent or a manager.
	twoActives []workload.TwoActives
	// abort is how long after the injected fault became noticeable the rebalance was reported as
	// failed: see [noticeableAt]. It is nil if no fault struck, or if the rebalance didn't fail.
	abort *time.Duration
	// exits are the connection processes that ended abnormally after the fault was armed, in order.
	exits []exit
	// restarts counts restarts of consumer connections.
	restarts int
	// eventsLost counts the events that were dropped because the demo didn't read them fast enough.
	eventsLost uint64
	// repaired means that the janitor had nothing left to do after the failed rebalance.
	repaired    bool
	janitorRuns int

	// The field writers holds the error of the first workload writer that failed, or nil if none
	// did.
	writers error
	acked   int
	// documents and replicas report whether the document check and the replica check ran to
	// completion.
	documents, replicas bool
	losses              []workload.Loss
	mismatches          []workload.Mismatch
	// chains is the final map; nil if unknown.
	chains vbmap.Map
}

// expectation describes how the cluster should react when the demo injects a particular kind of
// fault.
type expectation struct {
	// firstExit says which end of a replication, the producer or the consumer connection, must be
	// the first to crash. If it is empty, no connection may crash.
	firstExit string
	// cause returns the phrases that identify the fault in an error. They must all appear in the
	// exit reason of the first connection that crashed, and also in the error of the failed
	// rebalance.
	cause func(r fault.Record) []string
	// If fails is true, the fault must make the first rebalance fail. The janitor must then repair
	// the cluster, and a second rebalance must complete.
	fails bool
	// If restarts is true, a consumer connection must restart at least once. It is for faults whose
	// crash the demo can't observe, and which therefore can't use firstExit. If neither field is
	// set, any restart is an error.
	restarts bool
}

// lostAgent is the fault.Kind under which the demo records a [KillAgent] fault. Package fault has
// no kind for it, because that package only covers faults that a node can inject.
const lostAgent fault.Kind = 0

// expectations maps every kind of fault to its expected outcome.
var expectations = map[fault.Kind]expectation{
	fault.EarlyStreamEnd: {firstExit: dcp.RoleConsumer, cause: unexpectedEnd, fails: true},
	fault.LateAnswer:     {firstExit: dcp.RoleConsumer, cause: unexpectedEnd, fails: true},
	fault.NoAddResponse:  {firstExit: dcp.RoleConsumer, cause: addTimeout, fails: true},
	fault.UnknownOpaque:  {firstExit: dcp.RoleConsumer, cause: unknownOpaque, fails: true},
	fault.DropConsumer:   {firstExit: dcp.RoleConsumer, cause: socketClosed, fails: true},
	fault.DropProducer:   {firstExit: dcp.RoleProducer, cause: socketClosed, fails: true},
	fault.AddError:       {cause: refused, fails: true},
	fault.StaleStreamEnd: {},
	lostAgent:            {cause: agentRestarted, fails: true, restarts: true},
}

func agentRestarted(r fault.Record) []string {
	return []string{(&rebalance.AgentRestartedError{Node: r.Consumer}).Error()}
}

func unexpectedEnd(r fault.Record) []string {
	end := &dcp.UnexpectedStreamEnd{VB: r.VB, AddOpaque: r.AddOpaque, StreamOpaque: r.StreamOpaque, Reason: mcbp.EndStateChanged}
	return []string{end.Error()}
}

func addTimeout(r fault.Record) []string {
	return []string{"add_stream_timeout: ", fmt.Sprintf("vb=%d add_opaque=%v stream_opaque=-", r.VB, r.AddOpaque)}
}

func unknownOpaque(r fault.Record) []string {
	return []string{"unknown_opaque: ", fmt.Sprintf("add_opaque=%v stream_opaque=-", r.MadeUp)}
}

func socketClosed(fault.Record) []string { return []string{dcp.ErrSocketClosed.Error()} }

func refused(r fault.Record) []string {
	refusal := &dcp.StreamStatusError{Op: mcbp.OpDCPAddStream, VB: r.VB, Role: dcp.RoleConsumer, Status: mcbp.StatusNotMyVBucket}
	return []string{refusal.Error()}
}

// firstMissing returns the first text that is not among the causes, or "".
func firstMissing(causes, texts []string) string {
	chain := strings.Join(causes, ": ")
	for _, text := range texts {
		if !strings.Contains(chain, text) {
			return text
		}
	}
	return ""
}

// failures lists every expectation that was not met.
func (o *observations) failures() []string {
	failed := []string{}
	must := func(ok bool, text string, args ...any) {
		if !ok {
			failed = append(failed, fmt.Sprintf(text, args...))
		}
	}
	must(o.err == nil, "the run ended early: %v", o.err)

	var want expectation
	if isManagerFault(o.opts.Fault) {
		o.mustResume(must)
		o.mustKeepData(must)
		return failed
	}
	if o.opts.Fault == KillNode {
		must(o.healing != nil, "the cluster has not recovered from the loss of a node")
		must(o.healing == nil || o.healing.wronglyLost == 0, "durable writes, or writes older than %v, were lost", lossWindow)
	} else if o.opts.Fault != NoFault {
		must(o.fault != nil, "fault %s: there was no opportunity to inject it", o.opts.Fault)
		if o.fault != nil {
			want = expectations[o.fault.Kind]
		}
	}
	o.mustRebalance(want, must)
	if o.fault != nil {
		o.mustExit(want, must)
	}
	o.mustKeepData(must)
	return failed
}

// mustRebalance reports a failure unless the rebalances ended as expected. If the fault is meant to
// fail the first rebalance, the janitor must have repaired the cluster, and a second rebalance must
// have completed.
func (o *observations) mustRebalance(want expectation, must func(bool, string, ...any)) {
	outcomes := []rebalance.Outcome{rebalance.Complete}
	if want.fails {
		outcomes = []rebalance.Outcome{rebalance.Failed, rebalance.Complete}
	}
	o.mustEnd(outcomes, must)
	if !want.fails {
		return
	}
	must(o.repaired, "janitor: it did not repair everything after the failed rebalance")
	if len(o.reports) == 0 || o.reports[0].Outcome != rebalance.Failed {
		return
	}
	must(o.abort != nil, "fault %s: the time of its detection is unknown", o.opts.Fault)
	causes := o.reports[0].Cause
	lacking := firstMissing(causes, want.cause(*o.fault))
	must(lacking == "", "rebalance 1: its cause does not say %q%s", lacking, because(causes))
}

// mustResume checks that a second manager has finished the rebalance of the first, and that no
// replication was disturbed.
func (o *observations) mustResume(must func(bool, string, ...any)) {
	o.mustEnd([]rebalance.Outcome{rebalance.Interrupted, rebalance.Complete}, must)
	if len(o.reports) == 2 {
		must(o.reports[1].RetryOf == o.reports[0].ID, "rebalance 2: goes on with %q, not with rebalance 1", o.reports[1].RetryOf)
	}
	must(o.restarts == 0, "restarts of consumer connections: expected 0, got %d", o.restarts)
	must(len(o.exits) == 0, "first process to exit: expected none, got %v", first(o.exits))
	if r := o.replaced; r != nil {
		must(r.restarts == 0, "restarts of replications that the agents have counted: expected 0, got %d", r.restarts)
		must(o.opts.Fault != FreezeManager || r.steppedDown, "the frozen manager woke up and did not notice that it had been replaced")
	}
}

// mustEnd checks how many rebalances ran, and with which outcomes.
func (o *observations) mustEnd(outcomes []rebalance.Outcome, must func(bool, string, ...any)) {
	for i, outcome := range outcomes {
		if i >= len(o.reports) {
			must(false, "rebalance %d: expected %s, did not run", i+1, outcome)
			continue
		}
		r := o.reports[i]
		must(r.Outcome == outcome, "rebalance %d: expected %s, got %s%s", i+1, outcome, r.Outcome, because(r.Cause))
		must(r.Outcome != rebalance.Complete || r.Moves == r.MovesPlanned,
			"rebalance %d: complete after only %d of %d moves", i+1, r.Moves, r.MovesPlanned)
	}
	must(len(o.reports) <= len(outcomes), "%d rebalances ran, expected %d", len(o.reports), len(outcomes))
}

// mustExit reports a failure unless the replication connections crashed and restarted as the
// [expectation] says.
func (o *observations) mustExit(want expectation, must func(bool, string, ...any)) {
	if want.firstExit == "" {
		must(len(o.exits) == 0, "first process to exit: expected none, got %v", first(o.exits))
		must(o.restarts == 0 || want.restarts, "restarts of consumer connections: expected 0, got %d", o.restarts)
	}
	if want.firstExit == "" && !want.restarts {
		return
	}
	must(o.restarts >= 1, "restarts of consumer connections: expected at least 1, got %d", o.restarts)
	if want.firstExit == "" {
		return
	}
	if len(o.exits) == 0 {
		must(false, "first process to exit: expected the %s connection, got none", want.firstExit)
		return
	}
	e := o.exits[0]
	must(e.role == want.firstExit && e.link.Producer == o.fault.Producer && e.link.Consumer == o.fault.Consumer,
		"first process to exit: expected the %s connection of %s→%s, got %v", want.firstExit, o.fault.Producer, o.fault.Consumer, e)
	lacking := firstMissing(e.cause, want.cause(*o.fault))
	must(lacking == "", "first process to exit: its reason does not say %q: %v", lacking, e)
}

// mustKeepData reports a failure if acknowledged writes were lost, replicas differ, or the vbucket
// map is wrong. Incomplete observations also count as a failure.
func (o *observations) mustKeepData(must func(bool, string, ...any)) {
	must(o.eventsLost == 0, "%d events were lost, so restarts and exits may be incomplete", o.eventsLost)
	must(o.writers == nil, "a writer failed: %v", o.writers)
	must(len(o.twoActives) == 0, "%d vbuckets had two actives, the first: %v", len(o.twoActives), first(o.twoActives))
	must(o.documents, "documents: not all were read back")
	must(len(o.losses) == 0, "documents: %d acknowledged writes are lost, the first: %v", len(o.losses), first(o.losses))
	must(o.replicas, "replicas: not all were compared")
	must(len(o.mismatches) == 0, "replicas: %d differ from the acknowledged data, the first: %v", len(o.mismatches), first(o.mismatches))
	if o.chains != nil {
		problem := o.mapProblem()
		must(problem == "", "map: %s", problem)
	}
}

// mapProblem describes any problem with the final map, or returns "".
func (o *observations) mapProblem() string {
	keep := o.opts.keptNodes()
	for vb, chain := range o.chains {
		for at := range o.opts.Replicas + 1 {
			switch {
			case at >= len(chain) || chain[at] == "":
				return fmt.Sprintf("vb %d has only %v, needs %d copies", vb, chain, o.opts.Replicas+1)
			case !slices.Contains(keep, chain[at]):
				return fmt.Sprintf("vb %d is on %v, should only be on %v", vb, chain, keep)
			}
		}
	}
	return ""
}

func first[T any](all []T) any {
	if len(all) == 0 {
		return "none"
	}
	return all[0]
}

func because(causes []string) string {
	if len(causes) == 0 {
		return ""
	}
	return " because: " + strings.Join(causes, ": ")
}
