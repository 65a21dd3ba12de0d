package repair

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file gathers the facts for decision_wrong.go.

// Health says what is known about the engines apart from their copies.
type Health interface {
	// CheckClocks reads the clocks of nodes that have loaded a bucket, and returns those that could
	// not be read.
	CheckClocks(ctx context.Context, bucket string, nodes []string) map[string]error
	// WrongClocks returns the nodes whose clocks were wrong at the last check.
	WrongClocks() []string
	// ClockLead returns how far the manager's clock is known to be ahead of the engines' clocks.
	ClockLead() time.Duration
	// HasExited reports whether a node's engine is known not to be running.
	HasExited(node string) bool
}

// readClocks sets p.wrongClocks. It first reads the clocks of the nodes that have restarted. A node
// whose clock can't be read counts as silent, so that it admits no clients yet.
func (p *poll) readClocks(ctx context.Context) {
	if p.Health == nil {
		return
	}
	restarted := lists.Keep(slices.Sorted(maps.Keys(p.answers)), func(node string) bool {
		return !p.answers[node].Admits && len(p.answers[node].Copies) > 0
	})
	failed := p.Health.CheckClocks(ctx, p.bucket, restarted)
	p.note("reading the clock", failed)
	maps.Copy(p.silent, failed)
	p.wrongClocks = p.Health.WrongClocks()
}

// withWrongCopies adds to a failover's case what [FailoverCase.awaitsActive] needs besides the
// finding.
func (r *Repairer) withWrongCopies(ctx context.Context, bucket string, c FailoverCase) FailoverCase {
	if r.Health != nil {
		c.WrongClocks = r.Health.WrongClocks()
		isConcerned := c.Finding.IsOpen() || len(c.WrongClocks)+len(c.Finding.SlowClocks) > 0
		c.HasNoDisk = isConcerned && r.Health.HasExited(c.Chain.Active()) && r.MayBeEphemeral != nil && r.MayBeEphemeral(ctx, bucket)
	}
	return c
}

// Awaiting returns the vbuckets that a failover of the given nodes would leave to wait for their
// actives, because their other copies are known to be wrong. It queries no node.
func (r *Repairer) Awaiting(ctx context.Context, doc store.BucketDoc, found findings.Bucket, nodes []string) (vbs []uint16) {
	for i, chain := range doc.Map {
		vb := uint16(i)
		c := FailoverCase{VB: vb, Chain: chain, FailedOver: nodes, Finding: found[vb]}
		if c.isAffected() && r.withWrongCopies(ctx, doc.Name, c).awaitsActive() != nil {
			vbs = append(vbs, vb)
		}
	}
	return vbs
}

// forgetLossesOfHeld removes from a dry run's possible losses the vbuckets that wait for their
// actives. They lose nothing, and must not keep the others from being failed over.
func (r *Result) forgetLossesOfHeld() {
	for i, loss := range r.Losses {
		r.Losses[i].VBuckets = slices.DeleteFunc(slices.Clone(loss.VBuckets), func(vb uint16) bool { return r.Held[vb].isForWrongCopy() })
	}
	r.Losses = slices.DeleteFunc(r.Losses, func(loss cluster.PossibleLoss) bool { return len(loss.VBuckets) == 0 })
}
