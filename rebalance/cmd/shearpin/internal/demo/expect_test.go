package demo

import (
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

var (
	addOpaque    = mcbp.Opaque{0xff, 0, 0x11, 0xff}
	streamOpaque = mcbp.Opaque{1, 0, 0, 0}
	madeUp       = mcbp.Opaque{0xff, 0x7e, 0x7e, 0xff}
	faultLink    = dcp.Replication{Bucket: bucket, Producer: "n0", Consumer: "n3"}
)

// reasonOf is the exit reason of the connection for each kind of fault; for add-error, the error of
// the call.
func reasonOf(kind fault.Kind) error {
	crash := func(role string, err error) error {
		return &dcp.ReplicationError{Producer: "n0", Consumer: "n3", Err: &dcp.CrashError{Role: role, Err: err}}
	}
	switch kind {
	case fault.EarlyStreamEnd, fault.LateAnswer:
		return crash(dcp.RoleConsumer, &dcp.UnexpectedStreamEnd{
			VB: 17, AddOpaque: addOpaque, StreamOpaque: streamOpaque, Reason: mcbp.EndStateChanged,
		})
	case fault.NoAddResponse:
		return crash(dcp.RoleConsumer, &dcp.AddStreamTimeout{
			VBs: []uint16{17}, AddOpaques: []mcbp.Opaque{addOpaque}, StreamOpaques: []*mcbp.Opaque{nil},
		})
	case fault.UnknownOpaque:
		return crash(dcp.RoleConsumer, &dcp.UnknownOpaque{
			Opcode: mcbp.OpDCPAddStream, Opaque: madeUp, Role: dcp.RoleConsumer, VBs: []uint16{17},
		})
	case fault.DropConsumer:
		return crash(dcp.RoleConsumer, fmt.Errorf("%w: %w", dcp.ErrSocketClosed, io.EOF))
	case fault.DropProducer:
		return crash(dcp.RoleProducer, fmt.Errorf("%w: %w", dcp.ErrSocketClosed, io.EOF))
	case lostAgent:
		return &rebalance.AgentRestartedError{Node: "n3"}
	case fault.AddError:
		return &dcp.StreamStatusError{Op: mcbp.OpDCPAddStream, VB: 17, Role: dcp.RoleConsumer, Status: mcbp.StatusNotMyVBucket}
	}
	return nil
}

// expectedObservations are the observations of a run in which everything went as expected.
func expectedObservations(kind fault.Kind) *observations {
	opts := defaults()
	opts.VBuckets, opts.Fault = 2, kind.String()
	if kind == lostAgent {
		opts.Fault, opts.Agents = KillAgent, true
	}
	complete := &rebalance.Report{Outcome: rebalance.Complete, MovesPlanned: 9, Moves: 9}
	o := &observations{
		opts:    opts,
		reports: []*rebalance.Report{complete},
		fault: &fault.Record{
			Kind: kind, VB: 17, Producer: "n0", Consumer: "n3", AddOpaque: addOpaque, StreamOpaque: streamOpaque,
			Requested: kind != fault.NoAddResponse, MadeUp: madeUp,
		},
		documents: true, replicas: true,
		chains: vbmap.Map{{"n0", "n3"}, {"n2", "n1"}},
	}
	want := expectations[kind]
	if want.fails {
		err := &rebalance.RebalanceError{Bucket: bucket, Err: &rebalance.MoveError{VB: 17, From: "n0", To: "n3", Err: reasonOf(kind)}}
		failed := &rebalance.Report{Outcome: rebalance.Failed, MovesPlanned: 9, Moves: 2, Cause: rebalance.Causes(err)}
		o.reports = []*rebalance.Report{failed, complete}
		o.repaired, o.abort = true, new(time.Duration)
	}
	if want.restarts {
		o.restarts = 1
	}
	if want.firstExit != "" {
		o.exits = []exit{{link: faultLink, role: want.firstExit, cause: rebalance.Causes(reasonOf(kind))}}
		o.restarts = 1
	}
	return o
}

func TestEveryFaultKindHasAnExpectedOutcome(t *testing.T) {
	for _, kind := range append(fault.Kinds(), lostAgent) {
		assert.Contains(t, expectations, kind)
		assert.Empty(t, expectedObservations(kind).failures(), "%v", kind)
	}
	assert.Len(t, expectations, len(fault.Kinds())+1)
}

func TestRunWithoutFault(t *testing.T) {
	o := expectedObservations(fault.StaleStreamEnd)
	o.opts.Fault, o.fault = NoFault, nil
	assert.Empty(t, o.failures())
}

func TestEveryUnmetExpectationIsReported(t *testing.T) {
	other := errors.New("something else")
	for want, tc := range map[string]struct {
		kind   fault.Kind
		change func(*observations)
	}{
		"the run ended early: something else": {fault.StaleStreamEnd, func(o *observations) { o.err = other }},
		"fault late-answer: there was no opportunity to inject it": {fault.LateAnswer, func(o *observations) {
			o.fault, o.reports, o.exits, o.restarts = nil, o.reports[1:], nil, 0
		}},
		"rebalance 1: expected complete, got failed because: a: b": {fault.StaleStreamEnd, func(o *observations) {
			o.reports[0] = &rebalance.Report{Outcome: rebalance.Failed, Cause: []string{"a", "b"}}
		}},
		"rebalance 1: expected failed, got complete": {fault.AddError, func(o *observations) { o.reports[0] = o.reports[1] }},
		"rebalance 2: expected complete, got stopped": {fault.AddError, func(o *observations) {
			o.reports[1] = &rebalance.Report{Outcome: rebalance.Stopped}
		}},
		"rebalance 2: expected complete, did not run":   {fault.AddError, func(o *observations) { o.reports = o.reports[:1] }},
		"rebalance 1: complete after only 8 of 9 moves": {fault.StaleStreamEnd, func(o *observations) { o.reports[0].Moves = 8 }},
		"2 rebalances ran, expected 1": {
			fault.StaleStreamEnd, func(o *observations) { o.reports = append(o.reports, o.reports[0]) },
		},
		"janitor: it did not repair everything": {fault.DropConsumer, func(o *observations) { o.repaired = false }},
		"fault no-add-response: the time of its detection is unknown": {
			fault.NoAddResponse, func(o *observations) { o.abort = nil },
		},
		"rebalance 1: its cause does not say \"unexpected_s": {
			fault.EarlyStreamEnd, func(o *observations) { o.reports[0].Cause = []string{"x"} },
		},
		"rebalance 1: its cause does not say \"add_stream_t": {
			fault.NoAddResponse, func(o *observations) { o.reports[0].Cause = []string{"x"} },
		},
		"rebalance 1: its cause does not say \"unknown_opaq": {
			fault.UnknownOpaque, func(o *observations) { o.reports[0].Cause = []string{"x"} },
		},
		"rebalance 1: its cause does not say \"socket close": {
			fault.DropProducer, func(o *observations) { o.reports[0].Cause = []string{"x"} },
		},
		"rebalance 1: its cause does not say \"DCP_ADD_STRE": {
			fault.AddError, func(o *observations) { o.reports[0].Cause = []string{"x"} },
		},
		"first process to exit: expected none, got producer": {
			fault.AddError, func(o *observations) { o.exits = []exit{{role: "producer"}} },
		},
		"restarts of consumer connections: expected 0, got":  {fault.StaleStreamEnd, func(o *observations) { o.restarts = 1 }},
		"restarts of consumer connections: expected at leas": {fault.DropConsumer, func(o *observations) { o.restarts = 0 }},
		"first process to exit: expected the consumer conne": {
			fault.DropConsumer, func(o *observations) { o.exits[0].role = dcp.RoleProducer },
		},
		"expected the consumer connection of n0→n3, got": {
			fault.LateAnswer, func(o *observations) { o.exits[0].link.Consumer = "n1" },
		},
		"first process to exit: expected the producer conne": {fault.DropProducer, func(o *observations) { o.exits = nil }},
		"first process to exit: its reason does not say \"so": {
			fault.DropProducer, func(o *observations) { o.exits[0].cause = []string{"x"} },
		},
		"restarts of consumer connections: expected at lea":   {lostAgent, func(o *observations) { o.restarts = 0 }},
		"does not say \"the agent of node n3 was restarted\"": {lostAgent, func(o *observations) { o.reports[0].Cause = []string{"x"} }},
		"3 events were lost":                {fault.StaleStreamEnd, func(o *observations) { o.eventsLost = 3 }},
		"a writer failed: something else":   {fault.StaleStreamEnd, func(o *observations) { o.writers = other }},
		"documents: not all were read back": {fault.StaleStreamEnd, func(o *observations) { o.documents = false }},
		"documents: 1 acknowledged writes are lost": {
			fault.StaleStreamEnd, func(o *observations) { o.losses = make([]workload.Loss, 1) },
		},
		"replicas: not all were compared": {fault.StaleStreamEnd, func(o *observations) { o.replicas = false }},
		"replicas: 2 differ from the acknowledged data": {
			fault.StaleStreamEnd, func(o *observations) { o.mismatches = make([]workload.Mismatch, 2) },
		},
		"map: vb 1 has only [n2 -], needs 2 copies":  {fault.StaleStreamEnd, func(o *observations) { o.chains[1][1] = "" }},
		"map: vb 0 is on [n0 n9], should only be on": {fault.StaleStreamEnd, func(o *observations) { o.chains[0][1] = "n9" }},
	} {
		t.Run(want, func(t *testing.T) {
			o := expectedObservations(tc.kind)
			tc.change(o)
			failures := o.failures()
			require.NotEmpty(t, failures)
			assert.Contains(t, fmt.Sprint(failures), want)
		})
	}
}

// A crash of the right type, but about another vbucket or stream, is a different crash.
func TestCauseMustBeTheInjectedFault(t *testing.T) {
	for want, tc := range map[string]struct {
		kind   fault.Kind
		change func(*fault.Record)
	}{
		"vb=18 add_opaque=ff0011ff stream_opaque=01000000 code=2": {fault.EarlyStreamEnd, func(r *fault.Record) { r.VB++ }},
		"vb=17 add_opaque=ff0111ff":                               {fault.LateAnswer, func(r *fault.Record) { r.AddOpaque[1]++ }},
		"vb=17 add_opaque=ff0011ff stream_opaque=02000000":        {fault.EarlyStreamEnd, func(r *fault.Record) { r.StreamOpaque[0]++ }},
		"vb=18 add_opaque=ff0011ff stream_opaque=-":               {fault.NoAddResponse, func(r *fault.Record) { r.VB++ }},
		"vb=17 add_opaque=ff0111ff stream_opaque=-":               {fault.NoAddResponse, func(r *fault.Record) { r.AddOpaque[1]++ }},
		"add_opaque=ff7f7eff stream_opaque=-":                     {fault.UnknownOpaque, func(r *fault.Record) { r.MadeUp[1]++ }},
		"vb 18 refused by consumer":                               {fault.AddError, func(r *fault.Record) { r.VB++ }},
	} {
		t.Run(want, func(t *testing.T) {
			o := expectedObservations(tc.kind)
			tc.change(o.fault)
			assert.Contains(t, fmt.Sprint(o.failures()), want)
		})
	}
}

// replaced are the observations of a run whose manager was replaced as expected.
func replaced(how string) *observations {
	o := expectedObservations(fault.StaleStreamEnd)
	o.opts.Agents, o.opts.Fault, o.fault = true, how, nil
	o.reports = []*rebalance.Report{
		{ID: "a", Outcome: rebalance.Interrupted, MovesPlanned: 9, Moves: 3},
		{ID: "b", RetryOf: "a", Outcome: rebalance.Complete, MovesPlanned: 6, Moves: 6},
	}
	o.replaced = &replacement{steppedDown: how == FreezeManager}
	return o
}

func TestASecondManagerMustResumeTheRebalance(t *testing.T) {
	assert.Empty(t, replaced(KillManager).failures())
	assert.Empty(t, replaced(FreezeManager).failures())
	for want, change := range map[string]func(*observations){
		"rebalance 1: expected interrupted, got complete": func(o *observations) { o.reports[0] = o.reports[1] },
		"rebalance 2: expected complete, did not run":     func(o *observations) { o.reports = o.reports[:1] },
		"rebalance 2: goes on with \"x\"":                 func(o *observations) { o.reports[1].RetryOf = "x" },
		"restarts of consumer connections: expected 0":    func(o *observations) { o.restarts = 1 },
		"first process to exit: expected none":            func(o *observations) { o.exits = make([]exit, 1) },
		"the frozen manager woke up and did not notice":   func(o *observations) { o.replaced.steppedDown = false },
		"1 vbuckets had two actives, the first: vb 7 on a and b": func(o *observations) {
			o.twoActives = []workload.TwoActives{{VB: 7, First: "a", Second: "b"}}
		},
		"that the agents have counted: expected 0, got 2": func(o *observations) { o.replaced.restarts = 2 },
		"documents: 1 acknowledged writes are lost":       func(o *observations) { o.losses = make([]workload.Loss, 1) },
	} {
		o := replaced(FreezeManager)
		change(o)
		assert.Contains(t, fmt.Sprint(o.failures()), want)
	}
}
