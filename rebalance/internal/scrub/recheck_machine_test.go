package scrub

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// lasting has findings that no check ends.
type lasting struct {
	rechecks
	chains map[vbucket]vbmap.Chain
	second int64
}

func newLasting(vbuckets uint16) *lasting {
	l := &lasting{chains: map[vbucket]vbmap.Chain{}}
	for vb := range vbuckets {
		l.chains[vbucket{"orders", vb}] = vbmap.Chain{"a", "b"}
	}
	return l
}

// until returns the seconds at which each vbucket was checked.
func (l *lasting) until(end int64, isUnreadable bool) map[uint16][]int64 {
	checked := map[uint16][]int64{}
	for ; l.second < end; l.second++ {
		now := time.Unix(l.second, 0)
		l.observe(now, l.chains)
		if due := l.due(now); len(due) > 0 {
			checked[due[0].vb] = append(checked[due[0].vb], l.second)
			l.handleStillOpen(due[0], now, now, isUnreadable)
		}
	}
	return checked
}

func TestTheDelayGrowsUntilTheChainChanges(t *testing.T) {
	l := newLasting(1)
	assert.Equal(t, []int64{15, 45, 105, 225}, l.until(300, false)[0])
	l.chains[vbucket{"orders", 0}] = vbmap.Chain{"a", "c"}
	assert.Equal(t, []int64{315, 345}, l.until(400, false)[0])
	clear(l.chains)
	assert.Empty(t, l.until(1000, false))
	assert.Empty(t, l.open)
}

func TestUnreadableCopiesAreReadFarApartAndNewFindingsFirst(t *testing.T) {
	l := newLasting(3)
	assert.Equal(t, map[uint16][]int64{0: {15}, 1: {45}, 2: {75}}, l.until(80, true))
	l.chains[vbucket{"orders", 9}] = vbmap.Chain{"a", "b"}
	assert.Equal(t, map[uint16][]int64{9: {105}, 0: {135}}, l.until(140, true))
}
