package remote

import (
	"context"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// Arm tells all agents when to fence their nodes.
func (ag *Agents) Arm(order wire.Arm) {
	for _, p := range ag.all() {
		p.updates.change(updateKey{request: wire.ArmRequest}, order)
	}
}

// SendArm gives an order from [Agents.Arm] to the connected agents now, and waits until they
// have it.
func (ag *Agents) SendArm(ctx context.Context, order wire.Arm) error {
	var sending task.ErrGroup
	for _, p := range ag.all() {
		p.mu.Lock()
		isConnected := p.info.State == Connected
		p.mu.Unlock()
		if isConnected {
			sending.Go(func() error { return p.sendUpdate(ctx, updateKey{request: wire.ArmRequest}, order) })
		}
	}
	return sending.Wait()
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
