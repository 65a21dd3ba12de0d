package janitor

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestBucketRepairsRunSeriallyUnlessSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		takes := map[string]time.Duration{"quick": time.Millisecond, "slow": time.Minute}
		reports := repairStaggered([]string{"quick", "slow", "sound", "last"},
			func(bucket string, awaitStart func()) cluster.JanitorBucketReport {
				if bucket != "sound" {
					awaitStart()
				}
				report := cluster.JanitorBucketReport{Name: bucket + " after " + time.Since(began).String()}
				<-time.After(takes[bucket])
				return report
			})
		assert.Equal(t, []cluster.JanitorBucketReport{
			{Name: "quick after 0s"}, {Name: "slow after 1ms"}, {Name: "sound after 0s"}, {Name: "last after 1.001s"},
		}, reports)
	})
}

func TestAPanicInARepairReachesTheCaller(t *testing.T) {
	assert.Panics(t, func() {
		repairStaggered([]string{"orders"}, func(string, func()) cluster.JanitorBucketReport { panic("bug") })
	})
}
