package move

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// stepsOf lists the steps of a move. The commit is the step that puts the new chain into the map.
//
// If the active stays, it gets the topology of the new chain after the commit. A new active gets
// its topology before the commit, because clients find it as soon as it is in the map, and its
// durable writes must then wait for the right nodes.
func stepsOf(p Plan, v Verify) []cluster.Step {
	if p.Creates() {
		return []cluster.Step{cluster.StepActivate, cluster.StepCommit, cluster.StepState, cluster.StepOpen}
	}
	steps := []cluster.Step{cluster.StepFiles, cluster.StepReplica, cluster.StepStream, cluster.StepBackfill, cluster.StepPersist}
	switch {
	case p.swapsTwoCopies(): // the replica exists, but it may lag
		steps = []cluster.Step{cluster.StepStream, cluster.StepBackfill, cluster.StepPersist}
	// Add the steps that protect durable writes that are acknowledged during the move. They aren't
	// needed if the active doesn't move and the old chain has no majority, because such a chain
	// can't acknowledge durable writes.
	case p.hasOldMajority(), p.MovesActive():
		steps = append(steps, cluster.StepTopology, cluster.StepBarrier)
	}
	if v != VerifyNothing {
		steps = append(steps, cluster.StepVerify)
	}
	if p.MovesActive() {
		return append(steps, cluster.StepTakeover, cluster.StepActivate, cluster.StepCommit,
			cluster.StepClose, cluster.StepState, cluster.StepOpen, cluster.StepDelete)
	}
	return append(steps, cluster.StepCommit, cluster.StepActivate, cluster.StepClose, cluster.StepOpen, cluster.StepDelete)
}

// commands returns the first commands of the current step. A step without any is skipped.
func (m *Machine) commands() (asks []Effect) {
	switch m.step() {
	case cluster.StepFiles:
		return m.beginFiles()
	case cluster.StepReplica:
		if len(m.plan.Stale) > 0 {
			return []Effect{m.askOnly(m.plan.From, workercmd.ReadSeqno{VB: m.plan.VB})}
		}
	case cluster.StepBackfill:
		for _, node := range m.plan.backfilling() {
			m.waits.backfills = append(m.waits.backfills, &backfill{producer: m.plan.From, consumer: node})
			asks = append(asks, m.askBackfill(node))
		}
	case cluster.StepDelete:
		return m.beginDeletion()
	case cluster.StepCommit:
		m.lastID++
		m.waits.open[m.lastID] = request{}
		asks = append(asks, Commit{m.lastID, []Plan{m.plan}})
	}
	for _, r := range m.requests(m.step()) {
		asks = append(asks, m.ask(r.node, r.command))
	}
	return asks
}

// requests returns the commands that a step begins with, if they can be known in advance.
// [Machine.commands] supplies the others.
func (m *Machine) requests(step cluster.Step) (all []request) {
	p, vb := m.plan, m.plan.VB
	each := func(nodes vbmap.Chain, c workercmd.Command) []request {
		for _, node := range nodes {
			all = append(all, request{node, c})
		}
		return all
	}
	replica := workercmd.SetState{Token: m.token, VB: vb, State: mcbp.VBucketReplica}
	active := func(topology ...[]string) workercmd.Command {
		return workercmd.SetState{Token: m.token, VB: vb, State: mcbp.VBucketActive, Topology: topology}
	}
	switch step {
	case cluster.StepReplica:
		return each(p.NewCopies(), replica) // the repair before the moves has made the others replicas
	case cluster.StepStream:
		return each(p.Build, workercmd.SetStream{Token: m.token, VB: vb, Producer: p.From})
	case cluster.StepPersist, cluster.StepBarrier:
		if len(p.Persisting()) > 0 {
			return each(vbmap.Chain{p.From}, workercmd.ReadSeqno{VB: vb})
		}
	case cluster.StepVerify:
		if len(p.Build) > 0 {
			return each(vbmap.Chain{p.From}, workercmd.ReadDigest{VB: vb, Data: m.comparison.data})
		}
	case cluster.StepTopology:
		return each(vbmap.Chain{p.From}, active(p.Old, p.New))
	case cluster.StepTakeover:
		return each(vbmap.Chain{p.To}, workercmd.Takeover{Token: m.token, VB: vb, Producer: p.From})
	case cluster.StepActivate:
		return each(vbmap.Chain{p.To}, active(p.New))
	case cluster.StepClose:
		return each(p.Fed, workercmd.SetStream{Token: m.token, VB: vb})
	case cluster.StepState:
		if p.Creates() {
			return each(p.Follow, replica)
		}
		if p.Follow.Contains(p.From) {
			return each(vbmap.Chain{p.From}, replica)
		}
	case cluster.StepOpen:
		// Request the streams without naming an owner, so that the node's replication manager
		// reopens them if they are lost. This gives up any ownership that the move has, and doesn't
		// interrupt open streams.
		return each(p.Follow, workercmd.SetStream{Epoch: m.token.Epoch, VB: vb, Producer: p.To})
	case cluster.StepUndoTopology:
		return each(vbmap.Chain{p.From}, active(p.Old))
	case cluster.StepUndoStreams:
		for _, node := range p.Build {
			back := workercmd.SetStream{Token: m.token, VB: vb}
			if p.Old.Contains(node) { // it was a replica before
				back.Owner, back.Producer = "", p.From
			}
			all = append(all, request{node, back})
		}
	}
	return all
}

