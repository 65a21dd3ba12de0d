package compaction

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestThePurgeIsHeldBackDuringAndAfterAChangeOfTheMap(t *testing.T) {
	day := func(n int) time.Time { return time.Date(2030, 1, n, 0, 0, 0, 0, time.UTC) }
	both, one := vbmap.Map{{"n0", "n1"}}, vbmap.Map{{"n0", ""}}
	var p purges
	for _, step := range []struct {
		what            string
		day             int
		chains, becomes vbmap.Map
		before          time.Time
	}{
		{"the manager starts", 4, both, nil, day(1)},
		{"a failover may have preceded its start", 6, both, nil, day(1)},
		{"nothing has happened for three days", 8, both, nil, day(5)},
		{"a failover", 10, one, nil, day(7)},
		{"after the failover", 12, one, nil, day(7)},
		{"long after the failover", 14, one, nil, day(11)},
		{"a rebalance begins", 15, one, both, purgeNothing},
		{"it has been interrupted", 17, one, both, purgeNothing},
		{"nobody continues it", 19, one, both, day(16)},
		{"it is completed", 20, both, nil, day(17)},
		{"after the rebalance", 22, both, nil, day(17)},
	} {
		doc := store.BucketDoc{Name: "orders", Map: step.chains, Target: step.becomes}
		assert.Equal(t, step.before, p.before(doc, 72*time.Hour, day(step.day)), "%s, before the next check", step.what)
		p = p.after([]store.BucketDoc{doc}, day(step.day))
		assert.Equal(t, step.before, p.before(doc, 72*time.Hour, day(step.day)), step.what)
	}
	assert.Empty(t, p.after(nil, day(23)), "the bucket is deleted")
}

func TestThePurgeFollowsTheBucketsTombstoneAge(t *testing.T) {
	start := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	later, doc := start.Add(5*time.Hour), store.BucketDoc{Name: "orders", Map: vbmap.Map{{"n0"}}}
	p := purges{}.after([]store.BucketDoc{doc}, start)
	assert.Equal(t, later.Add(-time.Hour), p.before(doc, time.Hour, later))
	assert.Equal(t, start.Add(-240*time.Hour), p.before(doc, 240*time.Hour, later))
	assert.Equal(t, purgeNothing, p.before(doc, 65*365*24*time.Hour, later))

	doc.Target = vbmap.Map{{"n1"}}
	p = p.after([]store.BucketDoc{doc}, start)
	assert.Equal(t, purgeNothing, p.before(doc, time.Hour, later), "a rebalance may outlast the tombstones")
}
