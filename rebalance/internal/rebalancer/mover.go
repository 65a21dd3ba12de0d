package rebalancer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Mover moves the vbuckets of one bucket for a rebalancer. A [move.Mover] makes the decisions, and
// Mover carries them out.
//
// It has no process of its own. The process that uses it must trap exits, pass every message to
// [Mover.Handle], and then check the field Over to see whether the moves have ended.
type Mover struct {
	// recheck returns an error if a move has become unsafe since it was planned. It is called when
	// the move starts, and again before it switches.
	recheck func(move.Plan) error
	// Over means that the moves have ended. Err is the error that ended them, or nil if every move
	// was completed or aborted. Leftovers are the copies that could not be deleted.
	Over      bool
	Err       error
	Leftovers []string

	*Parts
	tracker *Tracker
	bucket  string
	servers []string
	token   workercmd.Token
	log     *slog.Logger
	// unsubscribe stops the events from replications. It is nil until Begin.
	unsubscribe func()

	machine *move.Mover
	planned int
	// set is the [setProcess] that runs the moves. It is nil until the first move starts.
	set *actors.PID
	// These fields serve to measure the moves' traffic. For each node, counting holds the vbuckets
	// whose replicated bytes are being measured. counted is when that map was last updated.
	// carriedBefore is the total number of bytes from before this bucket's moves.
	counting      map[string][]uint16
	counted       time.Time
	carriedBefore uint64
	// queried is when each node was last asked for its copies.
	queried map[string]time.Time
	// callers are the requests to abort a move that have not been answered yet, by ID.
	callers map[int]abortCaller
	lastID  int
}

// abortCaller waits for the end of an aborted move.
type abortCaller struct {
	from actors.From
	vb   uint16
}

type (
	// checkDue means that it is time to check whether another move may start or switch.
	checkDue struct{}
	// replicationEvent is an event of a replication of any bucket.
	replicationEvent struct{ event dcp.Event }
)

// NewMover returns a mover that carries out the given moves of a bucket. The caller must already
// have sent token.Epoch to the bucket's workers on all the given servers, to fence off earlier
// operations.
func NewMover(tracker *Tracker, bucket string, servers []string, token workercmd.Token, plans []move.Plan) *Mover {
	return &Mover{
		recheck: func(move.Plan) error { return nil },
		Parts:   tracker.Parts, tracker: tracker, bucket: bucket, servers: servers, token: token,
		log:     tracker.Log.With("part", "mover", "bucket", bucket, "epoch", token.Epoch),
		machine: move.NewMover(plans, tracker.Limits.Schedule), planned: len(plans),
		callers: map[int]abortCaller{}, queried: map[string]time.Time{},
	}
}

// Begin starts the first moves unless the rebalance is paused.
func (m *Mover) Begin(c *actors.Context, paused bool) {
	// Subscribe to the replications' events before the first move starts, so that no crash of a
	// replication is missed.
	m.unsubscribe = m.ReplicationEvents.Forward(c.Self(), func(e dcp.Event) any { return replicationEvent{e} })
	m.Router.CountNothing() // a rebalance that was killed has not turned its counting off
	m.carriedBefore = m.tracker.transferredBytes()
	m.log.Info("mover_started", "moves", m.planned)
	m.measure(c)
	m.applyThrottle(c)
	m.perform(c, m.machine.Begin(paused))
}

// Handle handles one message that the mover's process has received. It ignores messages that aren't
// meant for the mover, and ignores all messages once the moves have ended.
func (m *Mover) Handle(c *actors.Context, msg any) {
	if m.Over {
		return
	}
	if e, ok := msg.(replicationEvent); ok {
		m.handleReplicationChanged(c, e.event)
		return
	}
	m.measure(c)
	var effects []move.MoverEffect
	switch msg := msg.(type) {
	case ThrottleChanged:
		m.applyThrottle(c)
		effects = m.machine.Next()
	case checkDue:
		effects = m.machine.Next()
	case movesSwitched:
		effects = m.machine.Switched(msg...)
	case backfillDone:
		effects = m.machine.BackfillDone(msg.vb)
	case moveAwaitsDisk:
		effects = m.machine.AwaitsDisk(msg.vb)
	case moveReady:
		if plan, isInFlight := m.machine.InFlight(msg.vb); isInFlight && msg.err != nil {
			effects = m.refuse(plan, msg.err)
		} else {
			effects = m.machine.Ready(msg.vb)
		}
	case copiesWanted:
		m.readCopies(c, msg.nodes)
	case copiesRead:
		if msg.bucket == m.bucket && msg.copies != nil {
			c.Send(m.set, msg)
		}
	case moveEnded:
		effects = m.handleMoveEnd(c, msg)
	case moveAbortRefused:
		effects = m.machine.AbortRefused(msg.vb)
	case actors.Exit:
		effects = m.handleSetDied(c, msg)
	}
	m.perform(c, effects)
}

