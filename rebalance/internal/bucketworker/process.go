package bucketworker

import (
	"context"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/stack"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// process is a worker. Nothing else changes the vbucket states and inbound streams of its bucket on its node. Its [machine] decides what may run when. The
// work runs outside the mailbox loop, so the worker always responds. After a restart it only answers reads until it is prepared.
type process struct {
	actors.Base
	worker

	machine machine
	lastID  int
	callers map[int]actors.From
	// fence ends when a higher epoch begins or the manager is gone. Requests that have not been sent to a node by then are dropped.
	fence    context.Context
	endFence context.CancelCauseFunc
}

// The worker's own messages.
type (
	commandEnded struct {
		id     int
		answer workercmd.Answer
	}
	readEnded struct {
		from   actors.From
		answer workercmd.Answer
	}
	replicationsSettled struct {
		epoch uint64
		err   error
	}
	graceOver struct{ epoch uint64 }
	// idleSince is the call of [Pool.IdleSince].
	idleSince struct{}
	// suspended says that the manager is gone.
	suspended struct{}
	// continued says that the same manager is back.
	continued struct{}
	// replaced says that another manager has taken over.
	replaced struct{}
)

func newProcess(o Options, bucket, node string, r Replications) *process {
	return &process{callers: map[int]actors.From{}, worker: worker{
		Options: o, bucket: bucket, node: node, replications: r, log: o.Log.With("part", "agent", "bucket", bucket, "node", node),
	}}
}

// Init opens the worker's own connections. They close with it, which ends any request that it still had in flight.
func (a *process) Init(c *actors.Context) error {
	connections := make([]engineconn.KV, 2+persistenceConnections)
	for i := range connections {
		connection, err := a.Dial(a.node, a.bucket)
		if err != nil {
			return err
		}
		connections[i] = connection
		engineconn.CloseWith(c, connection) // not before the worker's end
	}
	a.nodes = nodeConnections{main: connections[0], files: newDownloads(connections[1]), persistence: newPersistenceWaits(connections[2:])}
	a.fence, a.endFence = context.WithCancelCause(c.Ctx())
	if a.PollsProducers {
		c.Go(func(ctx context.Context) any {
			a.pollProducers(ctx)
			return nil
		})
	}
	return nil
}

func (a *process) HandleCast(c *actors.Context, msg any) error {
	switch msg.(type) {
	case suspended:
		a.newFence(c, dcp.ErrSuspended)
		a.perform(c, a.machine.suspend())
	case continued:
		a.machine.resume()
	case replaced:
		a.machine.replace()
	default:
		return a.Base.HandleCast(c, msg)
	}
	return nil
}

func (a *process) newFence(c *actors.Context, reason error) {
	a.endFence(reason)
	a.fence, a.endFence = context.WithCancelCause(c.Ctx())
}

func (a *process) HandleCall(c *actors.Context, from actors.From, msg any) error {
	switch m := msg.(type) {
	case idleSince:
		from.Reply(a.idle.idleSince(c.Clock().Now()))
	case workercmd.Ahead: // starting the next command early saves nothing in the same process
		return a.HandleCall(c, from, m.Command)
	case workercmd.Prepare:
		a.perform(c, a.machine.prepare(a.remember(from), m.Epoch))
	case workercmd.Change:
		a.perform(c, a.machine.submit(a.remember(from), m))
	case workercmd.Command:
		c.Go(func(ctx context.Context) any {
			stack.Grow()
			value, err := a.read(ctx, m)
			return readEnded{from, workercmd.Answer{Value: value, Err: err}}
		})
	default:
		return a.Base.HandleCall(c, from, msg)
	}
	return nil
}

func (a *process) remember(from actors.From) int {
	a.lastID++
	a.callers[a.lastID] = from
	return a.lastID
}

func (a *process) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case commandEnded:
		a.answer(m.id, m.answer)
		a.perform(c, a.machine.ended(m.id))
	case readEnded:
		m.from.Reply(m.answer)
	case replicationsSettled:
		a.perform(c, a.machine.replicationsSettled(m.epoch, m.err))
	case graceOver:
		a.perform(c, a.machine.graceOver(m.epoch))
	default:
		return a.Base.HandleInfo(c, msg)
	}
	return nil
}

func (a *process) answer(id int, answer workercmd.Answer) {
	a.callers[id].Reply(answer)
	delete(a.callers, id)
}

func (a *process) perform(c *actors.Context, effects []effect) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case runCommand:
			fence := a.fence
			c.Go(func(ctx context.Context) any {
				stack.Grow()
				value, err := a.run(ctx, fence, e.Command)
				return commandEnded{e.ID, workercmd.Answer{Value: value, Err: err}}
			})
		case answerCaller:
			a.answer(e.ID, workercmd.Answer{Err: e.Err})
		case settleReplications:
			a.newFence(c, dcp.ErrSuperseded)
			a.log.Debug("agent_preparing", "epoch", e.Epoch)
			c.Go(func(ctx context.Context) any {
				defer a.idle.command()() // so that repairs and failovers always begin with a full reading
				// Callers from older epochs have gone or will ask again. A persistence wait that the node never answers would block all others.
				a.nodes.persistence.reset()
				return replicationsSettled{e.Epoch, a.replications.Prepare(ctx, e.Epoch)}
			})
		case armGrace:
			c.SendAfter(a.Limits.Grace, graceOver{e.Epoch})
		case resetNode:
			a.log.Warn("agent_reset_node", "err", "commands of an older epoch were not answered")
			c.Go(func(context.Context) any {
				a.nodes.main.Reset()
				a.nodes.files.conn.Reset()
				return nil
			})
		case nowServing:
			a.first.forget()
			a.log.Debug("agent_prepared", "epoch", e.Epoch)
		}
	}
}
