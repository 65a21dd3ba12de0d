package repair

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A failover gives each surviving node two kinds of work. The node promotes the replicas whose
// actives are lost, and it gives new topologies to the actives that have lost a replica. The
// topologies are half of the work, but they are less urgent, because those actives already serve
// clients. So each node first promotes its copies, in all buckets, and only then sets the
// topologies.

// promotionTimeout limits how long a failover delays a node's topology updates for one bucket in
// favour of the more urgent promotions in other buckets. It is short, because durable writes may be
// waiting for those topologies.
const promotionTimeout = time.Second

// pendingPromotions knows on which nodes the running failovers of all buckets have yet to promote
// copies. It is safe for concurrent use.
type pendingPromotions struct {
	// ended has a channel for each [bucketNode] with pending promotions. The channel is closed and
	// removed when they are over.
	ended sync.Map
}

type bucketNode struct{ bucket, node string }

func (p *pendingPromotions) add(bucket string, nodes ...string) {
	for _, node := range nodes {
		p.ended.LoadOrStore(bucketNode{bucket, node}, make(chan struct{}))
	}
}

func (p *pendingPromotions) remove(bucket string, nodes ...string) {
	for _, node := range nodes {
		if ended, found := p.ended.LoadAndDelete(bucketNode{bucket, node}); found {
			close(ended.(chan struct{}))
		}
	}
}

// await waits for the pending promotions on a node, for at most [promotionTimeout].
func (p *pendingPromotions) await(ctx context.Context, node string) {
	ctx, cancel := context.WithTimeout(ctx, promotionTimeout)
	defer cancel()
	for key, ended := range p.ended.Range {
		if key.(bucketNode).node == node {
			select {
			case <-ended.(chan struct{}):
			case <-ctx.Done():
			}
		}
	}
}

// applyInOrder sets the states and topologies of a node's copies of one bucket. State changes, such
// as promotions, go first, because clients can't use a vbucket until it has an active.
//
// For the same reason, a failover may also hold the topologies back for up to [promotionTimeout],
// while the node makes its promotions in other buckets.
func (p *phases) applyInOrder(ctx context.Context, node string, c workercmd.ApplyStates) error {
	var states, topologies []workercmd.CopyState
	for _, s := range c.States {
		if s.State == p.answers[node].Copies[s.VB].State {
			topologies = append(topologies, s)
		} else {
			states = append(states, s)
		}
	}
	if !p.awaitsPromotions || len(states) == 0 || len(topologies) == 0 {
		defer p.promoting.remove(p.bucket, node)
		c.States = slices.Concat(states, topologies)
		return p.send(ctx, p.Limits.Apply, node, c)
	}
	err := p.send(ctx, p.Limits.Apply, node, workercmd.ApplyStates{Token: c.Token, Retain: c.Retain, States: states})
	p.promoting.remove(p.bucket, node)
	if errors.As(err, new(*dcp.ApplyError)) {
		// Only some of the state changes have failed. Still set the topologies, but delete no copy.
		// The worker would do the same if it had received everything in one command.
		c.Delete = nil
	} else if err != nil {
		return err
	}
	p.promoting.await(ctx, node)
	c.States = topologies
	return errors.Join(err, p.send(ctx, p.Limits.Apply, node, c))
}