// readCopies queries nodes, in the background, for the state of their vbucket copies. It skips a
// node that was queried less than [stall.Interval] ago.
func (m *Mover) readCopies(c *actors.Context, nodes []string) {
	now := c.Clock().Now()
	for _, node := range nodes {
		if now.Sub(m.queried[node]) < stall.Interval {
			continue
		}
		m.queried[node] = now
		c.Go(func(ctx context.Context) any {
			answers, _ := m.Workers.Query(ctx, m.bucket, []string{node}) // a missing answer counts as no progress
			return copiesRead{m.bucket, node, answers[node].Copies}
		})
	}
}

// fail ends all moves with an error that none of them has reported itself, such as the failure of a
// node. It has no effect if the moves are already being stopped.
func (m *Mover) fail(c *actors.Context, err error) {
	m.measure(c)
	m.perform(c, m.machine.Fail(err))
}

// stop ends the moves, except those whose switch has begun: these complete first.
func (m *Mover) stop(c *actors.Context) {
	m.log.Info("mover_stopping")
	m.measure(c)
	m.perform(c, m.machine.Stop(cluster.ErrStopped))
}

func (m *Mover) pause(c *actors.Context, paused bool) {
	m.log.Info("mover_paused", "paused", paused)
	m.measure(c)
	m.perform(c, m.machine.Pause(paused))
}

// abort aborts the move of one vbucket. The caller gets its reply when the move has ended, or when
// it turns out to be too late to abort it. abort must not be called once m.Over is set.
func (m *Mover) abort(c *actors.Context, from actors.From, vb uint16) {
	m.lastID++
	m.callers[m.lastID] = abortCaller{from, vb}
	m.measure(c)
	m.perform(c, m.machine.Abort(m.lastID, vb))
}

func (m *Mover) answerAbort(e move.AnswerAbort) {
	caller := m.callers[e.Caller]
	delete(m.callers, e.Caller)
	switch {
	case e.Answer == move.MoveAborted:
		caller.from.Reply(nil)
	case e.Answer == move.MoverOver && e.Cause != nil: // includes only the text, so that errors.Is doesn't match the cause
		caller.from.Fail(fmt.Errorf("%w: %s", cluster.ErrNotRunning, e.Cause.Error()))
	case e.Answer == move.MoverOver:
		caller.from.Fail(cluster.ErrNotRunning)
	case e.Answer == move.TooLate:
		caller.from.Fail(&cluster.AbortRefused{Bucket: m.bucket, VB: caller.vb, Err: cluster.ErrSwitchBegun})
	default:
		caller.from.Fail(&cluster.AbortRefused{Bucket: m.bucket, VB: caller.vb, Err: cluster.ErrNotMoving})
	}
}

// handleReplicationChanged handles an event of any bucket's replication. A crash may end the moves,
// and the end of a stream is passed on to its move.
func (m *Mover) handleReplicationChanged(c *actors.Context, event dcp.Event) {
	switch e := event.(type) {
	case dcp.ReplicationCrashed:
		if v := crashVerdict(m.machine, m.bucket, m.servers, e); v.action == abortMoves {
			m.fail(c, v.cause)
		}
	case dcp.StreamEnded:
		if _, inFlight := m.machine.InFlight(e.VB); inFlight && e.Bucket == m.bucket {
			c.Send(m.set, toMove{e.VB, moveStreamEnded{e}})
		}
	}
}

// handleSetDied fails the moves that are in flight if the process that ran them has exited.
func (m *Mover) handleSetDied(c *actors.Context, exit actors.Exit) (effects []move.MoverEffect) {
	if exit.PID != m.set {
		return nil
	}
	m.set = nil
	for _, plan := range m.machine.AllInFlight() {
		err := &cluster.MoveError{VB: plan.VB, From: plan.From, To: plan.Destination(), Err: exit.Reason}
		effects = append(effects, m.handleMoveEnd(c, moveEnded{vb: plan.VB, err: err})...)
	}
	return effects
}

