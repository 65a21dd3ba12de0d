package healing

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// withFreeSpace returns nodes whose disks have these percentages free. The first disk is bad.
func withFreeSpace(percentages ...uint64) *facts {
	f := &facts{At: origin, Frozen: 5 * time.Second}
	for i, free := range percentages {
		n := node{Name: string(rune('a' + i)), State: cluster.NodeUp, BadDisk: i == 0}
		n.DiskFreeKnown, n.DiskFree, n.DiskSize = true, free, 100
		f.Nodes = append(f.Nodes, n)
	}
	return f
}

func TestAFailedOverEngineIsOnlyExpendableIfItsActivesWereMoved(t *testing.T) {
	f := &facts{Buckets: []store.BucketDoc{{Map: vbmap.Map{{"failed", "evacuated"}}}}}
	f.Returns = []catalog.PendingReturn{
		f.nextReturn("stopping", plan{isHandover: true}), f.nextReturn("evacuated", plan{}), f.nextReturn("failed", plan{}),
	}
	f.FailedOver, f.Buckets = []string{"stopping", "evacuated", "failed", "by an operator"}, nil
	assert.True(t, f.isExpendable("stopping"))
	assert.True(t, f.isExpendable("evacuated"))
	assert.False(t, f.isExpendable("added back"))
	assert.False(t, f.isExpendable("failed"))
	assert.False(t, f.isExpendable("by an operator"))
	assert.False(t, f.nextReturn("failed", plan{}).Evacuated, "its failover is only being completed")
	f.WithOldCopies = []string{"stopping"}
	assert.False(t, f.isExpendable("stopping"), "it has only handed over the buckets that it had rejoined")
}

func TestOnlyTroubleOnMostDisksPreventsAFailover(t *testing.T) {
	bad := []string{"a"}
	assert.NoError(t, withFreeSpace(0, 50, 50).sharedDiskTrouble(bad))
	assert.NoError(t, withFreeSpace(0, 2, 50, 50).sharedDiskTrouble(bad))
	assert.NoError(t, withFreeSpace(50, 2, 2).sharedDiskTrouble(bad), "its trouble isn't a lack of space")
	assert.ErrorContains(t, withFreeSpace(0, 2, 50).sharedDiskTrouble(bad), "the disks of a and b")

	f := withFreeSpace(50, 50, 50)
	f.Nodes[1].DiskWaits, f.Nodes[2].HadDiskErrors = time.Minute, true
	assert.ErrorContains(t, f.sharedDiskTrouble(bad), "the disks of a, b and c")
	f.Nodes[0].State = cluster.NodeDown
	assert.NoError(t, f.sharedDiskTrouble(bad), "its vbuckets are offline, so a failover helps")
}

func TestAFailoverOnlyWaitsForVBucketsThatKeepMoving(t *testing.T) {
	f := withFreeSpace(0, 50)
	f.Evacuates, f.Buckets = true, []store.BucketDoc{{Map: vbmap.Map{{"a", "b"}, {"a", "b"}}}}
	var e evacuation
	after := func(pause time.Duration) time.Time {
		f.At = f.At.Add(pause)
		e.observe(f)
		return e.delaysUntil("a")
	}
	assert.Equal(t, origin.Add(evacuationTimeout), after(0))
	assert.Equal(t, origin.Add(evacuationTimeout), after(10*time.Second))
	f.Buckets[0].Map[0] = vbmap.Chain{"b", "a"}
	assert.Equal(t, origin.Add(20*time.Second+evacuationTimeout), after(10*time.Second))
	f.Evacuates, f.Run, f.Buckets[0].Map[0] = false, rebalancer.Reconciliation, vbmap.Chain{"b", "c"}
	assert.Equal(t, origin.Add(30*time.Second+evacuationTimeout), after(10*time.Second), "another rebalance is emptying the node")
	f.Nodes[0].State = cluster.NodeDown
	assert.Zero(t, after(time.Second), "its engine no longer answers")
}
