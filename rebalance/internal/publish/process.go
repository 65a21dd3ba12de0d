package publish

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
)

// Children describes the publisher's processes.
func (p *Publisher) Children() []supervisor.ChildSpec {
	worker := func(id string, start func() actors.Process) supervisor.ChildSpec {
		return supervisor.Worker(id, start, actors.WithName(id), actors.WithKind(id))
	}
	return []supervisor.ChildSpec{
		worker(processName, func() actors.Process { return newProcess(p) }),
		worker(announcerName, func() actors.Process { return &announcer{publisher: p} }),
	}
}

// process is the actor that sends all buckets' maps to their nodes. It does the I/O, and its
// [machine] makes the decisions. If a map changes several times while it is being sent, those
// changes go out together in the next map. The list of nodes is treated as the map of a bucket with
// an empty name.
type process struct {
	actors.Base
	publisher *Publisher
	log       *slog.Logger
	machine   *machine

	lastID  int
	callers map[int]actors.From
	// attempts has functions that cancel the last attempt on each node.
	attempts map[target]context.CancelFunc
	// dead has the error of each node that was known to be dead when an attempt failed.
	dead map[string]error
	// listRevision is the revision of the newest list of nodes.
	listRevision int64
}

// The messages of the process.
type (
	mapRead struct {
		bucket string
		ready  config
		err    error
	}
	mapSent struct {
		to       target
		revision int64
		err      error
	}
)

func newProcess(p *Publisher) *process {
	return &process{
		publisher: p, log: p.log(processName), machine: newMachine(minBatchDelay),
		callers: map[int]actors.From{}, attempts: map[target]context.CancelFunc{},
		dead: map[string]error{},
	}
}

func (p *process) HandleCall(c *actors.Context, from actors.From, msg any) error {
	m, ok := msg.(changed)
	if !ok {
		return p.Base.HandleCall(c, from, msg)
	}
	p.lastID++
	p.callers[p.lastID] = from
	p.perform(c, p.machine.awaitPublished(p.lastID, m.bucket))
	return nil
}

func (p *process) HandleCast(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case changed:
		p.perform(c, p.machine.handleMapChange(m.bucket))
	case replicaAdded:
		p.perform(c, p.machine.handleReplicaAdded(m.bucket))
	case admissionChanged:
		p.perform(c, p.machine.handleAdmissionChanged())
	case returned:
		delete(p.dead, m.node)
		p.perform(c, p.machine.handleConfigLost(m.bucket, m.node))
	case moved:
		delete(p.dead, m.node)
		for to := range p.attempts {
			if to.node == m.node {
				p.drop(to)
			}
		}
	default:
		return p.Base.HandleCast(c, msg)
	}
	return nil
}

func (p *process) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case mapRead:
		if m.err != nil && !errors.Is(m.err, store.ErrNotFound) {
			p.log.Warn("map_not_read", "bucket", m.bucket, "err", m.err)
		}
		if m.bucket == NodeList && m.err == nil && m.ready.revision > p.listRevision {
			p.listRevision = m.ready.revision
			p.publisher.System.Whereis(announcerName).Send(listChanged{})
		}
		p.perform(c, p.machine.mapRead(m.bucket, m.ready, m.err))
	case mapSent:
		switch {
		case m.err == nil:
			delete(p.dead, m.to.node)
			p.log.Debug("map_published", "bucket", m.to.bucket, "node", m.to.node, "revision", m.revision)
		case p.stillDead(m.to.node):
		case p.publisher.Gone(m.to.node): // no warning: the node's death has already been reported
			p.dead[m.to.node] = m.err
			p.log.Info("map_not_published", "bucket", m.to.bucket, "node", m.to.node, "err", m.err)
		case m.to.bucket == NodeList && slices.Contains(p.publisher.listing.newest().unlisted, m.to.node):
			p.log.Debug("map_not_published", "bucket", m.to.bucket, "node", m.to.node, "err", m.err)
		default:
			p.log.Warn("map_not_published", "bucket", m.to.bucket, "node", m.to.node, "err", m.err)
		}
		p.perform(c, p.machine.handleMapSent(m.to, m.revision, m.err))
	case rereadDue:
		p.perform(c, p.machine.reread(m.bucket))
	case batchDue:
		p.perform(c, p.machine.batchDue(m.bucket))
	case deferredDue:
		p.perform(c, p.machine.handleDeferredDue(m.bucket))
	case deliveryDue:
		p.perform(c, p.machine.deliveryDue(m.to, m.timer))
	default:
		return p.Base.HandleInfo(c, msg)
	}
	return nil
}

func (p *process) perform(c *actors.Context, effects []effect) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case readMap:
			c.Go(func(ctx context.Context) any {
				ready, err := p.publisher.read(ctx, e.Bucket)
				return mapRead{e.Bucket, ready, err}
			})
		case arm:
			c.SendAfter(e.After, e.Due)
		case sendMap:
			p.send(c, e.To, e.Map)
		case dropDelivery:
			p.drop(e.To)
		case answer:
			p.answer(e.ID, e.Err)
		}
	}
}

// drop cancels the request that is sending a configuration to a node, if one is in progress.
func (p *process) drop(to target) {
	if end := p.attempts[to]; end != nil {
		end()
		delete(p.attempts, to)
	}
}

func (p *process) answer(id int, err error) {
	from := p.callers[id]
	delete(p.callers, id)
	if err != nil {
		from.Fail(err)
		return
	}
	from.Reply(nil)
}

func (p *process) stillDead(node string) bool { return p.dead[node] != nil && p.publisher.Gone(node) }

// send starts an attempt to send a configuration to a node.
//
// If an earlier attempt has failed and the node is still known to be dead, the attempt fails at
// once, without contacting the node. But the node is contacted if a caller is waiting, because the
// caller may have learnt before the health checks that the node is back.
func (p *process) send(c *actors.Context, to target, ready config) {
	if p.stillDead(to.node) && len(p.callers) == 0 {
		p.perform(c, p.machine.handleMapSent(to, ready.revision, p.dead[to.node]))
		return
	}
	attempt, end := context.WithTimeout(c.Ctx(), AttemptLimit)
	p.attempts[to] = end
	c.Go(func(context.Context) any {
		defer end()
		done, err := p.publisher.Locks.Take(attempt, to.bucket, to.node)
		if err == nil {
			defer done()
			err = p.publisher.deliver(attempt, to, false, ready)
		}
		return mapSent{to, ready.revision, err}
	})
}
