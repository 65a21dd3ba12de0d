package remote

import (
	"context"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// Arm tells a node's agent when to fence the node.
func (ag *Agents) Arm(node string, order wire.Arm) {
	if p := ag.peer(node); p != nil {
		p.updates.change(updateKey{request: wire.ArmRequest}, order)
	}
}

// Armed returns the highest revision of an order from [Agents.Arm] that a node's agent has
// confirmed.
func (ag *Agents) Armed(node string) uint64 {
	p := ag.peer(node)
	if p == nil {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.armed
}

// SendArms gives the connected agents their orders from [Agents.Arm] now, and waits until they have
// confirmed them.
func (ag *Agents) SendArms(ctx context.Context) error {
	var sending task.ErrGroup
	for _, p := range ag.all() {
		order, _ := p.updates.get(updateKey{request: wire.ArmRequest}).(wire.Arm)
		p.mu.Lock()
		isDue := p.info.State == Connected && p.armed < order.Revision
		p.mu.Unlock()
		if isDue {
			sending.Go(func() error { return p.sendArm(ctx, order) })
		}
	}
	return sending.Wait()
}

func (p *peer) sendArm(ctx context.Context, order wire.Arm) error {
	if err := p.call(ctx, wire.ArmRequest, "", order, nil); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.armed = max(p.armed, order.Revision)
	return nil
}

// Fenced returns, by bucket, the connected nodes whose agents have fenced a bucket that they still
// serve.
func (ag *Agents) Fenced() map[string][]string {
	fenced := map[string][]string{}
	for _, p := range ag.all() {
		p.mu.Lock()
		for _, name := range p.report.last.Fenced {
			if b := p.buckets[name]; b != nil && b.wanted && p.info.State == Connected {
				fenced[name] = append(fenced[name], p.node)
			}
		}
		p.mu.Unlock()
	}
	return fenced
}

// Lift tells a node's agent what has become of the actives that it has fenced in a bucket.
func (ag *Agents) Lift(ctx context.Context, bucket, node string, order wire.Lift) error {
	p := ag.peer(node)
	if p == nil {
		return ErrNoAgent
	}
	_, err := p.do(ctx, &request{name: wire.LiftRequest, bucket: bucket, args: order, needsBucket: true})
	return p.publicError(err)
}