// handleMoveEnd handles the end of a move. It publishes the [cluster.MoveEnded] event first, so
// that subscribers see it before anything that follows from it, such as the rebalance's final
// report.
//
// If the move has failed and thereby ends all the others, its event is left to [Mover.perform],
// which publishes it once they have ended.
func (m *Mover) handleMoveEnd(c *actors.Context, e moveEnded) []move.MoverEffect {
	m.Leftovers = append(m.Leftovers, e.leftovers...)
	aborted := errors.Is(e.err, cluster.ErrMoveAborted)
	if e.err == nil || aborted || m.machine.Stopping() {
		m.logFailure(e.err)
		m.tracker.moveOver(c, e.vb, e.err)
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

func (m *Mover) perform(c *actors.Context, effects []move.MoverEffect) {
	if m.Over {
		return
	}
	m.count(c.Clock().Now()) // counting must start before the first stream does
	var starts startMoves
	var proceeds proceedMoves
	for len(effects) > 0 {
		effect := effects[0]
		effects = effects[1:]
		// If a move has become unsafe, the effects that end the bucket's moves go to the front of
		// the queue, so that no other move starts or switches first.
		switch e := effect.(type) {
		case move.Start:
			starts, effects = append(starts, e.Plan), append(m.checkStart(c, e.Plan), effects...)
		case move.Proceed:
			proceeds, effects = append(proceeds, e.VB), append(m.checkSwitch(e.VB), effects...)
		case move.StopMove:
			c.Send(m.set, toMove{e.VB, moveStop{}})
		case move.AbortMove:
			c.Send(m.set, toMove{e.VB, moveAbort{}})
		case move.AnswerAbort:
			m.answerAbort(e)
		case move.CheckLater:
			c.SendAfter(e.After, checkDue{})
		case move.Progress:
			m.tracker.progress(c, e)
		case move.Over:
			if failed, ok := errors.AsType[*cluster.MoveError](e.Err); ok {
				m.announce(c, failed.VB, failed)
			}
			m.Err = e.Err
			m.End(c)
			return
		}
	}
	if len(proceeds) > 0 {
		c.Send(m.set, proceeds)
	}
	if len(starts) > 0 {
		c.Send(m.set, starts)
	}
}

// logEnd logs the end of the moves. It is called after a failure has been reported, so that the
// report does not wait for the log.
func (m *Mover) logEnd() {
	m.logFailure(m.Err)
	m.log.Info("mover_ended", "err", m.Err)
}

func (m *Mover) logFailure(err error) {
	if failed, ok := errors.AsType[*cluster.MoveError](err); ok {
		m.log.Info("move_failed", "vb", failed.VB, "step", string(failed.Step), "err", err)
	}
}

func (m *Mover) announce(c *actors.Context, vb uint16, err error) {
	m.Events.Publish(cluster.MoveEnded{Bucket: m.bucket, VB: vb, Err: err, At: c.Clock().Now()})
}

// checkStart announces a move, and makes sure that there is a process to run it. If there is none,
// or the move has become unsafe, checkStart fails the move, and returns the resulting effects.
func (m *Mover) checkStart(c *actors.Context, plan move.Plan) []move.MoverEffect {
	m.Events.Publish(cluster.MoveStarted{Bucket: m.bucket, VB: plan.VB, Old: plan.Old, New: plan.New, At: c.Clock().Now()})
	m.tracker.machine.Began(plan.VB, c.Clock().Now()) // published together with the first step, which follows at once
	err := m.recheck(plan)
	if err == nil && m.set == nil {
		env := moveEnv{m.Parts, m.bucket, m.token, c.Self(), semaphore.NewWeighted(maxSourceChecks)}
		m.set, err = c.StartLink(newSet(env), actors.WithKind("move"))
	}
	if err != nil {
		return m.refuse(plan, err)
	}
	return nil
}

// checkSwitch fails a move that has become unsafe while it waited for its switch, and returns the
// resulting effects.
func (m *Mover) checkSwitch(vb uint16) []move.MoverEffect {
	plan, _ := m.machine.InFlight(vb)
	if err := m.recheck(plan); err != nil {
		return m.refuse(plan, err)
	}
	return nil
}

func (m *Mover) refuse(plan move.Plan, err error) []move.MoverEffect {
	return m.machine.Failed(plan.VB, &cluster.MoveError{VB: plan.VB, From: plan.From, To: plan.Destination(), Err: err})
}

// End abandons the moves in progress, by stopping their process. The workers still finish the
// commands that they have already received.
func (m *Mover) End(c *actors.Context) {
	if m.Over {
		return
	}
	m.Over = true
	if m.unsubscribe != nil {
		m.unsubscribe()
	}
	for node := range m.counting {
		m.Router.Count(m.bucket, node, nil)
	}
	if m.set != nil {
		c.Exit(m.set, actors.Shutdown)
	}
}

// measure passes the traffic so far to the machine, which needs it for the throttle.
func (m *Mover) measure(c *actors.Context) {
	m.machine.Carried(m.tracker.transferredBytes()-m.carriedBefore, c.Clock().Now())
}

// applyThrottle applies the cluster's throttle to moves that have not started.
func (m *Mover) applyThrottle(c *actors.Context) {
	throttle := *m.Throttle.Load()
	m.machine.Throttle(settings.ThrottledLimits(throttle, m.Limits.Schedule), throttle.BytesPerSecond, c.Clock().Now())
}

// countInterval is how often [Mover.count] may update the set of vbuckets whose replication traffic
// is counted as move traffic. So a vbucket's traffic may still be counted for this long after its
// move has ended.
const countInterval = time.Second

// count tells the nodes which vbuckets they are to get new copies of, so that they can measure the
// bandwidth that the moves use. It does so at most once per [countInterval].
func (m *Mover) count(now time.Time) {
	if now.Sub(m.counted) < countInterval {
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
