package bucketadmin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/bits"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// quotaWarnings returns warnings about the nodes on which quota is too low for the data. It skips
// nodes that don't answer.
func (a *Admin) quotaWarnings(ctx context.Context, doc store.BucketDoc, quota uint64) (warnings []string) {
	answers, _ := engineconn.Each(doc.Servers, func(node string) (enginecmd.Surveyed, error) {
		return enginecmd.Ask(ctx, a.Guard.SendFor(nodes.Look), a.Limits.Query, node, doc.Name, enginecmd.Survey{})
	})
	for _, node := range slices.Sorted(maps.Keys(answers)) {
		if warning := capacity.QuotaWarning(answers[node].Usage.Memory, quota); warning != "" {
			warnings = append(warnings, "the quota is too low for "+node+": "+warning)
		}
	}
	return warnings
}

// oversizedQuotas returns warnings about those servers of a bucket on which the quotas of all
// buckets together are too large for the machine.
func (a *Admin) oversizedQuotas(ctx context.Context, doc store.BucketDoc, quota int64) (warnings []string, err error) {
	memory := map[string]uint64{}
	for _, n := range a.NodeStatuses() {
		if n.Machine != nil && n.Machine.MemoryBytes > 0 {
			memory[n.Node] = n.Machine.MemoryBytes
		}
	}
	if len(memory) == 0 {
		return nil, nil
	}
	docs, err := a.Buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	quotas := map[string]uint64{}
	for _, other := range docs {
		config, err := a.Creator.Config(ctx, other.Name)
		if err != nil {
			return nil, err
		}
		if other.Name == doc.Name {
			config.QuotaBytes = quota
		}
		for _, node := range other.Servers {
			quotas[node] += uint64(config.QuotaBytes)
		}
	}
	for _, node := range doc.Servers {
		if why := health.OversizedQuotas(quotas[node], memory[node]); why != "" {
			warnings = append(warnings, "the quota is too high for "+node+": "+why)
		}
	}
	return warnings, nil
}

// Some bucket settings are allowed although clients or KV engines don't fully support them. Users
// get a warning when they choose such a setting, and the status repeats it for as long as it
// applies.

// limitsOf returns a bucket's limitations, in one sentence each. The last argument lists the nodes
// whose KV engines refuse durable writes because of the bucket's number of replicas.
func limitsOf(vbuckets, replicas int, strict []string) (limits []string) {
	if bits.OnesCount(uint(vbuckets)) != 1 {
		limits = append(limits, fmt.Sprintf(
			"JVM clients (Java, Kotlin, Scala) and other clients won't find each other's documents: "+
				"the number of vbuckets, %d, is not a power of two", vbuckets))
	}
	if vbuckets > settings.HashedVBuckets {
		limits = append(limits, fmt.Sprintf("only the first %d of %d vbuckets get documents", settings.HashedVBuckets, vbuckets))
	}
	if len(strict) > 0 {
		limits = append(limits, fmt.Sprintf("%s: durable writes to vbuckets with %d replicas are refused until the KV engine is restarted",
			strings.Join(strict, ", "), replicas))
	}
	return limits
}

// BucketLimits implements Cluster.BucketLimits.
func (a *Admin) BucketLimits(ctx context.Context, bucket string) ([]string, error) {
	doc, err := a.Buckets.Get(ctx, bucket)
	if err != nil {
		return nil, err
	}
	limits := a.LimitsOf(doc)
	config, err := a.Creator.Config(ctx, bucket)
	if config.Kind == cluster.Ephemeral { // the user may not have asked for that, if the engines already had the bucket
		limits = append(limits, "it is ephemeral: a vbucket loses its documents if all engines that hold its copies stop, even cleanly")
	} else if err != nil && !errors.Is(err, store.ErrNotFound) {
		return nil, err
	}
	oversized, err := a.oversizedQuotas(ctx, doc, config.QuotaBytes)
	return slices.Concat(limits, settings.DurabilityLimits(config.BucketSettings, doc.Replicas), oversized), err
}

// LimitsOf returns the warnings that are due to a bucket's number of vbuckets or replicas. Unlike
// [Admin.BucketLimits], it doesn't warn about the bucket's kind, minimum durability or quota.
func (a *Admin) LimitsOf(doc store.BucketDoc) []string {
	return limitsOf(doc.VBuckets, doc.Replicas, a.Durable.Refusing(doc))
}

// logLimits logs a warning for each of the given sentences, which describe limitations of a bucket.
func (a *Admin) logLimits(bucket string, limits []string) {
	for _, limit := range limits {
		a.Log.With("bucket", bucket).Warn("bucket_limited", "limit", limit)
	}
}
