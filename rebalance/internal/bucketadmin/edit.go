package bucketadmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// EditBucket implements Cluster.EditBucket.
func (a *Admin) EditBucket(ctx context.Context, bucket string, edit cluster.BucketEdit) (change cluster.BucketChange, err error) {
	done, err := a.edits.Take(ctx, bucket, "")
	if err != nil {
		return change, err
	}
	defer done()
	if edit.MaxTTL != "" {
		err = a.editTTLs(ctx, bucket, func(e ttlEdit) (err error) {
			change, err = e.editBucketTTL(ctx, edit)
			return err
		})
		return change, err
	}
	doc, err := a.Buckets.Get(ctx, bucket)
	if err != nil {
		return change, err
	}
	if err := a.checkEdit(ctx, doc, edit); err != nil {
		return change, err
	}
	return a.applyEdit(ctx, doc, edit)
}

// editPublishTimeout is how long an edit of a bucket waits for the nodes to get the updated map. It
// waits so that the edit can be recovered from the nodes if the store is lost right afterwards. A
// slower node gets the map later.
const editPublishTimeout = 2 * time.Second

// applyEdit stores an edit that has been checked, and sends it to the servers.
func (a *Admin) applyEdit(ctx context.Context, doc store.BucketDoc, edit cluster.BucketEdit) (change cluster.BucketChange, err error) {
	bucket := doc.Name
	var before, after cluster.BucketConfig
	err = a.Creator.Change(ctx, bucket, func(stored *nodes.StoredConfig) {
		before, after = stored.BucketConfig, settings.Merge(stored.BucketConfig, edit)
		stored.BucketConfig, stored.Compaction = after, cmp.Or(edit.Compaction, stored.Compaction)
		stored.TakenOver = false // the user has chosen the settings now
		if edit.TombstoneAge != "" && (before.TombstoneAge == "" || settings.TombstoneAge(before) != settings.TombstoneAge(after)) {
			stored.TombstoneEdit = time.Now().UTC()
		}
	})
	if err != nil {
		return change, err
	}
	a.Mirror.Share(ctx)
	// If the edit affects the engines, give the map a new revision. A manager that is later started
	// from an old copy of the store then sees a newer map on the nodes, and doesn't restore the old
	// setting.
	if nodes.EngineConfig(before) != nodes.EngineConfig(after) || before.TombstoneAge != after.TombstoneAge ||
		(edit.Replicas != nil && *edit.Replicas != doc.Replicas) {
		doc, err = a.Buckets.Update(ctx, bucket, func(doc *store.BucketDoc) error {
			doc.Replicas = *cmp.Or(edit.Replicas, &doc.Replicas)
			return nil
		})
		if err != nil {
			return change, err
		}
		publishing, cancel := context.WithTimeout(ctx, editPublishTimeout)
		a.Buckets.TryPublish(publishing, bucket, a.Log.With("bucket", bucket))
		cancel()
	}
	if change.Limits, err = a.editWarnings(ctx, doc, after, edit); err != nil {
		return change, err
	}
	waiting, refusals := a.sendEdit(ctx, doc, edit)
	change.Waiting = waiting
	change.Limits = append(change.Limits, refusals...)
	a.logLimits(bucket, change.Limits)
	a.Events.Publish(cluster.BucketEdited{Bucket: bucket, Edit: edit, At: time.Now()})
	return change, nil
}

// CheckBucketEdit implements Cluster.CheckBucketEdit.
func (a *Admin) CheckBucketEdit(ctx context.Context, bucket string, edit cluster.BucketEdit) (change cluster.BucketChange, err error) {
	doc, err := a.Buckets.Get(ctx, bucket)
	if err != nil {
		return change, err
	}
	if err := a.checkEdit(ctx, doc, edit); errors.Is(err, cluster.ErrExpiryNotConfirmed) {
		change.Limits = append(change.Limits, err.Error())
	} else if err != nil {
		return change, err
	}
	if edit.MaxTTL != "" {
		err := a.editTTLs(ctx, bucket, func(e ttlEdit) error {
			return e.checkLimits(e.limits.WithBucket(settings.MaxTTL(edit.BucketSettings)))
		})
		if err != nil {
			return change, err
		}
	}
	before, err := a.Creator.Config(ctx, bucket)
	if err != nil {
		return change, err
	}
	after := settings.Merge(before, edit)
	doc.Replicas = *cmp.Or(edit.Replicas, &doc.Replicas)
	warnings, err := a.editWarnings(ctx, doc, after, edit)
	change.Limits = append(change.Limits, warnings...)
	return change, err
}

