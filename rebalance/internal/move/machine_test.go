package move

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// TestMachine runs the conversations in testdata/machine. The commands:
//
//	move vb=17 old=(n0,n1) new=(n3,n1) [verify=seqnos|data] [files=(n3)] [urgent [earlier=SEQNO DURABLE]]
//	                                      a new machine begins ("-" is an undefined member)
//	answer id=1 [high=N persisted=N DURABLE] [status=S items=N] [again] [error=TEXT] [no_memory [midway]]
//	                                      without more than the id it is a good answer
//	answer id=1 download=STATUS [bytes=N] [received=N] [reason=TEXT]
//	run until=STEP                        answers everything well until the step begins
//	fire timer=KIND [node=N] [step=S] [late=DURATION]
//	                                      a timer of the current step, or of S
//	ended producer=A consumer=B           a stream ends by itself
//	digest id=1 high=N uuid=N [digest=S]  answers with a copy's digest
//	proceed                               the mover lets the move switch
//	abort                                 the operator aborts this move
//	stop                                  the operator stops the rebalance
//
// DURABLE is [uuid=N prepared=N completed=N].
func TestMachine(t *testing.T) {
	datadriven.Walk(t, "testdata/machine", func(t *testing.T, path string) {
		var play *conversation
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			if d.Cmd == "move" {
				play = newConversation(t, d)
				return play.show(play.machine.Begin())
			}
			return play.command(t, d)
		})
	})
}

// testLimits are the defaults.
var testLimits = Limits{
	Backfill: 2 * time.Minute, Persistence: 2 * time.Minute, Takeover: 2 * time.Minute, State: 2 * time.Minute,
	Stream: 11 * time.Minute, Missing: 10 * time.Second, CaughtUp: 1000,
}

// newMachine moves vbucket 17.
func newMachine(t require.TestingT, old, wanted vbmap.Chain) *Machine {
	plan, ok := NewPlan(17, old, wanted)
	require.True(t, ok)
	return New(plan, workercmd.Token{Epoch: 5, Owner: "rebalance"}, testLimits, VerifyNothing)
}

// conversation drives one machine and remembers its requests.
type conversation struct {
	machine *Machine
	open    []Effect
}

func newConversation(t *testing.T, d *datadriven.TestData) *conversation {
	var vb int
	var verify string
	d.ScanArgs(t, "vb", &vb)
	d.MaybeScanArgs(t, "verify", &verify)
	plan, ok := NewPlan(uint16(vb), scanChain(t, d, "old"), scanChain(t, d, "new"))
	require.True(t, ok)
	plan.urgent = d.HasArg("urgent")
	if d.MaybeScanArgs(t, "earlier", &plan.earlier.HighSeqno) {
		was := scanDurable(t, d)
		plan.earlier.State = mcbp.VBucketActive
		plan.earlier.UUID, plan.earlier.HighPrepared, plan.earlier.Completed = was.UUID, was.Prepared, was.Completed
	}
	if d.HasArg("files") {
		plan.Files = scanChain(t, d, "files")
	}
	v := map[string]Verify{"seqnos": VerifySeqnos, "data": VerifyData}[verify]
	return &conversation{machine: New(plan, workercmd.Token{Epoch: 5, Owner: "rebalance"}, testLimits, v)}
}

func scanDurable(t *testing.T, d *datadriven.TestData) (p workercmd.DurablePosition) {
	d.MaybeScanArgs(t, "uuid", &p.UUID)
	d.MaybeScanArgs(t, "prepared", &p.Prepared)
	d.MaybeScanArgs(t, "completed", &p.Completed)
	return p
}

func scanChain(t *testing.T, d *datadriven.TestData, key string) vbmap.Chain {
	for _, arg := range d.CmdArgs {
		if arg.Key == key {
			chain := make(vbmap.Chain, len(arg.Vals))
			for i, node := range arg.Vals {
				chain[i] = strings.TrimSuffix(node, "-")
			}
			return chain
		}
	}
	t.Fatalf("no %s chain", key)
	return nil
}

func (c *conversation) show(effects []Effect) string {
	var b strings.Builder
	for _, effect := range effects {
		switch effect.(type) {
		case Ask, Commit, Ready:
			c.open = append(c.open, effect)
		}
		fmt.Fprintln(&b, effect)
	}
	if b.Len() == 0 {
		return "nothing\n"
	}
	return b.String()
}

