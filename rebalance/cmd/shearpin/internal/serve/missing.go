package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// This file reports configured buckets that do not exist yet. Without them, a cluster has nothing to rebalance and looks balanced, so callers must be told
// that they are missing.

// creating is the bucket that is being created, and why that has failed so far.
type creating struct {
	bucket string
	err    error
}

// missingBuckets are those that the manager has yet to create.
func (m *Manager) missingBuckets(file *config.Config, buckets []rebalance.BucketStatus) []client.MissingBucket {
	if !m.isCreating() || m.grown {
		return nil
	}
	missing := missingOf(file, buckets, "")
	now := m.creating.Load()
	for i := range missing {
		switch {
		case now == nil || now.err == nil:
		case now.bucket == missing[i].Name:
			missing[i].Node, missing[i].Reason = m.hindrance(now.err)
		default:
			missing[i].Reason = fmt.Sprintf("%q comes first", now.bucket)
		}
	}
	return missing
}

// hindrance returns why a bucket could not be created, and which node is to blame. It prefers the reason in the node's status.
func (m *Manager) hindrance(err error) (node, reason string) {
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

func (m *Manager) missing(ctx context.Context) ([]client.MissingBucket, error) {
	status, err := m.cluster.Status(ctx)
	file, _ := m.configuration.look()
	return m.missingBuckets(file, status.Buckets), err
}

// exists refuses a rebalance, or a plan, that would be complete only because its buckets do not exist yet.
func (m *Manager) exists(ctx context.Context, in client.RebalanceRequest) error {
	status, err := m.cluster.Status(ctx)
	if err != nil {
		return err
	}
	file, _ := m.configuration.look()
	return refuseMissing(in, status.Buckets, m.missingBuckets(file, status.Buckets))
}

// Exists makes the same check as exists, for a cluster without a running manager.
func Exists(ctx context.Context, cluster *rebalance.Cluster, file *config.Config, in client.RebalanceRequest) error {
	status, err := cluster.Status(ctx)
	if err != nil {
		return err
	}
	return refuseMissing(in, status.Buckets, missingOf(file, status.Buckets, "a running manager creates it: "+advice.NoManager().Command))
}

func refuseMissing(in client.RebalanceRequest, buckets []rebalance.BucketStatus, missing []client.MissingBucket) error {
	if in.Plan != nil {
		return nil // a plan names its own buckets
	}
	// Removing a node may be what lets the buckets be created.
	all := len(in.Buckets) == 0 && len(buckets) == 0 && len(in.Keep)+len(in.Remove) == 0
	for _, b := range missing {
		if all || slices.Contains(in.Buckets, b.Name) {
			return &client.Problem{Code: client.CodeNotReady, Text: b.String(), Field: "buckets", Value: b.Name}
		}
	}
	return nil
}