// ahead lists the steps that a node may start early, which saves round trips: see
// [Ask].Next. Once a node has done its own part of the step in the key, it may start the
// steps in the value, without waiting for the other nodes.
var ahead = map[cluster.Step][]cluster.Step{
	cluster.StepReplica:  {cluster.StepStream},
	cluster.StepBackfill: {cluster.StepPersist},
	cluster.StepTopology: {cluster.StepBarrier},
	cluster.StepTakeover: {cluster.StepActivate},
	cluster.StepClose:    {cluster.StepState, cluster.StepOpen},
	cluster.StepState:    {cluster.StepOpen},
}

// next returns the command that a node may start as soon as it has finished the current step. It
// returns nil if the node must first wait for the other nodes to finish that step.
func (m *Machine) next(node string) workercmd.Command {
	for _, step := range ahead[m.step()] {
		for _, r := range m.requests(step) {
			if r.node == node && slices.Contains(m.steps, step) {
				return r.command
			}
		}
	}
	return nil
}

// Machine moves one vbucket. It undoes nothing when it fails: the janitor repairs what
// it leaves behind.
type Machine struct {
	plan   Plan
	token  workercmd.Token
	limits Limits

	steps []cluster.Step
	at    int // index of the current step, -1 before the first
	over  bool

	lastID     int
	waits      waits
	comparison comparison
	// downloads are keyed by target node.
	downloads map[string]*download
	// The field lost records, by consumer, why a stream ended while the request to open it was
	// still unanswered. When the answer arrives, the move fails with that error.
	lost map[string]error
	// reopen is the set of consumers that opened their stream early (see [ahead]), and have lost it
	// since. Such a consumer answers the first request for the stream with an outdated success, so
	// the move has to ask twice.
	reopen map[string]bool
	// leftovers are copies that could not be deleted.
	leftovers []Failure

	// These fields let the barrier wait for less: see [Machine.seqnoToPersist].
	//
	//   - recent is an answer of the old active in the step "persist". It is zero once that answer
	//     is too old, until a probe brings a new one. probes counts the probes, which measure its
	//     age.
	//   - awaited is the seqno that the step has waited for, or nil if it has left that to the
	//     barrier.
	recent  workercmd.Seqnos
	probes  int
	awaited *uint64
	// mustQueue is true from the step "persist" until [Machine.Proceed] is called.
	mustQueue bool
	// stopping means that the move was asked to stop during its switch.
	stopping bool
	// aborted is set once the move has begun to abort. Its list of steps is then replaced with the
	// steps that undo it, and abortedAt records the step that it had reached.
	aborted   bool
	abortedAt cluster.Step
}

// New creates the machine of one move. All limits must be set.
func New(p Plan, t workercmd.Token, l Limits, v Verify) *Machine {
	return &Machine{
		plan: p, token: t, limits: l, steps: stepsOf(p, v), at: -1,
		comparison: comparison{data: v == VerifyData}, lost: map[string]error{}, reopen: map[string]bool{},
	}
}

func (m *Machine) step() cluster.Step {
	if m.at < 0 || m.at >= len(m.steps) {
		return ""
	}
	return m.steps[m.at]
}

// Begin starts the move.
func (m *Machine) Begin() []Effect { return m.advance() }