func (c *conversation) command(t *testing.T, d *datadriven.TestData) string {
	switch d.Cmd {
	case "answer":
		var id int
		d.ScanArgs(t, "id", &id)
		if len(d.CmdArgs) == 1 {
			return c.show(answerWell(c.machine, c.effectByID(id)))
		}
		if d.HasArg("no_memory") {
			refused := &dcp.StreamStatusError{Op: mcbp.OpDCPAddStream, VB: 17, Role: dcp.RoleConsumer, Status: mcbp.StatusNoMemory}
			if d.HasArg("midway") {
				refused.Op = mcbp.OpDCPSetVBucketState
			}
			return c.show(c.machine.Answered(id, nil, refused))
		}
		value, err := scanAnswer(t, d)
		return c.show(c.machine.Answered(id, value, err))
	case "digest":
		var id, high, uuid int
		var digest string
		d.ScanArgs(t, "id", &id)
		d.ScanArgs(t, "high", &high)
		d.ScanArgs(t, "uuid", &uuid)
		d.MaybeScanArgs(t, "digest", &digest)
		return c.show(c.machine.Answered(id, workercmd.Digest{High: uint64(high), UUID: uint64(uuid), Digest: digest}, nil))
	case "fire":
		var kind, node, late string
		d.ScanArgs(t, "timer", &kind)
		d.MaybeScanArgs(t, "node", &node)
		d.MaybeScanArgs(t, "late", &late)
		step := string(c.machine.step())
		d.MaybeScanArgs(t, "step", &step)
		after, _ := time.ParseDuration(late)
		for k := Watchdog; k <= Repeat; k++ {
			if k.String() == kind {
				return c.show(c.machine.Fired(Timer{Step: cluster.Step(step), Kind: k, Node: node}, after))
			}
		}
	case "ended":
		var producer, consumer string
		d.ScanArgs(t, "producer", &producer)
		d.ScanArgs(t, "consumer", &consumer)
		return c.show(c.machine.StreamEnded(producer, consumer, errors.New("state changed")))
	case "abort":
		effects, possible := c.machine.Abort()
		if !possible {
			return "refused\n"
		}
		return c.show(effects)
	case "proceed":
		return c.show(c.machine.Proceed())
	case "stop":
		return c.show(c.machine.Stop())
	case "run":
		var until string
		d.ScanArgs(t, "until", &until)
		return c.run(t, cluster.Step(until))
	}
	t.Fatalf("%s: unknown command %q", d.Pos, d.Cmd)
	return ""
}

// effectByID is the effect with an ID.
func (c *conversation) effectByID(id int) Effect {
	for _, effect := range c.open {
		switch e := effect.(type) {
		case Ask:
			if e.ID == id {
				return e
			}
		case Commit:
			if e.ID == id {
				return e
			}
		}
	}
	return Commit{ID: id}
}

// run answers well until the step begins, and shows the effects of that step alone.
func (c *conversation) run(t *testing.T, until cluster.Step) string {
	for range 1000 {
		require.NotEmpty(t, c.open, "the machine ended before step %s", until)
		effect := c.open[0]
		c.open = c.open[1:]
		if text := c.show(answerWell(c.machine, effect)); c.machine.step() == until {
			return text
		}
	}
	t.Fatal("the machine asks for ever")
	return ""
}

// runUntil does the same with a machine alone, and returns the effects that began the step.
func runUntil(m *Machine, effects []Effect, until cluster.Step) []Effect {
	for m.step() != until {
		var next []Effect
		for _, effect := range effects {
			next = append(next, answerWell(m, effect)...)
		}
		effects = next
	}
	return effects
}

func answerWell(m *Machine, effect Effect) []Effect {
	switch e := effect.(type) {
	case Ready:
		return m.Proceed()
	case Commit:
		return m.Answered(e.ID, nil, nil)
	case Ask:
		var answer any
		switch e.Command.(type) {
		case workercmd.ReadSeqno:
			answer = workercmd.Seqnos{High: 42, Persisted: 42}
		case workercmd.ReadBackfill:
			answer = workercmd.Backfill{Status: "in-memory"}
		case workercmd.AwaitPersisted:
			answer = workercmd.Persisted{}
		}
		return m.Answered(e.ID, answer, nil)
	}
	return nil
}

func scanAnswer(t *testing.T, d *datadriven.TestData) (value any, err error) {
	var text string
	var high, persisted, items int
	d.MaybeScanArgs(t, "high", &high)
	d.MaybeScanArgs(t, "persisted", &persisted)
	d.MaybeScanArgs(t, "items", &items)
	switch {
	case d.HasArg("error"):
		d.ScanArgs(t, "error", &text)
		return nil, errors.New(text)
	case d.HasArg("download"):
		var download workercmd.Download
		d.ScanArgs(t, "download", &text)
		d.MaybeScanArgs(t, "bytes", &download.Bytes)
		d.MaybeScanArgs(t, "received", &download.Received)
		d.MaybeScanArgs(t, "reason", &download.Reason)
		download.Status = kv.SnapshotStatus(text)
		return download, nil
	case d.HasArg("status"):
		d.ScanArgs(t, "status", &text)
		return workercmd.Backfill{Status: text, Items: uint64(items)}, nil
	case d.HasArg("again"):
		return workercmd.Persisted{Again: true}, nil
	case d.HasArg("high"):
		return workercmd.Seqnos{High: uint64(high), Persisted: uint64(persisted), Durable: scanDurable(t, d)}, nil
	}
	return nil, nil
}

