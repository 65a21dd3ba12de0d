package move

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Set runs all the moves of a bucket that are in flight, because the cost of most moves is the
// number of their messages. Each vbucket has a [Machine] of its own, and the Set only combines
// their requests: it sends each node one [workercmd.Batch], and the store one [Commit].
//
// Every command keeps its own result, so a move that hangs, fails or is aborted stops no other.
//
// The methods return the moves' other effects, wrapped in [OfMove]. Requests are held back until
// [Set.Flush] is called.
type Set struct {
	token  workercmd.Token
	limits Limits
	verify Verify
	moves  map[uint16]*member

	// queued has the commands that haven't been sent yet, and sent the requests that await an
	// answer, by ID.
	queued []*order
	sent   map[int]*batch
	lastID int
	// unbatched has the nodes that have answered with [workercmd.ErrNoBatches].
	unbatched  map[string]bool
	commits    commits
	precedence precedence
	// effects collects the effects of the event that is being handled.
	effects []Effect
}

// member is a move in a [Set].
type member struct {
	*Machine
	// ahead has, by node, the command that was sent before the move asked for it: see [Ask].Next.
	ahead map[string]*order
	// changing counts, by node, the changes that were sent and have no result yet.
	changing map[string]int
}

// order is a move's [Ask]. Its ID is 0 if it was sent ahead, and the move has yet to ask for it. If
// the answer arrives first, it is kept here.
type order struct {
	Ask
	move   *member
	answer *workercmd.Answer
}

func (o *order) isChange() bool {
	_, isChange := o.Command.(workercmd.Change)
	return isChange
}

// isObsolete reports whether the move no longer needs the answer, for example because it was
// aborted.
func (o *order) isObsolete() bool {
	_, open := o.move.waits.open[o.ID]
	_, probe := o.move.waits.probes[o.ID]
	return o.move.over || (!open && !probe)
}

// batch is a request to a node. It is a [workercmd.Batch], unless the node is unbatched.
type batch struct {
	lane
	workercmd.Batch
	// orders has an entry for each command, which is set to nil when its result arrives.
	orders []*order
}

// lane says which commands may share a batch: those for one node that take about equally long.
type lane struct {
	node                string
	isUrgent, isForDisk bool
}

// These constants are the [workercmd.Batch].Patience. Clients wait for the urgent commands, which
// are those from a takeover to its commit.
const (
	urgentPatience = 10 * time.Millisecond
	batchPatience  = 50 * time.Millisecond
)

// NewSet returns an empty [Set]. All fields of the [Limits] must be filled in.
func NewSet(t workercmd.Token, l Limits, v Verify) *Set {
	return &Set{token: t, limits: l, verify: v, moves: map[uint16]*member{}, sent: map[int]*batch{}, unbatched: map[string]bool{}}
}

// Add adds a move, and returns its machine. The caller begins the machine, and gives it the events
// that only concern its vbucket: its timers, the end of its stream, a stop or an abort. The effects
// that the machine returns must be passed to [Set.Combine], not carried out directly.
func (s *Set) Add(p Plan) *Machine {
	m := New(p, s.token, s.limits, s.verify)
	s.moves[p.VB] = &member{m, map[string]*order{}, map[string]int{}}
	return m
}

// Combine takes the effects of one vbucket's [Machine], and returns those that the caller must
// carry out instead.
func (s *Set) Combine(vb uint16, effects []Effect) []Effect {
	s.collect(s.moves[vb], effects)
	return s.takeEffects()
}

func (s *Set) takeEffects() (effects []Effect) {
	effects, s.effects = s.effects, nil
	return effects
}

func (s *Set) collect(m *member, effects []Effect) {
	for ; len(effects) > 0; effects = effects[1:] {
		switch e := effects[0].(type) {
		case Ask:
			effects = append(effects, s.enqueue(m, e)...)
		case Commit:
			s.effects = append(s.effects, s.commits.add(m, e.ID)...)
		case Finished:
			delete(s.moves, m.plan.VB)
			s.effects = append(s.effects, OfMove{m.plan.VB, e})
		default:
			s.effects = append(s.effects, OfMove{m.plan.VB, e})
		}
	}
}

// enqueue queues a command, unless it was sent ahead. If its answer has already arrived, enqueue
// returns how the move goes on.
func (s *Set) enqueue(m *member, ask Ask) []Effect {
	early := m.ahead[ask.Node]
	delete(m.ahead, ask.Node) // after any other command, its answer would be out of date
	switch {
	case early == nil || !reflect.DeepEqual(early.Command, ask.Command):
		s.queued = append(s.queued, &order{Ask: ask, move: m})
	case early.answer != nil:
		return m.Answered(ask.ID, early.answer.Value, early.answer.Err)
	default:
		early.Ask = ask
	}
	return nil
}

