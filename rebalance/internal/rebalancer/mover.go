package rebalancer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// mover is the part of a rebalancer that moves the vbuckets of one bucket, as its machine decides. It runs in the
// rebalancer's process, which checks after each call whether the moves are over.
type mover struct {
	*Parts
	account *account
	bucket  string
	token   workercmd.Token
	log     *slog.Logger

	machine   *move.Mover
	planned   int
	moves     map[uint16]*actors.PID
	vbs       map[*actors.PID]uint16
	leftovers []string
	// counting are the vbuckets whose traffic is counted, by node; carriedBefore is the traffic counter at the start.
	counting      map[string][]uint16
	counted       time.Time
	carriedBefore uint64
	// queried is when each node was last asked for its copies.
	queried map[string]time.Time
	// over means that the moves have ended. err is why, or nil if every move is done or aborted.
	over bool
	err  error

	lastID  int
	callers map[int]abortCaller
}

// abortCaller waits for the end of an aborted move.
type abortCaller struct {
	from actors.From
	move AbortMove
}

// throttleDue means that it is time to check whether another move may start.
type throttleDue struct{}

func newMover(parts *Parts, account *account, bucket string, token workercmd.Token, plans []move.Plan) *mover {
	return &mover{
		Parts: parts, account: account, bucket: bucket, token: token, log: parts.Log.With("part", "mover", "bucket", bucket, "epoch", token.Epoch),
		machine: move.NewMover(plans, parts.Limits.Schedule), planned: len(plans),
		moves: map[uint16]*actors.PID{}, vbs: map[*actors.PID]uint16{}, callers: map[int]abortCaller{}, queried: map[string]time.Time{},
	}
}

// begin starts the first moves unless the rebalance is paused.
func (m *mover) begin(c *actors.Context, paused bool) {
	m.Router.CountNothing() // a rebalance that was killed has not turned its counting off
	m.carriedBefore = m.account.carried()
	m.log.Info("mover_started", "moves", m.planned)
	m.applyThrottle(c)
	m.perform(c, m.machine.Begin(paused))
}

// take handles a message for the mover. It ignores those that come after the end.
func (m *mover) take(c *actors.Context, msg any) {
	if m.over {
		return
	}
	m.measure(c)
	var effects []move.MoverEffect
	switch msg := msg.(type) {
	case ThrottleChanged:
		m.applyThrottle(c)
		effects = m.machine.Next()
	case throttleDue:
		effects = m.machine.Check()
	case backfillDone:
		effects = m.machine.BackfillDone(msg.vb)
	case copiesWanted:
		m.readCopies(c, msg.nodes)
	case copiesRead:
		if msg.bucket == m.bucket && msg.copies != nil {
			for _, pid := range m.moves {
				c.Send(pid, msg)
			}
		}
	case moveEnded:
		effects = m.ended(c, msg)
	case moveAbortRefused:
		effects = m.machine.AbortRefused(msg.vb)
	case actors.Exit:
		effects = m.moveDied(c, msg)
	}
	m.perform(c, effects)
}

// readCopies asks nodes for their copies, unless it has just done so for another move.
func (m *mover) readCopies(c *actors.Context, nodes []string) {
	now := c.Clock().Now()
	for _, node := range nodes {
		if now.Sub(m.queried[node]) < stall.Interval {
			continue
		}
		m.queried[node] = now
		c.Go(func(ctx context.Context) any {
			answers, _ := m.Workers.Query(ctx, m.bucket, []string{node}) // no answer is no progress
			return copiesRead{m.bucket, node, answers[node].Copies}
		})
	}
}

// fail ends the moves for a reason that none of them reported. Moves that are being stopped go on.
func (m *mover) fail(c *actors.Context, err error) {
	m.measure(c)
	m.perform(c, m.machine.Fail(err))
}

// stop ends the moves, except those whose switch has begun: these complete first.
func (m *mover) stop(c *actors.Context) {
	m.log.Info("mover_stopping")
	m.measure(c)
	m.perform(c, m.machine.Stop(cluster.ErrStopped))
}

func (m *mover) pause(c *actors.Context, paused bool) {
	m.log.Info("mover_paused", "paused", paused)
	m.measure(c)
	m.perform(c, m.machine.Pause(paused))
}

// abort aborts one move. The caller is answered when it has ended, or cannot be aborted.
func (m *mover) abort(c *actors.Context, from actors.From, command AbortMove) {
	if m.over {
		from.Fail(&cluster.AbortRefused{Bucket: m.bucket, VB: command.VB, Err: cluster.ErrNotMoving})
		return
	}
	m.lastID++
	m.callers[m.lastID] = abortCaller{from, command}
	m.measure(c)
	m.perform(c, m.machine.Abort(m.lastID, command.VB))
}

func (m *mover) answerAbort(e move.AnswerAbort) {
	caller := m.callers[e.Caller]
	delete(m.callers, e.Caller)
	refused := &cluster.AbortRefused{Bucket: m.bucket, VB: caller.move.VB, Err: cluster.ErrNotMoving}
	switch e.Answer {
	case move.MoveAborted:
		caller.from.Reply(nil)
		return
	case move.MoverOver:
		err := cluster.ErrNotRunning
		if e.Cause != nil { // only the text: errors.Is must not match the cause
			err = fmt.Errorf("%w: %s", cluster.ErrNotRunning, e.Cause.Error())
		}
		caller.from.Fail(err)
		return
	case move.TooLate:
		refused.Err = cluster.ErrSwitchBegun
	}
	caller.from.Fail(refused)
}

