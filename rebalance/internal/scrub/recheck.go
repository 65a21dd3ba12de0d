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
	}
	began := time.Now()
	p.rechecks.observe(began, chains)
	for _, at := range p.rechecks.due(began) {
		// Other nodes may be down: the finding may be what keeps the cluster from healing.
		mustWait := func() bool { return p.obstacleOn(at.bucket, chains[at].Members()) != "" }
		if mustWait() {
			continue
		}
		_, hasRead = p.compareUnless(ctx, at, mustWait)
		if f := p.Buckets.Findings.Known(at.bucket, at.vb, chains[at]); hasRead && f.IsOpen() {
			p.rechecks.handleStillOpen(at, began, time.Now(), slices.ContainsFunc(chains[at], f.IsUnreadable))
		}
		break
	}
	return hasRead, err
}