// advance goes to the next step that has something to do.
func (m *Machine) advance() (effects []Effect) {
	for {
		if m.step() == cluster.StepPersist && !m.waits.queued {
			effects = append(effects, BackfillDone{})
			m.mustQueue = true
		}
		if m.mustQueue && !m.aborted && m.hasPassedDisks() {
			m.waits = newWaits(m.step())
			m.waits.queued = true
			return append(effects, Ready{})
		}
		m.at++
		m.waits = newWaits(m.step())
		switch {
		case m.at < len(m.steps):
		case m.aborted:
			return append(effects, m.fail(Failure{Why: Aborted})...)
		default:
			m.over = true
			return append(effects, Finished{Leftovers: m.leftovers})
		}
		if asks := m.commands(); len(asks) > 0 {
			effects = append(effects, Began{m.step()}, m.watchdog())
			if m.waits.usesProbes() {
				effects = append(effects, m.timer(Probe, "", probePause))
			}
			return append(effects, asks...)
		}
	}
}

func (m *Machine) ask(node string, c workercmd.Command) Effect {
	ask := m.askOnly(node, c)
	ask.Next = m.next(node)
	return ask
}

// askOnly is like [Machine.ask], but doesn't tell the node which command comes next. So the node
// can't start the next step early.
func (m *Machine) askOnly(node string, c workercmd.Command) Ask {
	m.lastID++
	m.waits.open[m.lastID] = request{node, c}
	return Ask{ID: m.lastID, Node: node, Command: c}
}

func (m *Machine) askBackfill(consumer string) Effect {
	return m.ask(m.plan.From, workercmd.ReadBackfill{VB: m.plan.VB, Consumer: consumer})
}

func (m *Machine) askDigest(node string) Effect {
	return m.ask(node, workercmd.ReadDigest{VB: m.plan.VB, Data: m.comparison.data})
}

// Answered handles the answer to an [Ask] or a [Commit]. It ignores answers that nothing waits for.
func (m *Machine) Answered(id int, value any, err error) []Effect {
	if m.over {
		return nil
	}
	if node, isProbe := m.waits.probes[id]; isProbe {
		delete(m.waits.probes, id)
		return m.handleProbeAnswer(node, value, err)
	}
	r, ok := m.waits.open[id]
	if !ok {
		return nil
	}
	if producer := shortOfMemory(r.command, err); producer != "" {
		return m.postpone(id, r.node, producer, err)
	}
	delete(m.waits.open, id)
	delete(m.waits.refusals, r.node)
	if allow := m.rollback(r, err); allow != nil {
		return []Effect{m.ask(r.node, allow)}
	}
	switch {
	case m.step() == cluster.StepFiles:
		return m.handleFilesAnswer(r, value, err)
	case err == nil:
	case m.step() == cluster.StepDelete:
		m.leave(Failure{Why: Refused, Node: r.node, Err: err})
		if m.waits.isDone() {
			return m.advance()
		}
	case errors.Is(err, context.DeadlineExceeded):
		// Retry a backfill query that times out, because it may just be queued behind a command
		// that waits for a slow disk. The health checks detect a dead node, and the watchdog
		// detects a hang.
		if query, ok := r.command.(workercmd.ReadBackfill); ok {
			return []Effect{m.timer(Poll, query.Consumer, lastPoll)}
		}
		return m.fail(Failure{Why: Unanswered, Node: r.node, Detail: r.String(), Err: err})
	default:
		return m.fail(Failure{Why: Refused, Node: r.node, Err: err})
	}
	if lost := m.lost[r.node]; lost != nil && m.step() == cluster.StepStream {
		return m.fail(Failure{Why: StreamLost, Node: r.node, Err: lost})
	}
	if m.reopen[r.node] && m.step() == cluster.StepStream {
		delete(m.reopen, r.node)
		return []Effect{m.ask(r.node, r.command)}
	}
	more, progressed, failure := m.handleSuccess(r, value)
	switch {
	case failure != nil:
		return m.fail(*failure)
	case len(more) == 0 && m.waits.isDone():
		return m.advance()
	case progressed:
		more = append(more, m.watchdog())
	}
	return more
}

