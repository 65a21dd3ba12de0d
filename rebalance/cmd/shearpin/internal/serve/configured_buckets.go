package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file creates the configured buckets, and reports those that do not exist yet. A cluster
// whose buckets haven't been created has nothing to rebalance, and so looks balanced. Callers must
// therefore be told that the buckets are missing.
//
// Each bucket is only created once. If it is deleted, it stays deleted although the file lists it.

// pendingBucket names the configured bucket that the manager is trying to create, and holds the
// error of the last attempt.
type pendingBucket struct {
	bucket string
	err    error
}

// missingBuckets returns the configured buckets that the manager has yet to create.
func (m *Manager) missingBuckets(ctx context.Context, file *config.Config, buckets []rebalance.BucketStatus) []client.MissingBucket {
	if !m.isCreating() || m.seeded {
		return nil
	}
	missing := slices.DeleteFunc(missingOf(file, buckets, ""), func(b client.MissingBucket) bool {
		stays, _ := m.staysDeleted(ctx, b.Name) // if the store can't tell, the bucket counts as missing
		return stays
	})
	now := m.creating.Load()
	for i := range missing {
		switch {
		case now == nil || now.err == nil:
		case now.bucket == missing[i].Name:
			missing[i].Node, missing[i].Reason = m.whyNotCreated(now.err)
		default:
			missing[i].Reason = fmt.Sprintf("%q comes first", now.bucket)
		}
	}
	return missing
}

// staysDeleted reports whether a configured bucket has been deleted, and no reload has found it
// newly listed since.
func (m *Manager) staysDeleted(ctx context.Context, bucket string) (bool, error) {
	deleted, err := deletedUUID(ctx, m.store, bucket)
	relisted, _ := m.relisted.Load(bucket)
	return deleted != "" && deleted != relisted, err
}

// deletedUUID returns the UUID of the last bucket with a name if that has been deleted, and
// otherwise "".
func deletedUUID(ctx context.Context, s store.Store, bucket string) (string, error) {
	stored, err := nodes.StoredBucket(ctx, s, bucket)
	return stored.Deleted, catalog.IgnoreNotFound(err)
}

// whyNotCreated explains why creating a bucket failed with err, and names the node to blame. If any
// nodes are down, it reports why they are down instead of err, unless a maintenance window
// prevented the creation.
func (m *Manager) whyNotCreated(err error) (node, reason string) {
	var reasons []string
	if !errors.Is(err, errMaintenance) {
		for _, n := range m.cluster.NodeStatuses() {
			if n.State == rebalance.NodeDown {
				node, reasons = cmp.Or(node, n.Node), append(reasons, fmt.Sprintf("%s is down: %s", n.Node, n.Reason))
			}
		}
	}
	if len(reasons) == 0 {
		return nodeOf(err), err.Error()
	}
	return node, strings.Join(reasons, "; ")
}

// nodeOf returns a node that an error is about, or "".
func nodeOf(err error) string {
	if e, ok := errors.AsType[*rebalance.NodeError](err); ok {
		return e.Node
	}
	if e, ok := errors.AsType[*rebalance.NodeTakenError](err); ok {
		return e.Node
	}
	if e, ok := errors.AsType[*rebalance.TwoNamesError](err); ok {
		return e.Nodes[0]
	}
	return ""
}

func missingOf(file *config.Config, buckets []rebalance.BucketStatus, reason string) (missing []client.MissingBucket) {
	for _, configured := range file.Buckets {
		if !slices.ContainsFunc(buckets, func(b rebalance.BucketStatus) bool { return b.Name == configured.Name }) {
			missing = append(missing, client.MissingBucket{Name: configured.Name, Reason: reason})
		}
	}
	return missing
}

// checkBucketsExist refuses a rebalance or a plan that would have nothing to do only because its
// buckets have not been created yet.
func (m *Manager) checkBucketsExist(ctx context.Context, in client.RebalanceRequest) error {
	status, err := m.cluster.Status(ctx)
	if err != nil {
		return err
	}
	return refuseMissing(in, status.Buckets, m.missingBuckets(ctx, m.configuration.current(), status.Buckets))
}

// CheckBucketsExist is [Manager.checkBucketsExist] for a cluster without a running manager.
func CheckBucketsExist(
	ctx context.Context, cluster *rebalance.Cluster, s store.Store, file *config.Config, in client.RebalanceRequest,
) error {
	status, err := cluster.Status(ctx)
	if err != nil {
		return err
	}
	missing := missingOf(file, status.Buckets, "a running manager creates it: "+advice.NoManager().Command)
	return refuseMissing(in, status.Buckets, slices.DeleteFunc(missing, func(b client.MissingBucket) bool {
		deleted, _ := deletedUUID(ctx, s, b.Name) // if the store can't tell, the bucket counts as missing
		return deleted != ""
	}))
}

