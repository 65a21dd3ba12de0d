package rebalancer

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// moveEnv is common to all moves of a bucket.
type moveEnv struct {
	*Parts
	bucket string
	token  workercmd.Token
	// parent is the rebalancer.
	parent *actors.PID
	// sourceChecks limits how many moves run [runningMove.checkSource] at once.
	sourceChecks *semaphore.Weighted
}

// runningMove is a vbucket move in progress. It manages the move's timers and reports its progress.
// It runs in the bucket's [setProcess].
type runningMove struct {
	moveEnv
	plan    move.Plan
	machine *move.Machine
	log     *slog.Logger
	timers  timers
	// step is the current step, since is when it began.
	step  cluster.Step
	since time.Time
	// advanced is when the move last made progress.
	advanced time.Time
	// recorded is nil until [setProcess.recordSources] is called for the move.
	recorded *recording
	// These functions let the compactor go on with the vbucket, and with the nodes whose disks the
	// move has waited for. The latter is nil until the move waits for disks.
	releaseVBucket, releaseNodes func()
}

// timerSlot identifies a move's timer by its kind and node. A move has at most one timer in each
// slot: setting a timer stops the previous one in that slot, even if an earlier step of the move
// had set that one.
type timerSlot struct {
	kind move.TimerKind
	node string
}

type timers map[timerSlot]actors.Timer

func (t timers) set(c *actors.Context, e move.SetTimer, due any) {
	slot := timerSlot{e.Timer.Kind, e.Timer.Node}
	t[slot].Stop()
	t[slot] = c.SendAfter(e.After, due)
}

// timerDue is the message that a timer sends when it fires.
type timerDue struct {
	timer move.Timer
	at    time.Time
}

// The messages between a rebalancer and its moves.
type (
	// toMove wraps an event for [runningMove.handleEvent] with the move that it is for.
	toMove struct {
		vb    uint16
		event any
	}
	// copiesWanted is sent by a move that seems to have stalled. It asks the mover to query the
	// given nodes for the state of their copies. Each node's reply goes to all moves of the bucket,
	// in a copiesRead message.
	copiesWanted struct{ nodes []string }
	copiesRead   struct {
		bucket, node string
		copies       map[uint16]workercmd.Copy
	}
	moveProceed     struct{}
	moveStop        struct{}
	moveAbort       struct{}
	moveStreamEnded struct{ event dcp.StreamEnded }
	// movesSwitched has the vbuckets whose new chains have just been stored.
	movesSwitched  []uint16
	backfillDone   struct{ vb uint16 }
	moveAwaitsDisk struct{ vb uint16 }
	// moveReady means that a move waits for permission to switch. It is refused if err is set.
	moveReady struct {
		vb  uint16
		err error
	}
	// moveAbortRefused means that a move can't be aborted any more, because its switch to the new
	// chain has begun.
	moveAbortRefused struct{ vb uint16 }
	moveEnded        struct {
		vb        uint16
		err       error
		leftovers []string
	}
)

func beginMove(c *actors.Context, env moveEnv, plan move.Plan, machine *move.Machine) *runningMove {
	m := &runningMove{
		moveEnv: env, plan: plan, machine: machine, timers: timers{},
		log:            env.Log.With("part", "move", "bucket", env.bucket, "vb", plan.VB, "epoch", env.token.Epoch),
		releaseVBucket: env.Compactor.Hold(c.Ctx(), env.bucket, plan.VB),
	}
	m.log.Debug("move_started", "producer", plan.From, "consumer", plan.Destination(), "old", plan.Old, "new", plan.New)
	return m
}

// handleEvent handles every event except a worker's answer, and returns the machine's effects.
func (m *runningMove) handleEvent(c *actors.Context, event any) []move.Effect {
	switch msg := event.(type) {
	case waitReportsDue:
		c.Send(m.parent, moveWaits{m.plan.VB, m.machine.WaitsFor(), m.machine.Missing()})
		if nodes := m.machine.WantsCopies(); len(nodes) > 0 && c.Clock().Now().Sub(m.advanced) >= stall.Interval {
			c.Send(m.parent, copiesWanted{nodes})
		}
	case copiesRead:
		return m.machine.CopiesRead(msg.node, msg.copies)
	case timerDue:
		return m.machine.Fired(msg.timer, c.Clock().Now().Sub(msg.at))
	case moveStreamEnded:
		e := msg.event
		return m.machine.StreamEnded(e.Producer, e.Consumer, &dcp.StreamEndedError{VB: e.VB, Reason: e.Reason})
	case moveAbort:
		effects, possible := m.machine.Abort()
		if !possible {
			c.Send(m.parent, moveAbortRefused{m.plan.VB})
		}
		return effects
	case moveProceed:
		return m.machine.Proceed()
	case moveStop:
		return m.machine.Stop()
	}
	return nil
}

