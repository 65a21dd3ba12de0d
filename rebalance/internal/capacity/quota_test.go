package capacity

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
)

func TestQuotaWarning(t *testing.T) {
	keys := health.Memory{Documents: 600, Ejects: health.EjectsValues}
	assert.Contains(t, QuotaWarning(keys, 1000), "its keys alone take 60%")
	assert.Empty(t, QuotaWarning(keys, 2000))
	documents := health.Memory{Documents: 600}
	assert.Contains(t, QuotaWarning(documents, 500), "its documents take 120%")
	assert.Empty(t, QuotaWarning(documents, 1000))
}

func TestAQuotaIsOnlySuggestedIfTheReplicasDoNotFit(t *testing.T) {
	const mib = 1 << 20
	b := cluster.BucketStatus{VBuckets: 12, Replicas: 1, QuotaBytes: 100 * mib}
	b.Map.Nodes = map[string]cluster.CopyCount{"n0": {Active: 6, Replica: 2}, "n1": {Active: 6, Replica: 2}}
	memory := func(string) health.Memory {
		return health.Memory{Quota: 100 * mib, Full: 93 * mib, Documents: 64 * mib}
	}
	assert.EqualValues(t, 130*mib, QuotaForReplicas(b, 2, memory), "96 MiB of documents need a quota of 103.2 MiB")
	assert.Zero(t, QuotaForReplicas(b, 3, memory))
	assert.Zero(t, QuotaForReplicas(b, 2, func(string) health.Memory { return health.Memory{} }), "nothing is known")

	b.KeptChanges = slices.Repeat(cluster.Divergence{{Node: "n1"}}, 8)
	crowded := func(node string) health.Memory {
		m := memory(node)
		m.Documents *= map[string]uint64{"n0": 1, "n1": 2}[node]
		return m
	}
	assert.EqualValues(t, 173*mib, QuotaForReplicas(b, 3, crowded), "n1 needs 128 MiB with its diverged copies")
}
