package repair

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestALossIsReportedForAWeekOrUntilItIsAcknowledged(t *testing.T) {
	doc := store.BucketDoc{Name: "orders", UUID: "u", Map: vbmap.Map{{"n1"}}}
	found := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	maps := keptGaps{of: map[string]string{}}
	managerAfter := func(age time.Duration) *Repairer {
		r := New(Env{Maps: maps})
		r.now = func() time.Time { return found.Add(age) }
		return r
	}
	reportedAfter := func(age time.Duration) []cluster.PossibleLoss {
		is, err := managerAfter(age).Safety(t.Context(), doc, func(string) bool { return true })
		require.NoError(t, err)
		return is.Losses
	}
	require.NoError(t, managerAfter(0).withGaps(t.Context(), doc, func(g *Gaps) bool { g.lose(found, time.Time{}, 0); return true }))
	assert.Len(t, reportedAfter(lossKeptFor), 1)
	assert.Empty(t, reportedAfter(lossKeptFor+time.Second))

	acknowledged, err := managerAfter(time.Hour).AcknowledgeLosses(t.Context(), doc)
	require.NoError(t, err)
	assert.Len(t, acknowledged, 1)
	assert.Empty(t, reportedAfter(time.Hour), "the next manager knows")
}