// An answer that the stream is up may be overtaken by the event that it has ended.
func TestStreamEndBeforeSetupResponseFailsTheMove(t *testing.T) {
	m := newMachine(t, vbmap.Chain{"n0"}, vbmap.Chain{"n3"})
	effects := runUntil(m, m.Begin(), cluster.StepStream)
	require.Empty(t, m.StreamEnded("n0", "n3", errors.New("state changed")))
	got := answerWell(m, effects[len(effects)-1])
	require.Len(t, got, 1)
	assert.Equal(t, StreamLost, got[0].(Finished).Failure.Why)
}

func TestStalledPersistenceIsNotProgress(t *testing.T) {
	m := newMachine(t, vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n3", "n1"})
	effects := runUntil(m, m.Begin(), cluster.StepPersist)
	answerWell(m, effects[len(effects)-1]) // the seqno of the active
	require.Equal(t, cluster.StepPersist, m.step())
	for round := range uint64(1000) {
		for _, effect := range m.Fired(Timer{Step: cluster.StepPersist, Kind: Probe}, 0) {
			if ask, ok := effect.(Ask); ok {
				require.Subset(t, []Effect{AwaitsDisk{}}, m.Answered(ask.ID, workercmd.Seqnos{High: 10 + round, Persisted: 3}, nil))
			}
		}
	}
}

// After an abort, streams to replicas that stay have no owner: the replication manager looks after
// them again. Those that are closed still belong to the rebalance, so that nobody opens them.
func TestAbortedMoveReleasesOwnershipOfRemainingStreams(t *testing.T) {
	m := newMachine(t, vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n3", "n1"})
	runUntil(m, m.Begin(), cluster.StepPersist)
	effects, possible := m.Abort()
	require.True(t, possible)
	streams := map[string]workercmd.Command{}
	for _, effect := range effects {
		if ask, ok := effect.(Ask); ok {
			streams[ask.Node] = ask.Command
		}
	}
	assert.Equal(t, map[string]workercmd.Command{
		"n1": workercmd.SetStream{Token: workercmd.Token{Epoch: 5}, VB: 17, Producer: "n0"},
		"n3": workercmd.SetStream{Token: workercmd.Token{Epoch: 5, Owner: "rebalance"}, VB: 17},
	}, streams)
}

// A command that is pipelined to a node is the next one that the node is asked for.
func TestAPipelinedCommandIsTheNextOneRequested(t *testing.T) {
	for _, chains := range [][2]vbmap.Chain{
		{{"n0", "n1"}, {"n3", "n1"}}, {{"n0", "n1"}, {"n1", "n0"}}, {{"n0", "n1"}, {"n0", "n2"}}, {{"n0", "n1"}, {"n2", "n0"}},
	} {
		m, reported := newMachine(t, chains[0], chains[1]), map[string]workercmd.Command{}
		ahead := 0
		for effects := m.Begin(); len(effects) > 0; {
			effect := effects[0]
			effects = effects[1:]
			if ask, ok := effect.(Ask); ok {
				_, polls := ask.Command.(workercmd.ReadBackfill) // one for each new copy
				if next := reported[ask.Node]; next != nil && !polls {
					assert.Equal(t, next, ask.Command, "%v", chains)
					ahead++
				}
				reported[ask.Node] = ask.Next
			}
			effects = append(effects, answerWell(m, effect)...)
		}
		assert.GreaterOrEqual(t, ahead, 3, "%v", chains)
	}
}

// A node may open its stream while others still become replicas. One that has ended by then is
// opened again.
func TestAPipelinedStreamThatEndedIsRequestedAgain(t *testing.T) {
	m := newMachine(t, vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n3", "n2"})
	effects := m.Begin()
	require.Empty(t, m.StreamEnded("n0", "n3", errors.New("closed")))
	asked := map[string]int{}
	for _, effect := range runUntil(m, effects, cluster.StepStream) {
		for more := []Effect{effect}; len(more) > 0; more = more[1:] {
			if ask, ok := more[0].(Ask); ok && m.step() == cluster.StepStream {
				asked[ask.Node]++
				more = append(more, answerWell(m, ask)...)
			}
		}
	}
	assert.Equal(t, map[string]int{"n3": 2, "n2": 1}, asked)
}
