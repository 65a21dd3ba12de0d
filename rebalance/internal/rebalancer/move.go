package rebalancer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// moveProcess moves one vbucket, as its machine decides. It is linked to the rebalancer. If it dies, the workers still finish the commands
// that they have received.
type moveProcess struct {
	actors.Base
	*Parts
	bucket string
	plan   move.Plan
	epoch  uint64
	// parent is the rebalancer.
	parent  *actors.PID
	machine *move.Machine
	log     *slog.Logger
	timers  map[timerSlot]actors.Timer
	// step is the current step, since is when it began.
	step  cluster.Step
	since time.Time
	// advanced is when the move last made progress.
	advanced time.Time
}

// timerSlot is the key of a timer. A new timer replaces the one with the same key, which may be from an earlier step.
type timerSlot struct {
	kind move.TimerKind
	node string
}

// timerDue is the message that a timer sends when it fires.
type timerDue struct {
	timer move.Timer
	at    time.Time
}

// requestBackstop is longer than any watchdog, so that the machine times out first, and can name the node that did not answer.
const requestBackstop = time.Hour

// waitReportInterval is how often a move reports what it waits for.
const waitReportInterval = time.Second

// The messages between a rebalancer and its moves.
type (
	// copiesWanted asks for a poll of the nodes' copies, because a move sees no progress. All moves of the bucket get the answers, as copiesRead.
	copiesWanted struct{ nodes []string }
	copiesRead   struct {
		bucket, node string
		copies       map[uint16]workercmd.Copy
	}
	moveBegin       struct{}
	waitReportDue   struct{}
	moveStop        struct{}
	moveAbort       struct{}
	moveStreamEnded struct{ event dcp.StreamEnded }
	moveCommitted   struct {
		id  int
		err error
	}
	backfillDone struct{ vb uint16 }
	// moveAbortRefused means that the switch has begun.
	moveAbortRefused struct{ vb uint16 }
	moveEnded        struct {
		vb        uint16
		err       error
		leftovers []string
	}
)

func newMove(parts *Parts, bucket string, plan move.Plan, token workercmd.Token, parent *actors.PID) *moveProcess {
	return &moveProcess{
		Parts: parts, bucket: bucket, plan: plan, epoch: token.Epoch, parent: parent,
		machine: move.New(plan, token, move.Limits(parts.Limits.Move), verificationOf(parts.Settings.Load().Verify)),
		log:     parts.Log.With("part", "move", "bucket", bucket, "vb", plan.VB, "epoch", token.Epoch),
		timers:  map[timerSlot]actors.Timer{},
	}
}

func (m *moveProcess) Init(c *actors.Context) error {
	m.Compactor.Hold(c.Ctx(), m.bucket, m.plan.VB)
	c.Continue(moveBegin{})
	return nil
}

func (m *moveProcess) HandleInfo(c *actors.Context, msg any) error {
	switch msg := msg.(type) {
	case moveBegin:
		m.log.Debug("move_started", "producer", m.plan.From, "consumer", m.plan.Destination(), "old", m.plan.Old, "new", m.plan.New)
		c.SendAfter(waitReportInterval, waitReportDue{})
		return m.perform(c, m.machine.Begin())
	case waitReportDue:
		c.SendAfter(waitReportInterval, waitReportDue{})
		c.Send(m.parent, moveWaits{m.plan.VB, m.machine.WaitsFor(), m.machine.Missing()})
		if nodes := m.machine.WantsCopies(); len(nodes) > 0 && c.Clock().Now().Sub(m.advanced) >= stall.Interval {
			c.Send(m.parent, copiesWanted{nodes})
		}
	case copiesRead:
		return m.perform(c, m.machine.CopiesRead(msg.node, msg.copies))
	case actors.Response:
		id, _ := msg.Tag.(int)
		value, err := responseOf(msg)
		return m.perform(c, m.machine.Answered(id, value, err))
	case moveCommitted:
		return m.perform(c, m.machine.Answered(msg.id, nil, msg.err))
	case timerDue:
		return m.perform(c, m.machine.Fired(msg.timer, c.Clock().Now().Sub(msg.at)))
	case moveStreamEnded:
		e := msg.event
		cause := &dcp.StreamEndedError{VB: e.VB, Reason: e.Reason}
		return m.perform(c, m.machine.StreamEnded(e.Producer, e.Consumer, cause))
	case moveAbort:
		effects, possible := m.machine.Abort()
		if !possible {
			c.Send(m.parent, moveAbortRefused{m.plan.VB})
		}
		return m.perform(c, effects)
	case moveStop:
		return m.perform(c, m.machine.Stop())
	default:
		return m.Base.HandleInfo(c, msg)
	}
	return nil
}

