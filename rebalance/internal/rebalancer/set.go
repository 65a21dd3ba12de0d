package rebalancer

import (
	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/move"
)

// setProcess runs the moves of a [move.Set]. To the rebalancer, each of them looks like a single
// move.
type setProcess struct {
	actors.Base
	moveEnv
	machine *move.Set
	// moves are those that haven't finished.
	moves  map[uint16]*runningMove
	timers timers
}

// setTimerDue is sent when a timer fires that belongs to the [move.Set] as a whole, rather than to
// one of its moves.
type setTimerDue struct{ timer move.Timer }

func newSet(env moveEnv, plans []move.Plan) *setProcess {
	s := &setProcess{
		moveEnv: env, moves: map[uint16]*runningMove{}, timers: timers{},
		machine: move.NewSet(plans, env.token, move.Limits(env.Limits.Move), verificationOf(env.Settings.Load().Verify)),
	}
	for _, plan := range plans {
		s.moves[plan.VB] = newRunningMove(env, plan, s.machine.Move(plan.VB))
	}
	return s
}

func (s *setProcess) Init(c *actors.Context) error {
	for _, m := range s.moves {
		m.begin(c)
	}
	c.Continue(moveBegin{})
	return nil
}

func (s *setProcess) HandleInfo(c *actors.Context, msg any) error {
	switch msg := msg.(type) {
	case moveBegin:
		return s.perform(c, s.machine.Begin())
	case actors.Response:
		return s.perform(c, s.machine.Answered(responseOf(msg)))
	case moveCommitted:
		return s.perform(c, s.machine.Answered(msg.id, nil, msg.err))
	case setTimerDue:
		return s.perform(c, s.machine.Fired(msg.timer))
	case toMove:
		if ended, ok := msg.event.(moveStreamEnded); ok {
			s.machine.StreamEnded(ended.event.Consumer)
		}
		if m := s.moves[msg.vb]; m != nil {
			return s.perform(c, s.machine.Combine(msg.vb, m.handleEvent(c, msg.event)))
		}
		return nil
	}
	return s.Base.HandleInfo(c, msg)
}

func (s *setProcess) perform(c *actors.Context, effects []move.Effect) error {
	for _, effect := range effects {
		switch e := effect.(type) {
		case move.OfMove:
			if finished := s.moves[e.VB].apply(c, e.Effect); finished {
				delete(s.moves, e.VB)
			}
		case move.Ask:
			s.ask(c, e)
		case move.Commit:
			s.commit(c, e, nil)
		case move.SetTimer:
			s.timers.set(c, e, setTimerDue{e.Timer})
		case move.Finished:
			return actors.Normal
		}
	}
	return nil
}