// Flush returns the requests that can be sent now. Call it after each event, or after several.
func (s *Set) Flush() []Effect {
	var batches []*batch
	filling := map[lane]*batch{}
	s.effects = append(s.effects, s.precedence.update(s.moves, s.limits)...)
	s.queued = slices.DeleteFunc(s.queued, func(o *order) bool {
		switch {
		case o.isObsolete():
			return true
		case s.precedence.holds(o.move):
			return false
		case o.isChange() && o.move.changing[o.Node] > 0: // it could overtake the earlier change
			return false
		}
		_, isForDisk := o.Command.(workercmd.AwaitPersisted)
		lane := lane{o.Node, o.move.pausesClients(), isForDisk}
		b := filling[lane]
		if b == nil || s.unbatched[o.Node] || len(b.orders)+2 > workercmd.MaxOrders {
			b = s.newBatch(lane)
			batches, filling[lane] = append(batches, b), b
		}
		b.add(o, false)
		if o.Next != nil && !s.unbatched[o.Node] {
			o.move.ahead[o.Node] = &order{Node: o.Node, Command: o.Next, move: o.move}
			b.add(o.move.ahead[o.Node], true)
		}
		return true
	})
	for _, b := range batches {
		s.send(b)
	}
	if plans := s.commits.take(s.lastID+1, s.moves); len(plans) > 0 {
		s.lastID++
		s.effects = append(s.effects, Commit{s.lastID, plans})
	}
	return s.takeEffects()
}

func (s *Set) newBatch(l lane) *batch {
	if s.unbatched[l.node] {
		return &batch{lane: l}
	}
	s.lastID++
	b := &batch{lane: l, Epoch: s.token.Epoch, ID: s.lastID, Patience: batchPatience}
	if l.isUrgent {
		b.Patience = urgentPatience
	}
	return b
}

func (b *batch) add(o *order, follows bool) {
	b.orders, b.Orders = append(b.orders, o), append(b.Orders, workercmd.Order{Command: o.Command, Follows: follows})
	if o.isChange() {
		o.move.changing[o.Node]++
	}
}

func (b *batch) isSingle() bool { return b.ID == 0 }

// send sends a batch's commands the first time that it is called, and afterwards asks for the
// remaining results.
func (s *Set) send(b *batch) {
	var command workercmd.Command = b.Batch
	if b.isSingle() {
		command = b.Orders[0].Command
	}
	s.lastID++
	s.sent[s.lastID], b.Orders = b, nil
	s.effects = append(s.effects, Ask{ID: s.lastID, Node: b.node, Command: command})
}

// Answered handles the answer to an [Ask] or a [Commit] that the [Set] has issued for its moves.
func (s *Set) Answered(id int, value any, err error) []Effect {
	for _, c := range s.commits.answered(id, err) {
		s.collect(c.move, c.move.Answered(c.id, nil, err))
	}
	b := s.sent[id]
	if b == nil {
		return s.takeEffects()
	}
	delete(s.sent, id)
	results, _ := value.(workercmd.Results)
	isUnexpected := func(r workercmd.Result) bool {
		return r.Order < 0 || r.Order >= len(b.orders) || b.orders[r.Order] == nil
	}
	if err == nil && !b.isSingle() && (len(results) == 0 || slices.ContainsFunc(results, isUnexpected)) {
		err = fmt.Errorf("the response to a batch is malformed: %v", value)
	}
	if err != nil || b.isSingle() {
		isRefused := errors.Is(err, workercmd.ErrNoBatches)
		s.unbatched[b.node], results = s.unbatched[b.node] || isRefused, nil
		for i := range b.orders {
			results = append(results, workercmd.Result{Order: i, Value: value, Err: err, Dropped: isRefused})
		}
	}
	for _, r := range results {
		if o := b.orders[r.Order]; o != nil {
			b.orders[r.Order] = nil
			s.settle(o, r)
		}
	}
	if slices.ContainsFunc(b.orders, func(o *order) bool { return o != nil }) {
		s.send(b)
	}
	return s.takeEffects()
}

// settle passes a command's result to its move.
func (s *Set) settle(o *order, r workercmd.Result) {
	if o.isChange() {
		o.move.changing[o.Node]--
	}
	switch isAsked := o.ID != 0; {
	case isAsked && r.Dropped:
		s.queued = append(s.queued, o)
	case isAsked:
		s.collect(o.move, o.move.Answered(o.ID, r.Value, r.Err))
	case !r.Dropped:
		o.answer = &r.Answer
	case o.move.ahead[o.Node] == o:
		delete(o.move.ahead, o.Node)
	}
}

// Fired handles the expiry of a timer that belongs to the [Set] as a whole.
func (s *Set) Fired(t Timer) {
	switch t {
	case commitsDue:
		s.commits.isDue = len(s.commits.waiting) > 0
	case precedenceOver:
		s.precedence.isOver = s.precedence.hasBegun
	}
}

// pausesClients reports whether the vbucket may have no active that clients can find, because the
// move is on its way from the takeover to the commit.
func (m *Machine) pausesClients() bool {
	return m.step() == cluster.StepTakeover || (m.step() == cluster.StepActivate && m.plan.MovesActive())
}
