package bucketworker

import (
	"context"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/stack"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// process is the actor of a worker. Nothing else changes the vbucket states and inbound streams of
// its bucket on its node. Its [machine] decides which command may run when. Commands run outside
// the mailbox loop, so the worker always responds. After a restart, the worker only accepts reads,
// until a manager begins an epoch with [workercmd.Prepare].
type process struct {
	actors.Base
	worker

	machine machine
	lastID  int
	// callers has, for each command that is queued or running, the function that takes its answer.
	callers map[int]func(*actors.Context, workercmd.Answer)
	batches map[int]*batch
	// fence keeps the commands of an outdated manager from reaching the node. It is cancelled when
	// the manager goes away, or when a higher epoch begins. See [worker.run] for the effect on a
	// running command.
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
		id     int
		answer workercmd.Answer
	}
	replicationsSettled struct {
		epoch uint64
		err   error
	}
	graceOver struct{ epoch uint64 }
	// idleSince is the message with which [Pool.IdleSince] queries a worker.
	idleSince struct{}
	// lastPoll is the message with which [Pool.LastPoll] queries a worker.
	lastPoll struct{}
	// suspended says that the manager is gone.
	suspended struct{}
	// continued is the message that undoes [suspended]: the manager that went away is back.
	continued struct{}
	// replaced says that another manager has taken over.
	replaced struct{}
)

func newProcess(o Options, bucket, node string, r Replications) *process {
	return &process{
		callers: map[int]func(*actors.Context, workercmd.Answer){}, batches: map[int]*batch{},
		Options: o, bucket: bucket, node: node, replications: r, log: o.Log.With("part", "agent", "bucket", bucket, "node", node),
	}
}

// Init opens the worker's own connections. They close with it, which ends any request that it still
// had in flight.
func (p *process) Init(c *actors.Context) error {
	connections := make([]engineconn.KV, 2+persistenceConnections)
	for i := range connections {
		connection, err := p.Dial(p.node, p.bucket)
		if err != nil {
			return err
		}
		connections[i] = connection
		engineconn.CloseWith(c, connection) // closes it when the worker ends
	}
	p.nodes = nodeConnections{main: connections[0], files: newDownloads(connections[1]), persistence: newPersistenceWaits(connections[2:])}
	p.fence, p.endFence = context.WithCancelCause(c.Ctx())
	c.Go(func(ctx context.Context) any {
		p.nodes.persistence.poll(ctx, p.readPersisted)
		return nil
	})
	if p.PollsProducers {
		c.Go(func(ctx context.Context) any {
			p.pollProducers(ctx)
			return nil
		})
	}
	return nil
}

func (p *process) HandleCast(c *actors.Context, msg any) error {
	switch msg.(type) {
	case suspended:
		p.newFence(c, dcp.ErrSuspended)
		p.perform(c, p.machine.suspend())
	case continued:
		p.machine.resume()
	case replaced:
		p.machine.replace()
	default:
		return p.Base.HandleCast(c, msg)
	}
	return nil
}

func (p *process) newFence(c *actors.Context, reason error) {
	p.endFence(reason)
	p.fence, p.endFence = context.WithCancelCause(c.Ctx())
}

func (p *process) HandleCall(c *actors.Context, from actors.From, msg any) error {
	switch m := msg.(type) {
	case idleSince:
		from.Reply(p.idle.idleSince(c.Clock().Now()))
	case lastPoll:
		from.Reply(p.lastPoll.Load())
	case workercmd.Batch:
		p.handleBatch(c, from, m)
	case workercmd.Command:
		p.start(c, m, func(_ *actors.Context, answer workercmd.Answer) { from.Reply(answer) })
	default:
		return p.Base.HandleCall(c, from, msg)
	}
	return nil
}

// start starts or queues a command. The function reply is called once, in the mailbox loop.
func (p *process) start(c *actors.Context, command workercmd.Command, reply func(*actors.Context, workercmd.Answer)) {
	p.lastID++
	id := p.lastID
	p.callers[id] = reply
	switch m := command.(type) {
	case workercmd.Prepare:
		p.perform(c, p.machine.prepare(id, m.Epoch))
	case workercmd.Change:
		p.perform(c, p.machine.submit(id, m))
	default:
		c.Go(func(ctx context.Context) any {
			stack.Grow()
			value, err := p.read(ctx, m)
			return readEnded{id, workercmd.Answer{Value: value, Err: err}}
		})
	}
}

func (p *process) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case commandEnded:
		p.answer(c, m.id, m.answer)
		p.perform(c, p.machine.handleCommandEnd(m.id))
	case readEnded:
		p.answer(c, m.id, m.answer)
	case patienceOver:
		m.batch.isDue = len(m.batch.results) > 0
		p.deliver(m.batch)
	case replicationsSettled:
		p.perform(c, p.machine.handleReplicationsSettled(m.epoch, m.err))
	case graceOver:
		p.perform(c, p.machine.graceOver(m.epoch))
	default:
		return p.Base.HandleInfo(c, msg)
	}
	return nil
}

func (p *process) answer(c *actors.Context, id int, answer workercmd.Answer) {
	reply := p.callers[id]
	delete(p.callers, id)
	reply(c, answer)
}

func (p *process) perform(c *actors.Context, effects []effect) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case runCommand:
			fence := p.fence
			c.Go(func(ctx context.Context) any {
				stack.Grow()
				value, err := p.run(ctx, fence, e.Command)
				return commandEnded{e.ID, workercmd.Answer{Value: value, Err: err}}
			})
		case answerCaller:
			p.answer(c, e.ID, workercmd.Answer{Err: e.Err})
		case settleReplications:
			p.newFence(c, dcp.ErrSuperseded)
			p.forgetBatches(e.Epoch)
			p.log.Debug("agent_preparing", "epoch", e.Epoch)
			c.Go(func(ctx context.Context) any {
				defer p.idle.noteCommand()() // so that repairs and failovers always begin with a full reading
				// Cancel all pending waits for persistence, because a wait that the node never
				// answers would block later ones. Nobody needs these waits any more: they belong to
				// earlier epochs, and their callers have either gone or will ask again.
				p.nodes.persistence.reset()
				return replicationsSettled{e.Epoch, p.replications.Prepare(ctx, e.Epoch)}
			})
		case armGrace:
			c.SendAfter(p.Limits.Grace, graceOver{e.Epoch})
		case resetNode:
			p.log.Warn("agent_reset_node", "err", "commands of an older epoch were not answered")
			c.Go(func(context.Context) any {
				p.nodes.main.Reset()
				p.nodes.files.conn.Reset()
				return nil
			})
		case nowServing:
			p.first.forget()
			p.log.Debug("agent_prepared", "epoch", e.Epoch)
		}
	}
}
