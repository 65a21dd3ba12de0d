package scrub

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// recheck finds out whether a known problem persists: it picks a vbucket with differing or
// unreadable copies, and compares those copies again. It returns false if it has compared none, for
// example because no check is due.
func (p *process) recheck(ctx context.Context, docs []store.BucketDoc) (hasRead bool, err error) {
	chains := map[vbucket]vbmap.Chain{}
	for _, doc := range docs {
		found, failed := p.Findings.Of(ctx, doc)
		err = errors.Join(err, failed)
		for vb, f := range found {
			if f.NeedsCheck(doc.Map[vb]) {
				chains[vbucket{doc.Name, vb}] = doc.Map[vb]
			}
		}
	}
	now := time.Now()
	p.rechecks.observe(now, chains)
	for _, at := range p.rechecks.due(now) {
		// Wait only for this vbucket's nodes to be healthy. Other nodes may need a rebalance to
		// recover, and the rebalance may be blocked until this check finds that the copies agree.
		mustWait := func() bool { return p.obstacleOn(at.bucket, chains[at].Members()) != "" }
		if !mustWait() {
			return p.recheckOne(ctx, at, chains[at], mustWait), err
		}
	}
	return false, err
}

func (p *process) recheckOne(ctx context.Context, at vbucket, chain vbmap.Chain, mustYield func() bool) (hasRead bool) {
	began := time.Now()
	if _, hasRead = p.compareUnless(ctx, at, mustYield); !hasRead {
		return false
	}
	if f := p.Findings.Known(at.bucket, at.vb, chain); f.NeedsCheck(chain) {
		p.rechecks.handleStillOpen(at, began, time.Now(), slices.ContainsFunc(chain, f.IsUnreadable))
	}
	return true
}