// editWarnings returns warnings about the consequences of an edit. The arguments doc and after
// describe the bucket with the edit applied, even if the edit hasn't been stored.
func (a *Admin) editWarnings(
	ctx context.Context, doc store.BucketDoc, after cluster.BucketConfig, edit cluster.BucketEdit,
) (warnings []string, err error) {
	if edit.QuotaBytes != nil {
		oversized, err := a.oversizedQuotas(ctx, doc, *edit.QuotaBytes)
		if err != nil {
			return nil, err
		}
		warnings = append(a.quotaWarnings(ctx, doc, uint64(*edit.QuotaBytes)), oversized...)
	}
	if edit.Replicas != nil || edit.MinDurability != "" {
		warnings = append(warnings, settings.DurabilityLimits(after.BucketSettings, doc.Replicas)...)
		warnings = append(warnings, a.Planner.EditWarnings(doc, after.BucketSettings)...)
	}
	if edit.Replicas != nil {
		warnings = append(warnings, a.LimitsOf(doc)...)
	}
	return warnings, nil
}

// checkEdit refuses an edit that is invalid, or that would let existing documents expire without
// the user's consent.
//
// It also refuses to edit a bucket whose nodes have, or may have, something newer than the store.
// Such a bucket has to be adopted, and the adoption would overwrite the edit with the settings that
// the nodes have.
func (a *Admin) checkEdit(ctx context.Context, doc store.BucketDoc, edit cluster.BucketEdit) error {
	if err := a.Guard.Pass(ctx, nodes.Configure, doc.Name, ""); err != nil {
		return err
	}
	before, err := a.Creator.Config(ctx, doc.Name)
	if err != nil {
		return err
	}
	after := settings.Merge(before, edit)
	if err := cmp.Or(settings.CheckEdit(before, edit), a.Creator.CheckChoice(before, after, doc.Servers)); err != nil {
		return err
	}
	if edit.Confirm || !settings.LowersMaxTTL(before.BucketSettings, after.BucketSettings) {
		return nil
	}
	if documents, uncounted := a.countDocuments(ctx, doc); documents == 0 && uncounted == 0 {
		return nil
	}
	return fmt.Errorf("max_ttl also applies to the existing documents in %q: once a rebalance or repair has copied a document, "+
		"it expires within %s; %w", doc.Name, after.MaxTTL, cluster.ErrExpiryNotConfirmed)
}

// sendEdit applies an edit on the bucket's servers. It returns the servers that have not answered,
// and the reasons given by those that have refused. The watcher keeps retrying in both cases.
func (a *Admin) sendEdit(ctx context.Context, doc store.BucketDoc, edit cluster.BucketEdit) (waiting, refusals []string) {
	_, err := engineconn.OnNodes(doc.Servers, "changing the settings", func(node string) (none struct{}, err error) {
		if edit.QuotaBytes != nil {
			err = a.Creator.SetQuota(ctx, doc.Name, node)
		}
		if err == nil && edit.BucketSettings != (cluster.BucketSettings{}) {
			err = a.Creator.Correct(ctx, doc.Name, node, edit.BucketSettings)
		}
		return none, err
	})
	failed, ok := errors.AsType[*cluster.NodesError](err)
	if !ok {
		return nil, nil
	}
	for _, node := range failed.Failed {
		a.Creator.PushSettings(doc.Name, node.Node)
		if engineconn.NotOffered(node) {
			refusals = append(refusals, fmt.Sprintf("%s still has the old settings: %v", node.Node, node.Err))
		} else {
			waiting = append(waiting, node.Node)
		}
	}
	if log := a.Log.With("bucket", doc.Name); edit.QuotaBytes != nil {
		log.Warn("quota_not_set", "err", err)
	} else {
		log.Warn("settings_not_corrected", "err", err)
	}
	return waiting, refusals
}
