package orchestrator

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// KeepCopy implements Cluster.KeepCopy. verify is Cluster.VerifyReplicas.
func (c *Control) KeepCopy(
	ctx context.Context, bucket string, choice cluster.CopyChoice,
	verify func(context.Context, string, cluster.VerifyRequest) (*cluster.VerifyReport, error),
) (*Run, error) {
	if err := c.call(ctx, idleCall{}); err != nil {
		return nil, err
	}
	doc, err := c.Buckets.Get(ctx, bucket)
	if err != nil {
		return nil, err
	}
	vbs := slices.Compact(slices.Sorted(slices.Values(choice.VBuckets)))
	chains, err := rebalancer.Choose(doc, choice.Node, vbs)
	if err != nil {
		return nil, err
	}
	// A manager of release 0.8 that continues this rebalance only fills the empty replica slots.
	order := rebalancer.Order{
		Kind: rebalancer.KeepCopy, Chosen: chains, Request: cluster.Request{Buckets: []string{bucket}, RebuildOnly: true},
	}
	if err := c.refuseWaiting(ctx, order.Request); err != nil {
		return nil, err
	}
	report, err := verify(ctx, bucket, cluster.VerifyRequest{VBuckets: vbs})
	if err != nil {
		return nil, err
	}
	for _, d := range report.Differences {
		// The other copies must have caught up too. Until then the active may have inherited
		// durable writes, which it would abort when it loses its majority.
		if d.Replica != "" || d.Kind == cluster.NotCompared {
			return nil, fmt.Errorf("the copy of vb %d on %s %w: %s", d.VB, cmp.Or(d.Replica, choice.Node), cluster.ErrNotInSync, d.Text)
		}
	}
	var others []string
	for _, vb := range vbs {
		others = lists.Union(others, chains[vb].Replicas())
	}
	for _, node := range others {
		if err := c.Janitor.SaveCopies(ctx, doc, node, nil); err != nil {
			return nil, err
		}
	}
	warnings, err := c.keepCopyWarnings(ctx, doc, chains)
	if err != nil {
		return nil, err
	}
	if !choice.Confirm {
		effect := fmt.Sprintf("the copies of vb %s of %q on %s will be saved, deleted, and rebuilt from %s",
			strings.Join(lists.Ranges(vbs), ", "), bucket, advice.And(others), choice.Node)
		return nil, fmt.Errorf("%s; %w", strings.Join(slices.Insert(warnings, 0, effect), "; "), cluster.ErrChoiceNotConfirmed)
	}
	order.Warning = strings.Join(warnings, "; ")
	return c.run(ctx, order)
}

func (c *Control) keepCopyWarnings(ctx context.Context, doc store.BucketDoc, chains rebalancer.Chosen) (warnings []string, err error) {
	config, err := c.Creator.Config(ctx, doc.Name)
	if err != nil {
		return nil, err
	}
	for _, chain := range chains {
		if !insync.Majority(len(chain.Members())-1, len(chain)) {
			writes := conditions.DurableWrites(cluster.BucketStatus{BucketSettings: config.BucketSettings})
			warnings = []string{"until their replicas are rebuilt, these vbuckets cannot accept " + writes}
		}
	}
	shortens, err := c.Creator.ShortensNewCopies(ctx, doc)
	if shortens {
		warnings = append(warnings, maxttl.ShortenedCopiesWarning(doc.Name))
	}
	return warnings, err
}
