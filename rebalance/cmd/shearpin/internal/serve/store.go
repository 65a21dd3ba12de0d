package serve

import (
	"bytes"
	"context"
	"net/http"
	"slices"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

// backup sends the whole store. It is assembled first, so that the client gets all of it or an error.
func (m *Manager) backup(w http.ResponseWriter, r *http.Request) {
	web.Extend(w, long)
	var text bytes.Buffer
	if err := m.cluster.Backup(r.Context(), &text); err != nil {
		refuse(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/x-ndjson")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	_, _ = w.Write(text.Bytes()) // fails only if the client has disconnected
}

func (m *Manager) recordBackup(ctx context.Context, r *http.Request, attempt cluster.BackupAttempt) (struct{}, error) {
	return struct{}{}, m.cluster.RecordBackup(ctx, r.PathValue("name"), attempt)
}

func (m *Manager) setRestoring(ctx context.Context, _ *http.Request, mark cluster.Restoring) (struct{}, error) {
	return struct{}{}, m.cluster.SetRestoring(ctx, mark)
}

func (m *Manager) adopt(ctx context.Context, r *http.Request, in client.Adopt) (rebalance.BucketStatus, error) {
	return Adopt(ctx, m.cluster, r.PathValue("name"), in.Without)
}

// Adopt adopts the newest map that any node has of a bucket, without asking the nodes in without, and returns the
// bucket's new status.
func Adopt(ctx context.Context, cluster *rebalance.Cluster, bucket string, without []string) (rebalance.BucketStatus, error) {
	if err := cluster.Adopt(ctx, bucket, rebalance.AdoptWithout(without...)); err != nil {
		return rebalance.BucketStatus{}, err
	}
	status, err := cluster.Status(ctx)
	i := slices.IndexFunc(status.Buckets, func(b rebalance.BucketStatus) bool { return b.Name == bucket })
	if err != nil || i < 0 {
		return rebalance.BucketStatus{}, err
	}
	return status.Buckets[i], nil
}
