package healing

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

func TestOnlyTheDisksOfPersistentBucketsKeepAnEngineFromFlushing(t *testing.T) {
	full, roomy := hoststat.Space{Size: 1 << 30}, hoststat.Space{Size: 1 << 30, Free: 1 << 20}
	disks := map[string]hoststat.Space{"": full, "data/b": full, "/roomy/b": roomy, "/full/b": full, "/unknown/b": {}}
	send := func(_ context.Context, _, _ string, order enginecmd.Order) error {
		disk, isMeasured := disks[order.Command.(enginecmd.MeasureDisk).Directory]
		if !isMeasured {
			return errors.New("no answer")
		}
		*order.Answer.(*hoststat.Space) = disk
		return nil
	}
	isFull := func(buckets ...cluster.BucketConfig) bool { return anyDiskIsFull(t.Context(), send, "n0", buckets) }
	in := func(directory string) cluster.BucketConfig {
		return cluster.BucketConfig{Name: "b", Directory: directory}
	}

	assert.False(t, isFull(in("/roomy")), "only the engine's folder is full")
	assert.False(t, isFull(in("/unknown"), in("/silent")))
	assert.False(t, isFull(cluster.BucketConfig{Name: "b", Directory: "data", Kind: cluster.Ephemeral}))
	assert.True(t, isFull(in("data")))
	assert.True(t, isFull(in("/roomy"), in("/full")))
}
