package move

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Set rebuilds the replicas of many small vbuckets together, because the cost of such moves is
// dominated by the number of messages. Each vbucket has an ordinary [Machine], and the Set only
// combines their requests:
//
//	the moves ask for            the Set sends
//	SetState                     one ApplyStates for each node
//	SetStream                    one OpenStreams for each node
//	ReadBackfill                 nothing, because a small backfill isn't worth tracking
//	ReadSeqno, AwaitPersisted    one Query for each node, until all are answered
//	Commit                       one Commit for all that are ready
//
// Two invariants make this as safe as separate moves:
//   - A request is only answered from a Query that was sent after it.
//   - During all queries and state changes, a node's bucket is open to clients and isn't reloaded.
//
// ApplyStates closes the streams that it doesn't list, so nothing else may move in the bucket while
// a Set runs.
type Set struct {
	moves map[uint16]*Machine
	nodes map[string]*setNode
	// running counts the moves that haven't finished. hasFailure is set once any move has failed,
	// after which the caller ends all the others.
	running    int
	hasFailure bool

	epoch  uint64
	limits Limits
	lastID int
	sent   map[int]batch
	// The field commits collects the moves' [Commit] requests, so that they can be sent as one.
	// commitDue means that [commitDelay] has passed, and they are sent without waiting for more.
	commits   []call
	commitDue bool
	// effects collects the effects of the event that is being handled.
	effects []Effect
}

// call is one move's request, before the [Set] combines it with those of other moves. The field id
// is the move's own ID for the request. A nil command stands for a [Commit].
type call struct {
	move    *Machine
	id      int
	command workercmd.Command
}

// isObsolete reports whether the move no longer needs an answer to this request, for example
// because the move was aborted.
func (c call) isObsolete() bool {
	_, open := c.move.waits.open[c.id]
	_, probe := c.move.waits.probes[c.id]
	return c.move.over || (!open && !probe)
}

// batch is a command that a [Set] has sent to a node, together with each [call] that was combined
// into that command.
type batch struct {
	request
	calls []call
}

// setNode is what a [Set] keeps for each node that its moves involve.
type setNode struct {
	// These fields hold the unsent requests that modify this node, and those that only read.
	// Modifications wait for the node's first answer to a Query, because ApplyStates must list the
	// node's existing streams, or it would close them.
	changes, reads []call
	// hasReading is set once the node has answered a Query. The field load then holds the ID that
	// the engine was given when it loaded the bucket. If a later answer has another ID, the engine
	// has restarted.
	hasReading bool
	load       string
	// retain lists the streams into the node that ApplyStates must not close, as a map from vbucket
	// to producer. The streams that the [Set] will open are listed in advance.
	retain map[uint16]string
	// restoring is true if the node may be trying to reopen a lost stream. ApplyStates would cancel
	// that attempt, so it isn't sent to such a node.
	restoring bool
	// polling means that a Query is in progress, or that the interval after one has not
	// elapsed yet.
	polling  bool
	interval time.Duration
	// streamless records, by vbucket, how long this node has been reporting that the move's stream
	// from the active is missing.
	streamless map[uint16]time.Duration
}

const (
	// A [Set] polls each node at an interval that starts at firstReading, and doubles up to
	// lastReading. That is slower than a single move polls, because each query covers all of the
	// bucket's copies on the node.
	firstReading = 40 * time.Millisecond
	lastReading  = 320 * time.Millisecond
	// flushTime is about how long a fast disk takes to persist a nearly empty vbucket. The polling
	// interval allows this much time for each awaited copy, because earlier polls would only slow
	// the engine down.
	flushTime = 2 * time.Millisecond
	// commitDelay is how long a vbucket that is ready to commit waits for the other vbuckets.
	commitDelay = 500 * time.Millisecond
)

var errNoStream = errors.New("the consumer no longer reports the stream")