// hear handles an event of any bucket's replication. A crash may end the moves, and a move is told when one of its streams ends.
func (m *mover) hear(c *actors.Context, abort *abortMachine, event dcp.Event) {
	switch e := event.(type) {
	case dcp.ReplicationCrashed:
		if v := abort.crashed(e); v.action == abortMoves {
			m.fail(c, v.cause)
		}
	case dcp.StreamEnded:
		if pid := m.moves[e.VB]; pid != nil && e.Bucket == m.bucket {
			c.Send(pid, moveStreamEnded{e})
		}
	}
}

// moveDied handles the exit of a move. A move that ended properly has reported its end before.
func (m *mover) moveDied(c *actors.Context, exit actors.Exit) []move.MoverEffect {
	vb, ok := m.vbs[exit.PID]
	if !ok {
		return nil
	}
	delete(m.vbs, exit.PID)
	delete(m.moves, vb)
	plan, inFlight := m.machine.InFlight(vb)
	if !inFlight || actors.IsNormal(exit.Reason) {
		return nil
	}
	err := &cluster.MoveError{VB: vb, From: plan.From, To: plan.Destination(), Err: exit.Reason}
	return m.ended(c, moveEnded{vb: vb, err: err})
}

// ended handles the end of a move. It announces that before anything that follows from it, such as the end of the report. Only a
// failure that ends all moves is announced later, together with their end.
func (m *mover) ended(c *actors.Context, e moveEnded) []move.MoverEffect {
	m.leftovers = append(m.leftovers, e.leftovers...)
	aborted := errors.Is(e.err, cluster.ErrMoveAborted)
	if e.err == nil || aborted || m.machine.Stopping() {
		m.logFailure(e.err)
		m.account.moveOver(c, e.vb, e.err)
		m.announce(c, e.vb, e.err)
	}
	switch {
	case e.err == nil:
		return m.machine.Done(e.vb)
	case aborted:
		return m.machine.Aborted(e.vb)
	}
	return m.machine.Failed(e.vb, e.err)
}

func (m *mover) perform(c *actors.Context, effects []move.MoverEffect) {
	if m.over {
		return
	}
	m.count(c.Clock().Now()) // counting must start before the first stream does
	for len(effects) > 0 {
		effect := effects[0]
		effects = effects[1:]
		switch e := effect.(type) {
		case move.Start:
			effects = append(effects, m.start(c, e.Plan)...)
		case move.StopMove:
			c.Send(m.moves[e.VB], moveStop{})
		case move.AbortMove:
			c.Send(m.moves[e.VB], moveAbort{})
		case move.AnswerAbort:
			m.answerAbort(e)
		case move.CheckLater:
			c.SendAfter(e.After, throttleDue{})
		case move.Progress:
			m.account.progress(c, e)
		case move.Over:
			var failed *cluster.MoveError
			if errors.As(e.Err, &failed) {
				m.announce(c, failed.VB, failed)
			}
			m.err = e.Err
			m.end(c)
			return
		}
	}
}

// logEnd logs the end of the moves. It is called after a failure has been reported, so that the report does not wait for the log.
func (m *mover) logEnd() {
	m.logFailure(m.err)
	m.log.Info("mover_ended", "err", m.err)
}

func (m *mover) logFailure(err error) {
	var failed *cluster.MoveError
	if errors.As(err, &failed) {
		m.log.Info("move_failed", "vb", failed.VB, "step", string(failed.Step), "err", err)
	}
}

// announce announces that a move has ended.
func (m *mover) announce(c *actors.Context, vb uint16, err error) {
	m.Events.Publish(cluster.MoveEnded{Bucket: m.bucket, VB: vb, Err: err, At: c.Clock().Now()})
}

// start starts a move. If that fails, it returns the effects of the failure.
func (m *mover) start(c *actors.Context, plan move.Plan) []move.MoverEffect {
	m.Events.Publish(cluster.MoveStarted{Bucket: m.bucket, VB: plan.VB, Old: plan.Old, New: plan.New, At: c.Clock().Now()})
	m.account.moveBegan(c, plan.VB)
	pid, err := c.StartLink(newMove(m.Parts, m.bucket, plan, m.token, c.Self()), actors.WithKind("move"))
	if err != nil {
		return m.machine.Failed(plan.VB, &cluster.MoveError{VB: plan.VB, From: plan.From, To: plan.Destination(), Err: err})
	}
	m.moves[plan.VB], m.vbs[pid] = pid, plan.VB
	return nil
}

// end ends the moves under way. The workers finish what they were asked to do.
func (m *mover) end(c *actors.Context) {
	if m.over {
		return
	}
	m.over = true
	for node := range m.counting {
		m.Router.Count(m.bucket, node, nil)
	}
	for _, pid := range m.moves {
		c.Exit(pid, actors.Shutdown)
	}
}

// measure tells the machine the traffic so far.
func (m *mover) measure(c *actors.Context) {
	m.machine.Carried(m.account.carried()-m.carriedBefore, c.Clock().Now())
}

// applyThrottle applies the cluster's throttle to moves that have not started.
func (m *mover) applyThrottle(c *actors.Context) {
	throttle := *m.Throttle.Load()
	m.machine.Throttle(settings.ThrottledLimits(throttle, m.Limits.Schedule), throttle.BytesPerSecond, c.Clock().Now())
}

// countPause is how long a vbucket's traffic may go on being counted after its move.
const countPause = time.Second

// count makes the replications count the traffic of the moves.
func (m *mover) count(now time.Time) {
	if now.Sub(m.counted) < countPause {
		return
	}
	m.counted = now
	wanted := m.machine.Traffic()
	for node := range m.counting {
		if _, still := wanted[node]; !still {
			m.Router.Count(m.bucket, node, nil)
		}
	}
	for node, vbs := range wanted {
		if !slices.Equal(vbs, m.counting[node]) {
			m.Router.Count(m.bucket, node, vbs)
		}
	}
	m.counting = wanted
}
