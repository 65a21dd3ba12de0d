package timing_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

func TestBootTimeAdvancesWhileTheMachineIsAwake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, usual := timing.BootTime(), time.Now()
		for range 1000 {
			<-time.After(time.Second)
			assert.InDelta(t, time.Since(usual), timing.BootTime().Sub(began), float64(2*time.Millisecond))
		}
	})
}