// NewSet returns a [Set] that runs the given moves together. All fields of the [Limits] must be
// filled in.
func NewSet(plans []Plan, t workercmd.Token, l Limits, v Verify) *Set {
	s := &Set{
		moves: map[uint16]*Machine{}, nodes: map[string]*setNode{}, running: len(plans),
		epoch: t.Epoch, limits: l, sent: map[int]batch{},
	}
	for _, p := range plans {
		s.moves[p.VB] = New(p, t, l, v)
		s.moves[p.VB].inSet = true
		for _, name := range p.New.Members() {
			if s.nodes[name] == nil {
				s.nodes[name] = &setNode{retain: map[uint16]string{}, streamless: map[uint16]time.Duration{}}
			}
		}
		for _, name := range p.Build {
			s.nodes[name].retain[p.VB] = p.From
		}
	}
	return s
}

// Begin starts all moves.
func (s *Set) Begin() []Effect {
	for _, vb := range slices.Sorted(maps.Keys(s.moves)) {
		s.collect(s.moves[vb], s.moves[vb].Begin())
	}
	return s.flush()
}

// Move returns the [Machine] that moves one of the set's vbuckets. The caller passes it the events
// that only concern that vbucket: its timers, the end of its stream, a stop or an abort. The
// effects that the machine returns must be passed to [Set.Combine], not carried out directly.
func (s *Set) Move(vb uint16) *Machine { return s.moves[vb] }

// Combine takes the [Effect] values from one vbucket's [Machine], and returns those that the caller
// must carry out instead. It merges requests with those of the other vbuckets, and wraps everything
// else in [OfMove].
func (s *Set) Combine(vb uint16, effects []Effect) []Effect {
	if len(effects) == 0 {
		return nil
	}
	s.collect(s.moves[vb], effects)
	return s.flush()
}

// StreamEnded records that a node has lost a stream of any of the bucket's vbuckets.
func (s *Set) StreamEnded(consumer string) {
	if n := s.nodes[consumer]; n != nil {
		n.restoring = true
	}
}

// Fired handles the expiry of a timer that belongs to the [Set] as a whole, rather than to one of
// its moves.
func (s *Set) Fired(t Timer) []Effect {
	if t.Step == cluster.StepCommit {
		s.commitDue = len(s.commits) > 0
	} else {
		s.nodes[t.Node].polling = false
	}
	return s.flush()
}

// collect takes the effects of one move. It queues the move's commands and commits, so that they
// can be combined with those of other moves. All other effects are wrapped in [OfMove] for the
// caller.
func (s *Set) collect(m *Machine, effects []Effect) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case Ask:
			s.enqueue(e.Node, call{m, e.ID, e.Command})
			continue
		case Commit:
			if s.commits = append(s.commits, call{move: m, id: e.ID}); len(s.commits) == 1 {
				s.effects = append(s.effects, SetTimer{Timer{Step: cluster.StepCommit, Kind: Poll}, min(commitDelay, s.limits.State/4)})
			}
			continue
		case Finished:
			s.running--
			s.hasFailure = s.hasFailure || (e.Failure != nil && e.Failure.Why != Aborted && e.Failure.Why != Stopped)
		}
		s.effects = append(s.effects, OfMove{m.plan.VB, effect})
	}
}

func (s *Set) enqueue(name string, c call) {
	switch n := s.nodes[name]; c.command.(type) {
	case workercmd.ReadBackfill:
		s.answer(c, workercmd.Backfill{Status: "backfilling"}, nil)
	case workercmd.ReadSeqno, workercmd.AwaitPersisted:
		n.reads = append(n.reads, c)
	case workercmd.Change:
		n.changes = append(n.changes, c)
	default:
		s.send(name, c.command, c)
	}
}

func (s *Set) answer(c call, value any, err error) {
	s.collect(c.move, c.move.Answered(c.id, value, err))
}

