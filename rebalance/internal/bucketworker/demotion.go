package bucketworker

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/supervisor"
)

// A node that was failed over while it hung still has active copies. They must be demoted as soon
// as the node responds, before clients write much to them, so the node's agent keeps retrying the
// demotion.

// Demotion is the progress of [Pool.Demote].
type Demotion struct {
	// Active lists the copies that were active before the demotion.
	Active []uint16
	// Trying means that some copies may still be active, and the pool is still trying to demote
	// them.
	Trying bool
}

const (
	// demoteWait is how long [Pool.Demote] waits for the node by default. It is shorter than the
	// time for which a manager waits for the agent's answer.
	demoteWait = 1500 * time.Millisecond
	// demoteTimeout is the timeout of one attempt, demoteInterval the time between two.
	demoteTimeout  = 10 * time.Second
	demoteInterval = 200 * time.Millisecond
)

// Demote sets a node's active copies of the given vbuckets to the dead state, after other nodes
// have taken them over. It first stops the bucket's supervision tree for that node, and all streams
// into the node, because a takeover still in progress could make a copy active again.
//
// If the node doesn't answer within the given duration, Demote returns, but keeps trying in the
// background. These attempts stop when Demote is called again, the supervision tree is started
// again, or the manager is gone.
func (p *Pool) Demote(ctx context.Context, bucket, node string, vbs []uint16, wait time.Duration) (Demotion, error) {
	d, err := p.startDemotion(ctx, bucket, node, vbs)
	if err != nil {
		return Demotion{}, err
	}
	select {
	case <-d.done:
		return Demotion{Active: d.active}, d.err
	case <-time.After(cmp.Or(wait, demoteWait)):
	case <-ctx.Done():
	}
	return Demotion{Trying: true}, nil
}

// startDemotion replaces the worker, or an earlier demotion, with a new demotion.
func (p *Pool) startDemotion(ctx context.Context, bucket, node string, vbs []uint16) (*demotion, error) {
	release, err := p.demoting.Take(ctx, bucket, node)
	if err != nil {
		return nil, err
	}
	defer release()
	ended := p.endDemotion(ctx, bucket, node)
	_, err = p.Stop(ctx, bucket, node)
	if err := errors.Join(ended, err); err != nil {
		return nil, err
	}
	_, replications, err := p.Replicate(bucket, node, p.Settings)
	if err != nil {
		return nil, err
	}
	d := &demotion{pool: p, bucket: bucket, node: node, vbs: vbs, replications: replications, done: make(chan struct{}), callerErr: ctx.Err}
	spec := supervisor.Worker(demotionName(bucket, node), func() actors.Process { return d },
		actors.WithName(demotionName(bucket, node)), actors.WithKind("demotion"))
	spec.Restart = supervisor.Temporary
	p.mu.Lock()
	p.demotions[demotionName(bucket, node)] = true // registered before it starts, so that endDemotion finds it
	p.mu.Unlock()
	_, err = supervisor.StartChild(ctx, p.System.Whereis(poolName), spec)
	return d, err
}

func demotionName(bucket, node string) string { return "demotion/" + bucket + "/" + node }

// endDemotion stops any attempts to demote a node.
func (p *Pool) endDemotion(ctx context.Context, bucket, node string) error {
	name := demotionName(bucket, node)
	p.mu.Lock()
	known := p.demotions[name]
	delete(p.demotions, name)
	p.mu.Unlock()
	if !known {
		return nil
	}
	err := supervisor.TerminateChild(ctx, p.System.Whereis(poolName), name)
	if errors.Is(err, supervisor.ErrNotFound) {
		return nil
	}
	return err
}

// demotion is the process that retries a demotion in the background.
type demotion struct {
	actors.Base
	pool         *Pool
	bucket, node string
	vbs          []uint16
	replications Replications
	// callerErr is the Err method of the context that was passed to [Pool.Demote]. If it returns an
	// error, the demotion doesn't start.
	callerErr func() error

	// done is closed at the end. The fields below are valid from then on.
	done   chan struct{}
	active []uint16
	err    error
}

type (
	demoteDue struct{}
	demoted   struct {
		active []uint16
		err    error
	}
)

func (d *demotion) Init(c *actors.Context) error {
	if err := d.callerErr(); err != nil {
		return err
	}
	d.err = context.Canceled // overwritten if an attempt completes
	c.Send(c.Self(), demoteDue{})
	return nil
}

func (d *demotion) HandleCast(c *actors.Context, msg any) error {
	if _, ok := msg.(suspended); ok {
		return actors.Normal
	}
	return d.Base.HandleCast(c, msg)
}

func (d *demotion) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case demoteDue:
		c.Go(func(ctx context.Context) any {
			active, err := workercmd.WithTimeout(ctx, demoteTimeout, d.try)
			return demoted{active, err}
		})
	case demoted:
		d.active = append(d.active, m.active...) // a later attempt only reports the copies that are still active
		slices.Sort(d.active)
		d.active = slices.Compact(d.active)
		if m.err == nil || engineconn.WithoutBucket(m.err) { // a node without the bucket serves no clients
			d.err = m.err
			return actors.Normal
		}
		d.pool.Log.Debug("node_not_demoted", "bucket", d.bucket, "node", d.node, "err", m.err)
		c.SendAfter(demoteInterval, demoteDue{})
	default:
		return d.Base.HandleInfo(c, msg)
	}
	return nil
}

func (d *demotion) Terminate(*actors.Context, error) { close(d.done) }

func (d *demotion) try(ctx context.Context) (stale []uint16, err error) {
	if err := d.replications.Disconnect(ctx); err != nil {
		return nil, err
	}
	connection, err := d.pool.Dial(d.node, d.bucket)
	if err != nil {
		return nil, err
	}
	defer func() { _ = connection.Close() }()
	return enginecmd.Demote{VBuckets: d.vbs}.Do(ctx, enginecmd.Engine{KV: connection})
}