// handleSuccess handles a successful answer, and returns what the step does next.
func (m *Machine) handleSuccess(r request, value any) (more []Effect, progressed bool, failure *Failure) {
	if m.step() == cluster.StepReplica {
		return m.replaceStale(r), true, nil
	}
	progressed = true
	understood := true
	switch c := r.command.(type) {
	case workercmd.ReadBackfill:
		var answer workercmd.Backfill
		if answer, understood = value.(workercmd.Backfill); understood {
			b := m.waits.backfill(c.Consumer)
			progressed, failure = b.observe(answer, m.limits)
			if !b.done {
				more = append(more, m.timer(Poll, c.Consumer, b.next()))
			}
		}
	case workercmd.ReadSeqno:
		var answer workercmd.Seqnos
		if answer, understood = value.(workercmd.Seqnos); understood && m.step() == cluster.StepDelete {
			more = m.deleteAfter(answer)
		} else if understood {
			more = m.awaitPersisted(answer)
		}
	case workercmd.AwaitPersisted:
		var answer workercmd.Persisted
		if answer, understood = value.(workercmd.Persisted); understood && answer.Again {
			// The engine has timed out before the seqno was persisted, so repeat the request. This
			// reply must not reset the watchdog, or a move to a copy that receives nothing would
			// never time out. Real progress is detected separately, by polling the copy's seqnos.
			more, progressed = append(more, m.ask(r.node, c)), false
		} else if understood && m.step() == cluster.StepDelete {
			more = m.deleteCopies()
		}
	case workercmd.ReadDigest:
		var answer workercmd.Digest
		if answer, understood = value.(workercmd.Digest); understood {
			more, failure = m.handleDigest(r.node, answer)
		}
	}
	if !understood {
		failure = &Failure{Why: Refused, Node: r.node, Err: fmt.Errorf("the response to %v has the unexpected type %T", r.command, value)}
	}
	return more, progressed, failure
}

// handleDigest handles a node's digest of its copy in the step "verify". That step compares the
// copies in rounds. In each round, it reads the active's digest, and then those of the other copies
// in the new chain. When the last of them has arrived, handleDigest schedules another round if one
// is needed.
func (m *Machine) handleDigest(node string, d workercmd.Digest) (more []Effect, failure *Failure) {
	if node == m.plan.From {
		m.comparison.begin(d)
		for _, copied := range m.plan.Build {
			more = append(more, m.askDigest(copied))
		}
		return more, nil
	}
	if how := m.comparison.differs(d); how != "" {
		return nil, &Failure{Why: Different, Node: node, Detail: how}
	}
	if len(m.waits.open) == 0 && m.comparison.again {
		more = append(more, m.timer(Poll, "", verifyRoundPause))
	}
	return more, nil
}

// suspended is the threshold for detecting that this process was suspended. If a watchdog timer
// fires later than this after its deadline, the nodes may well have replied in time, and their
// replies may still be waiting in the mailbox.
const suspended = 5 * time.Second

// Fired handles an expired timer. late is how long after its deadline it fired.
func (m *Machine) Fired(t Timer, late time.Duration) []Effect {
	if t.Kind == Probe {
		m.ageRecent()
	}
	switch {
	case m.over || t.Step != m.step():
		return nil
	case m.waits.queued: // the moves ahead of it in the queue have their own watchdogs
		return nil
	case t.Kind == Probe:
		nodes := m.waits.nodes()
		if t.Step == cluster.StepPersist && !m.hasPassedDisks() && m.recent == (workercmd.Seqnos{}) {
			nodes = lists.Union(nodes, []string{m.plan.From})
		}
		return append([]Effect{m.timer(Probe, "", probePause)}, m.probe(nodes)...)
	case t.Kind == DiskCheck:
		return m.checkDisks()
	case t.Kind == Repeat:
		return m.repeat(t.Node)
	case t.Kind == Poll && t.Step == cluster.StepVerify:
		return []Effect{m.askDigest(m.plan.From)}
	case t.Kind == Poll:
		return []Effect{m.askBackfill(t.Node)}
	case late > suspended:
		return []Effect{m.watchdog()}
	}
	return m.handleStall()
}

// probe asks some nodes for their seqnos.
func (m *Machine) probe(nodes []string) (effects []Effect) {
	for _, node := range nodes {
		m.lastID++
		m.waits.probes[m.lastID] = node
		effects = append(effects, Ask{ID: m.lastID, Node: node, Command: workercmd.ReadSeqno{VB: m.plan.VB}})
	}
	return effects
}

func (m *Machine) handleProbeAnswer(node string, value any, err error) []Effect {
	has, ok := value.(workercmd.Seqnos)
	if !ok || err != nil {
		return nil
	}
	if node == m.plan.From && m.step() == cluster.StepPersist && m.recent == (workercmd.Seqnos{}) {
		m.recent = has
	}
	if node == m.plan.From && !slices.Contains(m.waits.nodes(), node) {
		return nil // what its clients write is no progress of the move
	}
	var effects []Effect
	if m.waits.hasAdvanced(node, has) {
		effects = append(effects, m.watchdog())
	}
	return append(effects, m.noteReceived(node, has)...)
}

