package rebalancer

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// setProcess runs the moves of a bucket, as a [move.Set] decides. It is linked to the rebalancer.
// If it dies, the workers still finish the commands that they have received.
type setProcess struct {
	actors.Base
	moveEnv
	machine *move.Set
	// moves are those that haven't finished.
	moves  map[uint16]*runningMove
	timers timers
	// isFlushDue means that a [flushDue] is in the mailbox.
	isFlushDue bool
}

// The messages of a [setProcess].
type (
	// startMoves and proceedMoves are sent by the rebalancer.
	startMoves   []move.Plan
	proceedMoves []uint16
	// flushDue makes the process send the moves' requests. It goes to the end of the mailbox, so
	// that the requests that result from all earlier messages share their batches.
	flushDue       struct{}
	waitReportsDue struct{}
)

// requestBackstop is the timeout of requests to workers. It is longer than any of the moves' own
// watchdog timers, so that a move's machine times out first, and can name the node that did not
// answer.
const requestBackstop = time.Hour

// waitReportInterval is how often a move reports what it waits for.
const waitReportInterval = time.Second

func newSet(env moveEnv) *setProcess {
	return &setProcess{
		moveEnv: env, moves: map[uint16]*runningMove{}, timers: timers{},
		machine: move.NewSet(env.token, move.Limits(env.Limits.Move), verificationOf(env.Settings.Load().Verify)),
	}
}

func (s *setProcess) Init(c *actors.Context) error {
	c.SendAfter(waitReportInterval, waitReportsDue{})
	return nil
}

func (s *setProcess) HandleInfo(c *actors.Context, msg any) error {
	switch msg := msg.(type) {
	case flushDue:
		s.isFlushDue = false
		s.perform(c, s.machine.Flush())
		return nil
	case startMoves:
		for _, plan := range msg {
			m := beginMove(c, s.moveEnv, plan, s.machine.Add(plan))
			s.moves[plan.VB] = m
			s.perform(c, s.machine.Combine(plan.VB, m.machine.Begin()))
		}
	case proceedMoves:
		s.recordSources(c, msg)
		s.tell(c, moveProceed{}, msg...)
	case actors.Response:
		s.perform(c, s.machine.Answered(responseOf(msg)))
	case chainsCommitted:
		if msg.err == nil {
			c.Send(s.parent, movesSwitched(msg.vbs))
		}
		s.perform(c, s.machine.Answered(msg.id, nil, msg.err))
	case move.Timer:
		s.machine.Fired(msg)
	case toMove:
		s.tell(c, msg.event, msg.vb)
	case copiesRead:
		s.tell(c, msg, slices.Sorted(maps.Keys(s.moves))...)
	case waitReportsDue:
		c.SendAfter(waitReportInterval, msg)
		s.tell(c, msg, slices.Sorted(maps.Keys(s.moves))...)
	default:
		return s.Base.HandleInfo(c, msg)
	}
	if !s.isFlushDue {
		s.isFlushDue = true
		c.Send(c.Self(), flushDue{})
	}
	return nil
}

// tell passes an event to the moves of some vbuckets, unless they have finished.
func (s *setProcess) tell(c *actors.Context, event any, vbs ...uint16) {
	for _, vb := range vbs {
		if m := s.moves[vb]; m != nil {
			s.perform(c, s.machine.Combine(vb, m.handleEvent(c, event)))
		}
	}
}

func (s *setProcess) perform(c *actors.Context, effects []move.Effect) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case move.OfMove:
			if finished := s.moves[e.VB].apply(c, e.Effect); finished {
				delete(s.moves, e.VB)
			}
		case move.Ask:
			s.ask(c, e)
		case move.Commit:
			s.commit(c, e)
		case move.SetTimer:
			s.timers.set(c, e, e.Timer)
		}
	}
}

// ask sends a command to a worker, whose answer arrives as an [actors.Response]. The guard may have
// put the bucket on hold since the rebalance checked it, for example because the nodes turn out to
// have a newer map than the store. In that case the command fails without being sent.
func (s *setProcess) ask(c *actors.Context, e move.Ask) {
	if hold := s.Guard.Hold(s.bucket, e.Command); hold != nil {
		c.Send(c.Self(), actors.Response{Tag: e.ID, Err: hold})
		return
	}
	c.Request(s.Router.Worker(s.bucket, e.Node), requestBackstop, e.Command, e.ID)
}

// responseOf unwraps a worker's answer to a [move.Ask].
func responseOf(r actors.Response) (id int, value any, err error) {
	id, _ = r.Tag.(int)
	if r.Err != nil {
		return id, nil, r.Err
	}
	answer, ok := r.Value.(workercmd.Answer)
	if !ok {
		return id, nil, engineconn.ErrWrongAnswer
	}
	results, _ := answer.Value.(workercmd.Results)
	for i := range results {
		results[i].Err = nodes.PublicError(results[i].Err)
	}
	return id, answer.Value, nodes.PublicError(answer.Err)
}