// flush is called after each event. It sends the queued requests that are ready, and returns all
// effects that have accumulated while the event was handled.
func (s *Set) flush() (effects []Effect) {
	for _, name := range slices.Sorted(maps.Keys(s.nodes)) {
		n := s.nodes[name]
		n.changes, n.reads = slices.DeleteFunc(n.changes, call.isObsolete), slices.DeleteFunc(n.reads, call.isObsolete)
		if n.hasReading {
			s.sendChanges(name, n)
		}
		if !n.polling && len(n.changes)+len(n.reads) > 0 {
			s.send(name, workercmd.Query{}, n.reads...)
			n.polling, n.reads = true, nil
		}
	}
	s.commits = slices.DeleteFunc(s.commits, call.isObsolete)
	if len(s.commits) > 0 && (s.commitDue || (!s.hasFailure && !s.isBuilding())) {
		s.sendCommits()
	}
	if s.running == 0 {
		s.effects = append(s.effects, Finished{})
	}
	effects, s.effects = s.effects, nil
	return effects
}

// isBuilding reports whether any move is still building its copies, and so isn't ready to commit.
func (s *Set) isBuilding() bool {
	for _, m := range s.moves {
		if !m.over && !m.aborted && !m.isSwitching() {
			return true
		}
	}
	return false
}

func (s *Set) send(node string, command workercmd.Command, calls ...call) {
	s.lastID++
	s.sent[s.lastID] = batch{request{node, command}, calls}
	s.effects = append(s.effects, Ask{ID: s.lastID, Node: node, Command: command})
}

// sendChanges sends the queued commands that change a node's copies or streams, combining them
// where possible. That may reorder them, which is harmless, because each move has at most one such
// command queued for a node.
func (s *Set) sendChanges(name string, n *setNode) {
	// Leave [workercmd.Token].Owner empty. An owner would take control of every retained stream,
	// even for vbuckets that aren't moving, and the node would stop reopening those streams by
	// itself.
	apply := workercmd.ApplyStates{Epoch: s.epoch, Load: n.load, Retain: n.retain}
	var states []call
	streams := map[string][]call{} // by owner
	for _, c := range n.changes {
		state, isState := c.command.(workercmd.SetState)
		stream, _ := c.command.(workercmd.SetStream)
		switch {
		case isState && n.load != "" && !n.restoring:
			// Batch this state change into the node's ApplyStates command. This needs the ID of the
			// engine's current run, without which ApplyStates couldn't detect a restart.
			apply.States = append(apply.States, workercmd.CopyState{VB: state.VB, State: state.State, Topology: state.Topology})
			states = append(states, c)
		case stream.Producer != "":
			streams[stream.Owner] = append(streams[stream.Owner], c)
		default:
			s.send(name, c.command, c)
		}
	}
	n.changes = nil
	if len(states) > 0 {
		s.send(name, apply, states...)
	}
	for _, owner := range slices.Sorted(maps.Keys(streams)) {
		open := workercmd.OpenStreams{Epoch: s.epoch, Owner: owner, Streams: map[uint16]string{}, Resume: true}
		for _, c := range streams[owner] {
			open.Streams[c.move.plan.VB] = c.move.plan.From
		}
		s.send(name, open, streams[owner]...)
	}
}

func (s *Set) sendCommits() {
	s.lastID++
	commit := Commit{ID: s.lastID}
	for _, c := range s.commits {
		commit.Plans = append(commit.Plans, c.move.plan)
	}
	s.sent[commit.ID], s.effects = batch{calls: s.commits}, append(s.effects, commit)
	s.commits, s.commitDue = nil, false
}