func refuseMissing(in client.RebalanceRequest, buckets []rebalance.BucketStatus, missing []client.MissingBucket) error {
	if in.Plan != nil {
		return nil // a plan names its own buckets
	}
	// The manager may have been unable to create the configured buckets, for example because a node
	// is down. If no bucket exists, refuse a request to rebalance all of them. But allow a request
	// that keeps or removes nodes, because it may remove the faulty node.
	all := len(in.Buckets) == 0 && len(buckets) == 0 && len(in.Keep)+len(in.Remove) == 0
	for _, b := range missing {
		if all || slices.Contains(in.Buckets, b.Name) {
			return &client.Problem{Code: client.CodeNotReady, Text: b.String(), Field: "buckets", Value: b.Name}
		}
	}
	return nil
}

// The first and the longest delay between attempts to create a bucket.
const (
	firstCreateDelay = 200 * time.Millisecond
	maxCreateDelay   = 5 * time.Second
)

// errMaintenance means that buckets aren't created automatically, because a maintenance
// window is open.
var errMaintenance = errors.New("there is a maintenance")

// createConfigured creates a configured bucket, unless it has been deleted. It creates nothing
// during a maintenance window, or if the bucket's quota is invalid. In those cases it returns an
// error, unless the bucket already exists.
func (m *Manager) createConfigured(ctx context.Context, bucket rebalance.BucketConfig) error {
	// Look for the bucket first, because a deletion is recorded before the bucket disappears.
	_, err := m.cluster.Map(ctx, bucket.Name)
	exists := err == nil
	if catalog.IgnoreNotFound(err) != nil {
		return err
	}
	if stays, err := m.staysDeleted(ctx, bucket.Name); stays || err != nil {
		return err
	}
	obstacle := checkQuota(bucket.QuotaBytes)
	if m.cluster.Maintenance() != nil {
		obstacle = errMaintenance
	}
	if exists {
		// Only a bucket that was taken over from a standalone node still needs its settings. For
		// any other, the request could wait behind a deletion, and then create the bucket again.
		stored, err := nodes.StoredBucket(ctx, m.store, bucket.Name)
		if !stored.TakenOver || obstacle != nil {
			return catalog.IgnoreNotFound(err)
		}
	}
	if obstacle != nil {
		return obstacle
	}
	return m.cluster.CreateBucket(ctx, bucket)
}

// startCreating starts creating missing buckets in the background. It cancels the work of an
// earlier call.
func (m *Manager) startCreating(buckets []rebalance.BucketConfig) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stopCreating != nil {
		m.stopCreating()
	}
	ctx, stop := context.WithCancel(m.life)
	before, ended := m.creationDone, make(chan struct{})
	m.stopCreating, m.creationDone = stop, ended
	m.background.Go(func() {
		defer close(ended)
		defer stop()
		if before != nil {
			<-before
		}
		if m.createBuckets(ctx, buckets) {
			m.creating.Store(nil)
			m.awaitNodes()
			m.allCreated.Do(func() { close(m.ready) })
		}
	})
}

// isCreating reports whether the manager may still be creating buckets that its configuration file
// lists.
func (m *Manager) isCreating() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !isClosed(m.creationDone)
}

// createBuckets creates the missing buckets one after another, and retries each creation until it
// succeeds. It reports whether all of the buckets exist.
func (m *Manager) createBuckets(ctx context.Context, buckets []rebalance.BucketConfig) bool {
	for i, bucket := range buckets {
		logged := ""
		m.creating.Store(&pendingBucket{bucket: bucket.Name})
		for pause := firstCreateDelay; ; pause = min(2*pause, maxCreateDelay) {
			err := m.createConfigured(ctx, bucket)
			if errors.Is(err, store.ErrConflict) {
				err = nil
			}
			if err == nil && i == len(buckets)-1 && m.config.Etcd != nil {
				err = store.SetFilling(ctx, m.store, false) // the next leader must not create them again
			}
			if err == nil {
				break
			}
			if ctx.Err() != nil {
				return false
			}
			if as[*rebalance.BucketTakenError](err) && !isClosed(m.ready) {
				m.fail(err) // two managers must not manage the same nodes
				return false
			}
			m.creating.Store(&pendingBucket{bucket.Name, err})
			if text := err.Error(); text != logged {
				logged = text
				m.log.Warn("bucket_not_created", "bucket", bucket.Name, "err", err)
			}
			if !timing.Sleep(ctx, pause) {
				return false
			}
		}
	}
	return true
}
