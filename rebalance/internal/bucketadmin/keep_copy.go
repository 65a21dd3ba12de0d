package bucketadmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// KeepCopy implements Cluster.KeepCopy. verify is Cluster.VerifyReplicas.
func (a *Admin) KeepCopy(
	ctx context.Context, bucket string, choice cluster.CopyChoice,
	verify func(context.Context, string, cluster.VerifyRequest) (*cluster.VerifyReport, error),
) (*orchestrator.Run, error) {
	if err := a.Orchestrator.CheckIdle(ctx); err != nil {
		return nil, err
	}
	doc, err := a.Buckets.Get(ctx, bucket)
	if err != nil {
		return nil, err
	}
	vbs := slices.Compact(slices.Sorted(slices.Values(choice.VBuckets)))
	chains, err := rebalancer.Choose(doc, choice.Node, vbs)
	if err != nil {
		return nil, err
	}
	found, err := a.Findings.Of(ctx, doc)
	if err != nil {
		return nil, err
	}
	if err := chains.CheckConsent(doc, found, choice.AllowLoss); err != nil {
		return nil, err
	}
	if err := a.Rebalances.CheckRebuild(bucket, chains); err != nil {
		return nil, err
	}
	order := rebalancer.Order{
		Kind: rebalancer.KeepCopy, Chosen: chains,
		Buckets: []string{bucket}, AllowLoss: choice.AllowLoss,
	}
	if err := a.Orchestrator.RefuseWaiting(ctx, order.Request); err != nil {
		return nil, err
	}
	report, err := verify(ctx, bucket, cluster.VerifyRequest{VBuckets: vbs})
	if err != nil {
		return nil, err
	}
	for _, d := range report.Differences {
		if d.Kind == cluster.DiffersBehind && d.Active == choice.Node && found[d.VB].IsUnreadable(d.Active) {
			continue // the replica can't catch up until the unreadable documents are gone
		}
		// Refuse if a replica hasn't caught up, even one that is about to be replaced. The active
		// may be waiting for that replica to acknowledge durable writes, and could abort them if
		// the replica were deleted.
		if d.Replica != "" || d.Kind == cluster.NotCompared {
			return nil, fmt.Errorf("the copy of vb %d on %s %w: %s", d.VB, cmp.Or(d.Replica, choice.Node), cluster.ErrNotInSync, d.Text)
		}
	}
	if refused, refusal := found.Avoidable(doc.Map, choice.Node, vbs, report); refusal != nil { // the findings may be out of date
		if _, err := verify(ctx, bucket, cluster.VerifyRequest{VBuckets: refused, Documents: true}); err != nil {
			return nil, errors.Join(refusal, err)
		}
		if found, err = a.Findings.Of(ctx, doc); err != nil {
			return nil, err
		}
		if _, err := found.Avoidable(doc.Map, choice.Node, refused, report); err != nil {
			return nil, err
		}
	}
	var others []string
	for _, vb := range vbs {
		others = lists.Union(others, chains[vb].Replicas())
	}
	for _, node := range others {
		if err := a.Janitor.SaveCopies(ctx, doc, node, nil); err != nil {
			return nil, err
		}
	}
	warnings, err := a.keepCopyWarnings(ctx, doc, chains)
	if err != nil {
		return nil, err
	}
	warnings = append(warnings, a.lossWarnings(doc, found, choice.Node, vbs)...)
	if !choice.Confirm {
		copies := fmt.Sprintf("the copies of vb %s of %q", strings.Join(lists.Ranges(vbs), ", "), bucket)
		effect := fmt.Sprintf("%s on %s will be kept, without any unreadable documents", copies, choice.Node)
		if len(others) > 0 {
			effect = fmt.Sprintf("%s on %s will be saved, deleted, and rebuilt from %s", copies, advice.And(others), choice.Node)
		}
		return nil, fmt.Errorf("%s; %w", strings.Join(slices.Insert(warnings, 0, effect), "; "), cluster.ErrChoiceNotConfirmed)
	}
	order.Warning = strings.Join(warnings, "; ")
	return a.Orchestrator.Begin(ctx, order)
}

func (a *Admin) keepCopyWarnings(ctx context.Context, doc store.BucketDoc, chains rebalancer.Chosen) (warnings []string, err error) {
	config, err := a.Creator.Config(ctx, doc.Name)
	if err != nil {
		return nil, err
	}
	for _, chain := range chains {
		if len(chain.Replicas()) > 0 && !insync.Majority(len(chain.Members())-1, len(chain)) {
			writes := problems.DurableWrites(cluster.BucketStatus{BucketSettings: config.BucketSettings})
			warnings = []string{"until their replicas are rebuilt, these vbuckets cannot accept " + writes}
		}
	}
	shortens, err := a.Creator.ShortensNewCopies(ctx, doc)
	if shortens {
		warnings = append(warnings, maxttl.ShortenedCopiesWarning(doc.Name))
	}
	return warnings, err
}

// lossWarnings returns warnings for an operator who wants to keep the given node's copies of the
// vbuckets in vbs. They say which documents may be lost, and which of the other copies can't be
// saved before they are deleted.
func (a *Admin) lossWarnings(doc store.BucketDoc, found findings.Bucket, node string, vbs []uint16) (warnings []string) {
	for _, vb := range vbs {
		if cost := found[vb].Cost(doc.Map[vb], node); cost != "" {
			warnings = append(warnings, "documents may be lost, because "+cost)
		}
		for _, other := range lists.Keep(lists.Exclude(doc.Map[vb], node), found[vb].IsUnreadable) {
			warnings = append(warnings, "at most parts of the unreadable copies on "+other+" can be saved")
		}
		for _, other := range a.Members.FailedOver() {
			if found[vb].IsUnreadable(node) && !found[vb].Names(other.Name) {
				warnings = append(warnings, "if you can, add "+other.Name+" back first, because it may have an intact copy")
			}
		}
		for _, other := range found[vb].Outside(doc.Map[vb]) {
			if !a.Rebalances.CanSave(other) {
				warnings = append(warnings, other+" is down, so its copies are given up without being saved")
			}
		}
	}
	return lists.Union(warnings)
}
