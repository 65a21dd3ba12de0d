package scrub

import (
	"encoding/json"
	"os"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// bucket has four vbuckets, which are compared an hour apart.
type bucket struct {
	progress
	facts
	results map[uint16][]cluster.ReplicaDifference
}

func newBucket() *bucket {
	all := []string{"n0", "n1", "n2"}
	doc := store.BucketDoc{UUID: "u", Servers: all, Map: vbmap.Map{{"n0", "n1"}, {"n1", "n2"}, {"n1", "n0"}, {"n2", "n0"}}}
	b := &bucket{now: time.Unix(1e9, 0), doc: doc, members: all, idle: true}
	b.results = map[uint16][]cluster.ReplicaDifference{}
	b.after(0)
	return b
}

// after lets time pass, and compares the vbuckets that are then due.
func (b *bucket) after(d time.Duration) (compared []uint16) {
	b.now = b.now.Add(d)
	for {
		b.observe(b.facts)
		vb, due := b.take(b.facts, time.Hour)
		if !due {
			return compared
		}
		b.handleCompared(vb, b.results[vb])
		compared = append(compared, vb)
	}
}

func (b *bucket) shown() *cluster.Comparison { return b.status(b.now, 4*time.Hour) }

func TestAPassIsSpreadOverTheInterval(t *testing.T) {
	b := newBucket()
	for vb := range uint16(4) {
		assert.Empty(t, b.after(59*time.Minute))
		assert.Zero(t, b.Completed)
		assert.Equal(t, []uint16{vb}, b.after(time.Minute))
	}
	assert.Equal(t, b.now, b.Completed)
	assert.Equal(t, []uint16{0}, b.after(100*time.Hour), "lost time is not made up in a burst")
	assert.Empty(t, b.after(-50*time.Hour))
	assert.Equal(t, []uint16{1}, b.after(time.Hour), "a clock that went back doesn't stop the pass")
}

func TestAPassIsOnlyCompleteOnceSkippedVBucketsHaveBeenCompared(t *testing.T) {
	b := newBucket()
	b.results[0] = []cluster.ReplicaDifference{{Kind: cluster.DiffersBehind, Replica: "n1", Text: "why"}}
	for range 9 {
		assert.Contains(t, b.after(time.Hour), uint16(0))
	}
	assert.Equal(t, &cluster.Comparison{Overdue: true, Problem: "vb 0: why"}, b.shown())
	clear(b.results)
	assert.Equal(t, []uint16{1, 0}, b.after(time.Hour))
	assert.Equal(t, &cluster.Comparison{Completed: b.now.Add(-2 * time.Hour)}, b.shown())
}

func TestOnlyARaisedLimitMakesAllVBucketsUrgent(t *testing.T) {
	b := newBucket()
	for _, step := range []struct {
		limits maxttl.Limits
		urgent int
	}{
		{maxttl.Limits{Bucket: 60}, 0},
		{maxttl.Limits{Bucket: 90}, 4},
		{maxttl.Limits{Bucket: 90, Collections: map[uint32]int64{8: 30}}, 0},
		{maxttl.Limits{Bucket: 90, Collections: map[uint32]int64{8: 0}}, 4},
		{maxttl.Limits{Bucket: 30}, 0},
		{maxttl.Limits{}, 4},
	} {
		b.limits = step.limits
		assert.Len(t, b.after(0), step.urgent, "%v", step.limits)
	}
}

func TestTheCopiesOfAReturnedNodeComeFirst(t *testing.T) {
	b := newBucket()
	b.doc.Servers = b.members[:2]
	assert.Empty(t, b.after(0))
	b.doc.Servers = b.members
	b.idle = false
	assert.Empty(t, b.after(0), "it may get more vbuckets")
	b.idle = true
	assert.Equal(t, []uint16{1, 3}, b.after(0))
}

func TestFindingsAreCheckedAgainAfterChanges(t *testing.T) {
	b := newBucket()
	differs := findings.Finding{Copies: map[string]findings.Copy{"n0": {Variant: 1}, "n1": {Variant: 2}}}
	b.found = findings.Bucket{0: differs, 2: differs}
	b.after(time.Hour)
	b.doc.Epoch++
	assert.ElementsMatch(t, []uint16{0, 2}, b.after(0))
	b.found[2] = findings.Finding{Copies: map[string]findings.Copy{"n0": {Variant: 1, Unreadable: true}}}
	b.doc.Epoch++
	assert.Equal(t, []uint16{0}, b.after(0))
}

func TestAShorterIntervalEndsTheRest(t *testing.T) {
	now := time.Unix(1e9, 0)
	rest := restPeriod{until: now.Add(time.Hour), interval: 168 * time.Hour}
	assert.False(t, rest.isOver(now, rest.interval))
	assert.True(t, rest.isOver(rest.until, rest.interval))
	assert.True(t, rest.isOver(now, time.Minute))
}

func TestFailedReadsDoNotStopTheComparisonThatCausesThem(t *testing.T) {
	assert.True(t, mayRead(cluster.NodeUp, cluster.NodeDiskFailing))
	assert.False(t, mayRead(cluster.NodeUp, cluster.NodeFull))
}

func TestStoredRecordsStillOpen(t *testing.T) {
	stored, err := os.ReadFile("testdata/0.9.json")
	require.NoError(t, err)
	b := newBucket()
	require.NoError(t, json.Unmarshal(stored, &b.progress))
	again, err := json.Marshal(b.progress)
	require.NoError(t, err)
	migrated := regexp.MustCompile(`"differences":.*`) // package store turns them into findings
	assert.JSONEq(t, migrated.ReplaceAllString(string(stored), ""), string(again))

	b.doc.UUID = "recreated"
	b.after(0)
	assert.Equal(t, &cluster.Comparison{}, b.shown())
}
