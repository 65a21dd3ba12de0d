package cache

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// testCache has a quota of 100 bytes. n1 has the replica of n0, and n2 has an active without one.
type testCache struct {
	facts
	machine machine
}

func newTestCache() *testCache {
	full := health.Memory{Used: 80, Quota: 100, Full: 93, Items: 1, Ephemeral: health.Ephemeral{
		TombstoneAge: 24 * time.Hour, LowWatermark: defaultLow, HighWatermark: defaultHigh, Unevictable: 75,
	}}
	return &testCache{
		machine: machine{},
		at:      time.Unix(0, 0), quota: 100, chains: vbmap.Map{{"n0", "n1"}, {"n2", vbmap.Undefined}},
		nodes: map[string]health.Memory{"n0": full, "n1": full, "n2": full},
	}
}

func (c *testCache) edit(node string, f func(m *health.Memory)) {
	memory := c.nodes[node]
	f(&memory)
	c.nodes[node] = memory
}

type changesByNode = map[string][]change

// run lets time pass. The engines take the new settings, but free no memory.
func (c *testCache) run(d time.Duration) changesByNode {
	all := changesByNode{}
	for end := c.at.Add(d); c.at.Before(end); c.at = c.at.Add(interval) {
		for node, change := range c.machine.decide(c.facts) {
			all[node] = append(all[node], change)
			c.edit(node, func(m *health.Memory) {
				if m.Quota = max(m.Quota, change.quota); change.age > 0 {
					m.Ephemeral.TombstoneAge = change.age
				}
				if change.high > 0 {
					m.Ephemeral.LowWatermark, m.Ephemeral.HighWatermark = change.low, change.high
				}
			})
		}
	}
	return all
}

func (c *testCache) fillReplicas(used uint64) {
	c.edit("n1", func(m *health.Memory) { m.Used, m.Ephemeral.Unevictable, m.Items = used, used, used })
}

func TestTheAgeOfTombstonesFallsAtOnceAndRisesSlowly(t *testing.T) {
	c := newTestCache()
	c.edit("n0", func(m *health.Memory) { m.Used, m.Ephemeral.Tombstones = 30, 20 })
	assert.Empty(t, c.run(time.Hour), "there is room for them")
	c.edit("n0", func(m *health.Memory) { m.Used = 80 })
	assert.Equal(t, changesByNode{"n0": {{age: time.Second}}}, c.run(time.Second))
	c.edit("n0", func(m *health.Memory) { m.Ephemeral.Tombstones = 0 })
	assert.Equal(t, changesByNode{"n0": {{age: 10 * time.Second}}}, c.run(15*time.Minute))
	c.machine = machine{} // another manager
	c.run(time.Hour)
	assert.Equal(t, 24*time.Hour, c.nodes["n0"].Ephemeral.TombstoneAge)
}

func TestTombstonesCauseNoEvictionIfUserSetTheirAge(t *testing.T) {
	c := newTestCache()
	c.hasOwnAge = true
	c.fillReplicas(97)
	c.edit("n1", func(m *health.Memory) { m.Ephemeral.Tombstones = 60 })
	assert.Empty(t, c.run(time.Hour))
}

func TestProducersEvictUntilTheirReplicasFit(t *testing.T) {
	c := newTestCache()
	c.fillReplicas(90)
	assert.Empty(t, c.run(2*time.Second), "deletions may be on their way")
	assert.Equal(t, changesByNode{"n0": {{low: 66, high: 75}}}, c.run(time.Hour), "only once, because no deletion arrives")
	c.fillReplicas(88)
	c.target = vbmap.Map{{"n0", "n1"}, {"n2", "n1"}}
	assert.Equal(t, changesByNode{"n0": {{low: 61, high: 70}}, "n2": {{low: 66, high: 75}}}, c.run(time.Minute))
	c.fillReplicas(70)
	assert.Equal(t, []change{{low: 70, high: 80}, {low: 75, high: 85}}, c.run(time.Hour)["n2"])
}

func TestQuotaIsRaisedOnceAndRestoringItIsRetried(t *testing.T) {
	c := newTestCache()
	c.fillReplicas(97)
	assert.Equal(t, []change{{quota: 125}, {restoresQuota: true}, {restoresQuota: true}}, c.run(4 * time.Second)["n1"])
	c.machine.handleRestored("n1")
	assert.Empty(t, c.run(time.Hour)["n1"])
}