// responseOf unwraps a worker's answer.
func responseOf(r actors.Response) (any, error) {
	if r.Err != nil {
		return nil, r.Err
	}
	answer, ok := r.Value.(workercmd.Answer)
	if !ok {
		return nil, engineconn.ErrWrongAnswer
	}
	return answer.Value, nodes.PublicError(answer.Err)
}

func (m *moveProcess) perform(c *actors.Context, effects []move.Effect) error {
	for _, effect := range effects {
		switch e := effect.(type) {
		case move.Began:
			m.stepped(c, e.Step)
		case move.Ask:
			command := e.Command
			if e.Next != nil {
				command = workercmd.Ahead{Command: e.Command, Next: e.Next}
			}
			c.Request(m.Router.Worker(m.bucket, e.Node), requestBackstop, command, e.ID)
		case move.Commit:
			m.commit(c, e.ID)
		case move.Downloading:
			c.Send(m.parent, moveDownloads{m.plan.VB})
		case move.Copied:
			if e.Failure != "" {
				m.log.Warn("files_not_copied", "node", e.Node, "err", e.Failure, "instead", "DCP")
			}
			c.Send(m.parent, moveCopied{m.plan.VB, e})
		case move.BackfillDone:
			c.Send(m.parent, backfillDone{m.plan.VB})
		case move.SetTimer:
			if e.Timer.Kind == move.Watchdog {
				m.advanced = c.Clock().Now()
			}
			slot := timerSlot{e.Timer.Kind, e.Timer.Node}
			m.timers[slot].Stop()
			m.timers[slot] = c.SendAfter(e.After, timerDue{e.Timer, c.Clock().Now().Add(e.After)})
		case move.Finished:
			return m.finish(c, e)
		}
	}
	return nil
}

// stepped announces a step, or the end of the move if step is empty.
func (m *moveProcess) stepped(c *actors.Context, step cluster.Step) {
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

// commit writes the new chain into the map and has it published.
func (m *moveProcess) commit(c *actors.Context, id int) {
	change := store.ChainChange{VB: int(m.plan.VB), Old: m.plan.Old, New: m.plan.New}
	buckets, janitor, log, bucket, epoch := m.Buckets, m.Janitor, m.log, m.bucket, m.epoch
	publish := buckets.Changed
	if !m.plan.MovesActive() && len(m.plan.Drop) == 0 {
		publish = buckets.Publisher.ReplicaAdded
	}
	c.Go(func(ctx context.Context) any {
		err := buckets.UpdateChains(ctx, bucket, epoch, change)
		if err == nil {
			publish(bucket)
			if err := janitor.Moved(ctx, bucket, uint16(change.VB), change.New); err != nil { // not fatal: the map is authoritative
				log.Info("gaps_not_stored", "err", err)
			}
		}
		return moveCommitted{id, err}
	})
}

func (m *moveProcess) finish(c *actors.Context, e move.Finished) error {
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
	m.stepped(c, "")
	if e.Failure == nil {
		m.log.Debug("move_done", "leftovers", len(e.Leftovers))
	}
	c.Send(m.parent, ended)
	return actors.Normal
}

// Progress messages from moves.
type (
	// moveStepped is sent by a move at each step, moveWaits regularly while it waits.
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
			"above 96 %% of a bucket's quota, an engine only gives streams to the user @ns_server; raise the quota, or log in as that user: %w", f.After, f.Err)}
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
