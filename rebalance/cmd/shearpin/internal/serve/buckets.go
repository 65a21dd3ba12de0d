package serve

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/store"
)

func (m *Manager) buckets(ctx context.Context, _ *http.Request) ([]rebalance.BucketStatus, error) {
	status, err := m.cluster.Status(ctx)
	return status.Buckets, err
}

func (m *Manager) createBucket(ctx context.Context, _ *http.Request, b client.Bucket) (client.NewBucket, error) {
	if err := checkQuota(b.QuotaBytes); err != nil {
		return client.NewBucket{}, err
	}
	if b.Replicas == nil {
		b.Replicas = new(config.DefaultReplicas)
	}
	err := m.cluster.CreateBucket(ctx, rebalance.BucketConfig{
		Name: b.Name, VBuckets: b.VBuckets, Replicas: *b.Replicas, QuotaBytes: b.QuotaBytes, Directory: b.Directory, Eviction: b.Eviction, Copy: b.Copy,
		Kind: b.Kind,
	})
	if errors.Is(err, store.ErrConflict) {
		err = &client.Problem{Code: client.CodeExists, Text: fmt.Sprintf("bucket %q exists", b.Name), Field: "name", Value: b.Name}
	}
	if err != nil {
		return client.NewBucket{}, err
	}
	limits, _ := m.cluster.BucketLimits(ctx, b.Name) // ignore errors: the bucket has been created
	return client.NewBucket{Bucket: b, Limits: limits}, nil
}

// checkQuota refuses a quota whose unit was forgotten.
func checkQuota(bytes int64) error {
	if bytes > 0 && bytes < config.MinQuota {
		return &web.FieldError{Field: "quota_bytes", Value: bytes, Why: "is too small for a bucket: it needs 1 MiB or more"}
	}
	return nil
}

// editBucket changes the settings of a bucket.
func (m *Manager) editBucket(ctx context.Context, r *http.Request, edit rebalance.BucketEdit) (rebalance.BucketChange, error) {
	if edit.QuotaBytes != nil {
		if err := checkQuota(*edit.QuotaBytes); err != nil {
			return rebalance.BucketChange{}, err
		}
	}
	return m.cluster.EditBucket(ctx, r.PathValue("name"), edit)
}

func (m *Manager) acknowledgeLosses(ctx context.Context, r *http.Request) ([]rebalance.PossibleLoss, error) {
	losses, err := m.cluster.AcknowledgeLosses(ctx, r.PathValue("name"))
	return append([]rebalance.PossibleLoss{}, losses...), err
}

// eraseBucket flushes or deletes a bucket.
func (m *Manager) eraseBucket(
	erase func(c *rebalance.Cluster, ctx context.Context, bucket string, options ...rebalance.EraseOption) (rebalance.BucketChange, error),
) work {
	return reading(func(ctx context.Context, r *http.Request, in client.Erase) (rebalance.BucketChange, error) {
		var options []rebalance.EraseOption
		if in.Confirm {
			options = append(options, rebalance.DiscardDocuments())
		}
		return erase(m.cluster, ctx, r.PathValue("name"), options...)
	})
}
