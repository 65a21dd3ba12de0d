package insync

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestAfterADisasterOnlyTheRecordedLossesAreTrusted(t *testing.T) {
	now := time.Date(2026, 12, 28, 0, 0, 0, 0, time.UTC)
	doc := store.BucketDoc{UUID: "u", Map: vbmap.Map{{"A", "B", "C"}}}
	tracker, err := Load(doc, []byte(`{"uuid":"u","gaps":[{"node":"C","fenced":true,"vbuckets":[[0,0]]}],
		"losses":[{"since":"1970-01-01T00:00:00Z","found":"2026-12-27T00:00:00Z","vbuckets":[0],"emptied":true}]}`))
	require.NoError(t, err)
	require.Nil(t, tracker.Lacks(0, doc.Map[0], []string{"B"}))

	tracker.Distrust(now, doc)
	stored, err := tracker.TakeRecord(doc.UUID)
	require.NoError(t, err)
	tracker, err = Load(doc, stored)
	require.NoError(t, err)
	assert.Equal(t, map[string]Gap{"B": {Forgot: true}, "C": {Forgot: true}}, tracker.Gaps(0, doc.Map[0]))
	losses := tracker.reportableLosses(now, doc.Map)
	require.Len(t, losses, 2)
	assert.True(t, losses[0].Emptied, "a possible loss must not hide a certain one")
}

func TestAVBucketIsOnlyReportedAsEmptiedOnceItIsRecreated(t *testing.T) {
	now, tracker := time.Unix(1e9, 0), New()
	lost, target := vbmap.Map{{"A"}, {vbmap.Undefined}}, vbmap.Map{{"A"}, {"A"}}
	tracker.tracking = true
	tracker.Recreating(now, lost, target)
	assert.Empty(t, tracker.reportableLosses(now, lost))
	require.Len(t, tracker.reportableLosses(now, target), 1)
	assert.Equal(t, "vb 1 lost all documents, and had to be recreated empty", tracker.reportableLosses(now, target)[0].String())
}

// The backup with its documents is kept for as long as the loss is reported.
func TestAnEmptiedVBucketIsReportedUntilItIsAcknowledged(t *testing.T) {
	now, tracker, chains := time.Unix(1e9, 0), New(), vbmap.Map{{"A"}, {"A"}}
	tracker.Lose(cluster.PossibleLoss{Since: cluster.Unwatched, Found: now, Emptied: true}, 0)
	for range 2 * maxLosses {
		now = now.Add(time.Minute)
		tracker.Lose(cluster.PossibleLoss{Since: now, Found: now}, 1)
	}
	assert.Len(t, tracker.reportableLosses(now, chains), maxLosses)
	losses := tracker.reportableLosses(now.Add(2*lossRetention), chains)
	require.Len(t, losses, 1)
	assert.True(t, losses[0].Emptied)
}

func TestLossesWithOneReasonDoNotCrowdOutEachOther(t *testing.T) {
	now, tracker := time.Unix(1e9, 0), New()
	var want, got []uint16
	for vb := range uint16(2 * maxLosses) {
		now = now.Add(time.Minute)
		tracker.Lose(cluster.PossibleLoss{Since: cluster.Unwatched, Found: now, Reason: "expired"}, vb)
		want = append(want, vb)
	}
	for _, loss := range tracker.losses {
		got = append(got, loss.VBuckets...)
	}
	assert.ElementsMatch(t, want, got)
}