// Answered handles the answer to an [Ask] or a [Commit] that the [Set] has issued for its moves.
func (s *Set) Answered(id int, value any, err error) []Effect {
	b, ok := s.sent[id]
	if !ok {
		return nil
	}
	delete(s.sent, id)
	if _, isQuery := b.command.(workercmd.Query); isQuery {
		s.handleReading(b, value, err)
		return s.flush()
	}
	if partial, ok := errors.AsType[*dcp.ApplyError](err); ok {
		// Start with the moves whose vbuckets the error names, because the first move to fail is
		// reported as the cause.
		for _, c := range b.calls {
			if own := partial.ByVB[c.move.plan.VB]; own != nil {
				s.answer(c, nil, own)
			}
		}
		b.calls = slices.DeleteFunc(b.calls, func(c call) bool { return partial.ByVB[c.move.plan.VB] != nil })
		// Now decide about the vbuckets that the error doesn't name. After OpenStreams, their
		// streams are open, so they have succeeded. ApplyStates may have stopped before it set any
		// state, so they fail too.
		if _, isOpen := b.command.(workercmd.OpenStreams); isOpen {
			err = nil
		}
	}
	for _, c := range b.calls {
		s.answer(c, value, err)
	}
	return s.flush()
}

// handleReading handles a node's reply to a Query, which has the state of all its copies. The moves
// that were waiting for a seqno get their answer from that reply. If some have to keep waiting,
// handleReading schedules another Query.
func (s *Set) handleReading(b batch, value any, err error) {
	n := s.nodes[b.node]
	reading, ok := value.(workercmd.Copies)
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		// A timeout doesn't fail the moves, because the query may just be queued behind a command
		// that waits for a slow disk. If the node really hangs, the moves' watchdogs end them.
		s.pollLater(b.node, b.calls)
		return
	case err != nil:
	case !ok:
		err = fmt.Errorf("the response to %v has the unexpected type %T", b.command, value)
	case !reading.Admits || (n.hasReading && reading.Load != n.load):
		err = &cluster.NodeRestartedError{Node: b.node}
	}
	n.polling = false
	if err != nil {
		for _, c := range slices.Concat(b.calls, n.changes) {
			s.answer(c, nil, err)
		}
		return
	}
	if !n.hasReading {
		n.hasReading, n.load = true, reading.Load
		maps.Copy(n.retain, reading.Streams)
		for vb, producer := range reading.Wanted {
			n.retain[vb] = producer
			n.restoring = n.restoring || reading.Streams[vb] != producer
		}
	}
	if left := slices.DeleteFunc(b.calls, func(c call) bool { return c.isObsolete() || s.settle(c, b.node, reading) }); len(left) > 0 {
		s.pollLater(b.node, left)
	}
}

// settle tries to answer a move's ReadSeqno or AwaitPersisted request from a node's reply to a
// Query, so that one Query serves all moves of the [Set]. It returns false if the request needs
// another Query, usually because the seqno isn't persisted yet.
func (s *Set) settle(c call, name string, reading workercmd.Copies) bool {
	n, plan := s.nodes[name], c.move.plan
	found, exists := reading.Copies[plan.VB]
	wait, isWait := c.command.(workercmd.AwaitPersisted)
	switch {
	case !exists || found.State == mcbp.VBucketDead:
		s.answer(c, nil, mcbp.StatusNotMyVBucket)
	case !isWait:
		s.answer(c, workercmd.Seqnos{High: found.HighSeqno, Persisted: found.Persisted}, nil)
	case reading.Streams[plan.VB] != plan.From:
		// The stream is gone, but don't fail the move at once. Usually an event is on its way that
		// ends the move and says why the stream was lost. The wait has a limit, because an agent
		// that has restarted sends no such event.
		n.streamless[plan.VB] += n.interval
		if n.streamless[plan.VB] < s.limits.Missing {
			return false
		}
		s.collect(c.move, c.move.StreamEnded(plan.From, name, errNoStream))
	case min(found.Persisted, found.Complete) < wait.Seqno:
		return false
	default:
		s.answer(c, workercmd.Persisted{}, nil)
	}
	return true
}

func (s *Set) pollLater(name string, reads []call) {
	n := s.nodes[name]
	n.polling, n.reads = true, append(reads, n.reads...)
	n.interval = min(max(2*n.interval, firstReading, time.Duration(len(reads))*flushTime), lastReading)
	s.effects = append(s.effects, SetTimer{Timer{Kind: Poll, Node: name}, n.interval})
}
