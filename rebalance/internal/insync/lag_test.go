package insync

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

func TestWasEmptyNeedsRecentProof(t *testing.T) {
	empty := serving(0, "1")
	empty.Copies[0] = workercmd.Copy{State: mcbp.VBucketActive, UUID: 1}
	tracker := observeAll(New(), answers{"A": empty, "B": serving(1, "1")}, answers{"A": serving(0, "1")})
	assert.True(t, tracker.WasEmpty(0, "A"))
	assert.False(t, tracker.WasEmpty(1, "B"), "it had data")

	tracker.LastHeard("A", time.Unix(5, 0))
	assert.False(t, tracker.WasEmpty(0, "A"), "it has served for too long since")

	tracker.Admitted("A", time.Unix(6, 0))
	assert.False(t, tracker.WasEmpty(0, "A"), "a restarted engine has its files")
}
