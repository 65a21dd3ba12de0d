package rebalancer

import (
	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// moveOnly takes the place of the rebalancer, for tests that interrupt moves and nothing else.
type moveOnly struct {
	actors.Base
	*Parts
	work  *bucketWork
	mover *mover
	ended func(leftovers []string, err error)
}

// MoveOnly returns a process that moves the vbuckets of a bucket to its target, and does nothing before or afterwards. It calls ended with the result of
// the moves.
func MoveOnly(parts *Parts, doc store.BucketDoc, token workercmd.Token, ended func(leftovers []string, err error)) (actors.Process, error) {
	work := &bucketWork{Parts: parts, name: doc.Name, run: "r1", token: token, servers: doc.Servers}
	return &moveOnly{Parts: parts, work: work, ended: ended}, work.plan(doc)
}

func (b *moveOnly) Init(c *actors.Context) error {
	c.TrapExits()
	account := newAccount(b.Parts, b.work.run, NewRunState())
	account.report.Buckets = make([]cluster.BucketReport, 1)
	account.beginAccount(c)
	b.mover = newMover(b.Parts, &account, b.work.name, b.work.token, b.work.plans)
	b.ReplicationEvents.Forward(c.Self(), func(e dcp.Event) any { return replicationNews{e} })
	c.Continue(moveBegin{})
	return nil
}

func (b *moveOnly) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case moveBegin:
		b.mover.begin(c, false)
	case replicationNews:
		b.mover.hear(c, &abortMachine{bucket: b.work.name, moves: b.mover.machine, servers: b.work.servers}, m.event)
	default:
		b.mover.take(c, msg)
	}
	if b.mover.over {
		b.ended(b.mover.leftovers, b.mover.err)
		return actors.Normal
	}
	return nil
}

func (b *moveOnly) Terminate(c *actors.Context, _ error) { b.mover.end(c) }
