package scrub

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// recheck reads the copies of one vbucket with a finding, if one is due. It reports whether it has.
func (p *process) recheck(ctx context.Context, docs []store.BucketDoc) (hasRead bool, err error) {
	chains := map[vbucket]vbmap.Chain{}
	for _, doc := range docs {
		found, failed := p.Buckets.Findings.Of(ctx, doc)
		err = errors.Join(err, failed)
		for _, vb := range found.Open() {
			chains[vbucket{doc.Name, vb}] = doc.Map[vb]
		}
		for at, r := range p.rechecks.open {
			if at.bucket == doc.Name && int(at.vb) < len(doc.Map) && r.isOwed(doc.Map[at.vb]) {
				chains[at] = doc.Map[at.vb]
			}
		}
	}
	now := time.Now()
	p.rechecks.observe(now, chains)
	for _, at := range p.rechecks.due(now) {
		// Other nodes may be down: the finding may be what keeps the cluster from healing.
		mustWait := func() bool { return p.obstacleOn(at.bucket, chains[at].Members()) != "" }
		if !mustWait() {
			return p.recheckOne(ctx, at, chains[at], mustWait), err
		}
	}
	return false, err
}

func (p *process) recheckOne(ctx context.Context, at vbucket, chain vbmap.Chain, mustYield func() bool) (hasRead bool) {
	began, before := time.Now(), p.Buckets.Findings.Known(at.bucket, at.vb, chain)
	result, hasRead := p.compareUnless(ctx, at, mustYield)
	if !hasRead {
		return false
	}
	if !slices.ContainsFunc(result, isSkipped) {
		p.rechecks.handleComplete(at)
	}
	if f := p.Buckets.Findings.Known(at.bucket, at.vb, chain); f.IsOpen() || !before.IsOpen() {
		p.rechecks.handleStillOpen(at, began, time.Now(), slices.ContainsFunc(chain, f.IsUnreadable))
	}
	return true
}