// apply carries out an effect, and reports whether it was the move's last.
func (m *runningMove) apply(c *actors.Context, effect move.Effect) (finished bool) {
	switch e := effect.(type) {
	case move.Began:
		m.announceStep(c, e.Step)
	case move.Downloading:
		c.Send(m.parent, moveDownloads{m.plan.VB})
	case move.Copied:
		if e.Failure != "" {
			m.log.Warn("files_not_copied", "node", e.Node, "err", e.Failure, "instead", "DCP")
		}
		c.Send(m.parent, moveCopied{m.plan.VB, e})
	case move.BackfillDone:
		c.Send(m.parent, backfillDone{m.plan.VB})
	case move.AwaitsDisk:
		if m.releaseNodes == nil {
			m.releaseNodes = m.Compactor.HoldNodes(c.Ctx(), m.plan.Persisting())
		}
		c.Send(m.parent, moveAwaitsDisk{m.plan.VB})
	case move.Ready:
		m.reportReady(c)
	case move.SetTimer:
		now := c.Clock().Now()
		if e.Timer.Kind == move.Watchdog {
			m.advanced = now
		}
		m.timers.set(c, e, toMove{m.plan.VB, timerDue{e.Timer, now.Add(e.After)}})
	case move.Finished:
		m.finish(c, e)
		return true
	}
	return false
}

// announceStep announces a step, or the end of the move if step is empty.
func (m *runningMove) announceStep(c *actors.Context, step cluster.Step) {
	now := c.Clock().Now()
	event := cluster.MoveStepped{
		Bucket: m.bucket, VB: m.plan.VB, From: m.plan.From, To: m.plan.To, Build: m.plan.Build,
		Step: step, Previous: m.step, At: now,
	}
	if m.step != "" {
		event.Took = now.Sub(m.since)
	}
	m.step, m.since = step, now
	if step != "" {
		m.log.Debug("move_step", "step", string(step))
		c.Send(m.parent, moveStepped{m.plan.VB, step, m.machine.WaitsFor(), now})
	}
	m.Events.Publish(event)
}

func (m *runningMove) finish(c *actors.Context, e move.Finished) {
	for _, timer := range m.timers {
		timer.Stop()
	}
	m.releaseVBucket()
	if m.releaseNodes != nil {
		m.releaseNodes()
	}
	ended := moveEnded{vb: m.plan.VB}
	if e.Failure != nil {
		ended.err = moveError(m.plan, *e.Failure)
	}
	for _, left := range e.Leftovers {
		cause := left.Err
		if left.Why == move.Stuck {
			cause = moveCause(m.plan, left)
		}
		ended.leftovers = append(ended.leftovers, fmt.Sprintf("vb %d: %v", m.plan.VB, &cluster.NodeError{Node: left.Node, Err: cause}))
	}
	m.announceStep(c, "")
	if e.Failure == nil {
		m.log.Debug("move_done", "leftovers", len(e.Leftovers))
	}
	c.Send(m.parent, ended)
}

// Progress messages from moves.
type (
	// moveStepped is sent by a move each time it begins a step.
	moveStepped struct {
		vb      uint16
		step    cluster.Step
		waiting string
		at      time.Time
	}
	moveDownloads struct{ vb uint16 }
	moveCopied    struct {
		vb uint16
		move.Copied
	}
	// moveWaits is sent regularly, and says what the move's current step is waiting for.
	moveWaits struct {
		vb      uint16
		waiting string
		// missing is how many documents the new copies lack, by node.
		missing map[string]uint64
	}
)

func verificationOf(v cluster.Verification) move.Verify {
	switch v {
	case cluster.VerifySeqnos:
		return move.VerifySeqnos
	case cluster.VerifyData:
		return move.VerifyData
	}
	return move.VerifyNothing
}

// moveError converts the failure of a move into the error that users see.
func moveError(p move.Plan, f move.Failure) *cluster.MoveError {
	return &cluster.MoveError{VB: p.VB, From: p.From, To: p.Destination(), Step: f.Step, Err: moveCause(p, f)}
}

func moveCause(p move.Plan, f move.Failure) error {
	switch f.Why {
	case move.Unanswered:
		return &cluster.StepUnanswered{VB: p.VB, Step: f.Step, WaitedFor: f.Detail, Err: f.Err}
	case move.Stuck:
		return &cluster.StepTimeout{VB: p.VB, Step: f.Step, WaitedFor: f.Detail, Limit: f.After}
	case move.StreamLost:
		return &cluster.StreamLost{Producer: p.From, Consumer: f.Node, Err: f.Err}
	case move.NoBackfill:
		return &cluster.EstimateError{Producer: p.From, Consumer: f.Node, Status: f.Detail, Waited: f.After}
	case move.Different:
		return &cluster.VerifyError{VB: p.VB, Active: p.From, Copied: f.Node, Why: f.Detail}
	case move.NoMemory:
		return &cluster.NodeError{Node: f.Node, Err: fmt.Errorf("still refuses streams after %v, probably for lack of memory: "+
			"above 96 %% of a bucket's quota, an engine only gives streams to the user @ns_server; "+
			"raise the quota, or log in as that user: %w", f.After, f.Err)}
	case move.Stopped:
		return cluster.ErrStopped
	case move.Aborted:
		return cluster.ErrMoveAborted
	}
	var replication *dcp.ReplicationError
	if f.Node == "" || errors.As(f.Err, &replication) { // a replication names both of its nodes
		return f.Err
	}
	return &cluster.NodeError{Node: f.Node, Err: f.Err}
}
