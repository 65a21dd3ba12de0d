package planner

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// KV engines don't report their free disk space, so the configuration may give the size
// of the disk.
func TestFreeDiskIsTheLowerOfMeasuredAndConfigured(t *testing.T) {
	s := &Planner{Health: health.New(health.Options{}), Settings: new(atomic.Pointer[settings.Live])}
	s.Settings.Store(settings.Of((&cluster.Config{DiskSpace: map[string]int64{"n0": 1000}})))
	assert.EqualValues(t, 700, *s.freeDisk("n0", health.Disk{Used: 300}))
	assert.Zero(t, *s.freeDisk("n0", health.Disk{Used: 2000}), "it uses more than it has")
	assert.Nil(t, s.freeDisk("n1", health.Disk{Used: 300}))
	for measured, want := range map[uint64]uint64{0: 0, 600: 600, 5000: 700} {
		assert.Equal(t, want, *s.freeDisk("n0", health.Disk{Used: 300, Free: &measured}))
		assert.Equal(t, measured, *s.freeDisk("n1", health.Disk{Used: 300, Free: &measured}))
	}
}

func TestPlanRejectsRequestsThatWouldLoseData(t *testing.T) {
	_, err := OfMove(3, vbmap.Chain{"", "n1"}, vbmap.Chain{"n2", "n1"})
	var refused *cluster.NoActive
	require.ErrorAs(t, err, &refused)
	_, err = OfMove(3, vbmap.Chain{"n0", "n1"}, vbmap.Chain{"", ""})
	require.ErrorAs(t, err, &refused)
	_, err = OfMove(3, vbmap.Chain{"", ""}, vbmap.Chain{"n0", "n1"})
	require.NoError(t, err)
}