// handleStall handles a step that makes no progress, usually by failing the move. A stalled file
// transfer falls back to DCP instead, and a stalled deletion leaves the copy behind and reports it.
func (m *Machine) handleStall() []Effect {
	after := m.limits.of(m.step())
	if m.step() == cluster.StepFiles {
		return m.skipFiles(fmt.Sprintf("no progress for %v; waited for %s", after, &m.waits))
	}
	for _, node := range m.waits.nodes() {
		if refused, ok := m.waits.refusals[node]; ok {
			return m.fail(Failure{Why: NoMemory, Node: refused.producer, After: after, Err: refused.err})
		}
	}
	if m.step() != cluster.StepDelete {
		return m.fail(Failure{Why: Stuck, Detail: m.waits.String(), After: after})
	}
	for _, r := range m.waits.requests() {
		m.leave(Failure{Why: Stuck, Node: r.node, Detail: r.String(), After: after})
	}
	return m.advance()
}

func (m *Machine) leave(f Failure) {
	f.Step = m.step()
	m.leftovers = append(m.leftovers, f)
}

// StreamEnded handles the unexpected end of a stream of this vbucket. While copies are being built,
// that fails the move. From the takeover on, the event is ignored, because a command that needs the
// lost stream then fails by itself.
func (m *Machine) StreamEnded(producer, consumer string, cause error) []Effect {
	if m.over || producer != m.plan.From || !m.plan.Build.Contains(consumer) {
		return nil
	}
	switch m.step() {
	case cluster.StepReplica:
		m.reopen[consumer] = true
		return nil
	case cluster.StepStream:
		if slices.Contains(m.waits.nodes(), consumer) { // the answer that the stream is open may still be on its way
			m.lost[consumer] = cause
			return nil
		}
	case cluster.StepBackfill, cluster.StepPersist, cluster.StepTopology, cluster.StepBarrier, cluster.StepVerify:
	default:
		return nil
	}
	return m.fail(Failure{Why: StreamLost, Node: consumer, Err: cause})
}

// Stop cancels the move, unless the new active or the new chain may already be in use. In that case
// the move runs to completion, which doesn't take long.
//
// A move is always cancelled if it is waiting for a producer that is short of memory, because that
// wait could be long.
func (m *Machine) Stop() []Effect {
	if !m.over && m.awaitsDiskToDelete() {
		return m.advance()
	}
	if m.over || (m.isSwitching() && !m.waits.isPostponed()) {
		m.stopping = true
		return nil
	}
	return m.fail(Failure{Why: Stopped})
}

// Abort reverts the move, or returns false if it is too late for that. An aborted move ends with a
// [Failure]. Abort may be called again.
//
// The move itself undoes every change that clients and replications would notice, because the
// janitor can't clean up while the bucket's other moves are running.
func (m *Machine) Abort() ([]Effect, bool) {
	if m.aborted {
		return nil, true
	}
	if m.over || m.isSwitching() {
		return nil, false
	}
	steps := []cluster.Step{cluster.StepUndoStreams}
	if slices.Contains(m.steps[:m.at+1], cluster.StepTopology) {
		steps = []cluster.Step{cluster.StepUndoTopology, cluster.StepUndoStreams}
	}
	m.aborted, m.abortedAt = true, m.step()
	m.steps, m.at = steps, -1
	// There is no need to wait for the move's outstanding commands. The [Set] keeps the changes to
	// a copy in order, so those changes complete before the ones that undo them.
	return m.advance(), true
}

// isSwitching reports whether the new active, or the new chain, may already be in use.
func (m *Machine) isSwitching() bool {
	return slices.ContainsFunc(m.steps[:m.at+1], func(s cluster.Step) bool {
		return s == cluster.StepTakeover || s == cluster.StepActivate || s == cluster.StepCommit
	})
}

func (m *Machine) fail(f Failure) []Effect {
	m.over = true
	f.Step = m.step()
	if f.Why == Aborted {
		f.Step = m.abortedAt
	}
	return []Effect{Finished{Failure: &f, Leftovers: m.leftovers}}
}

func (m *Machine) watchdog() Effect { return m.timer(Watchdog, "", m.limits.of(m.step())) }

func (m *Machine) timer(kind TimerKind, node string, after time.Duration) Effect {
	return SetTimer{Timer{Step: m.step(), Kind: kind, Node: node}, after}
}

// WaitsFor describes which nodes the step is waiting for, and what it needs from them.
func (m *Machine) WaitsFor() string { return m.waits.String() }

// Missing returns how many documents the new copies still need, as last reported by their producer.
// Copies without a usable report are left out.
func (m *Machine) Missing() map[string]uint64 { return m.waits.missing() }
