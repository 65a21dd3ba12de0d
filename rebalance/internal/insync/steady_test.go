package insync

import (
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
)

// mostlyIdleBucket is a bucket of one vbucket that is mostly idle. Its answers share their maps
// until something changes.
type mostlyIdleBucket struct {
	rng     *rand.Rand
	chain   vbmap.Chain
	answers map[string]workercmd.Copies
}

func (b *mostlyIdleBucket) heal() {
	b.chain = vbmap.Chain{"A", "B"}
	vbCopy := workercmd.Copy{
		State: mcbp.VBucketActive, HighSeqno: 9, Complete: 9, Persisted: 9,
		HighPrepared: 5, Completed: 5, UUID: 1, Topology: [][]string{b.chain},
	}
	b.answers = map[string]workercmd.Copies{"A": {Admits: true, Copies: map[uint16]workercmd.Copy{0: vbCopy}}}
	vbCopy.State, vbCopy.Topology = mcbp.VBucketReplica, nil
	b.answers["B"] = workercmd.Copies{
		Admits: true, Copies: map[uint16]workercmd.Copy{0: vbCopy},
		Streams: map[uint16]string{0: "A"}, Heard: map[string]time.Duration{"A": time.Minute},
	}
}

// disturb changes one thing about one node.
func (b *mostlyIdleBucket) disturb() {
	name := []string{"A", "B"}[b.rng.IntN(2)]
	answer, answers := b.answers[name]
	edit := func(change func(*workercmd.Copy)) func() {
		return func() {
			vbCopy := answer.Copies[0]
			change(&vbCopy)
			answer.Copies = map[uint16]workercmd.Copy{0: vbCopy}
		}
	}
	changes := []func(){
		edit(func(c *workercmd.Copy) {
			c.HighSeqno, c.Complete, c.Persisted = c.HighSeqno+1, c.HighSeqno+1, c.HighSeqno+1
		}),
		edit(func(c *workercmd.Copy) { c.Persisted = 1 }),
		edit(func(c *workercmd.Copy) { c.Complete = 1 }),
		edit(func(c *workercmd.Copy) { c.HighPrepared++ }),
		edit(func(c *workercmd.Copy) { c.UUID++ }),
		edit(func(c *workercmd.Copy) { c.State = mcbp.VBucketDead }),
		func() { answer.Admits = false },
		func() { answer.Streams = nil },
		func() { answer.Silent = map[string]time.Duration{"A": 9 * time.Second} },
		func() { b.chain = vbmap.Chain{"B", "A"} },
		func() { b.chain = vbmap.Chain{"A", "C"} },
		func() { answers = false },
	}
	changes[b.rng.IntN(len(changes))]()
	if b.answers[name] = answer; !answers {
		delete(b.answers, name)
	}
}

// cloneAnswers returns equal answers with maps of their own, which a tracker always judges in full.
func (b *mostlyIdleBucket) cloneAnswers() map[string]workercmd.Copies {
	answers := maps.Clone(b.answers)
	for node, answer := range answers {
		answer.Copies = maps.Clone(answer.Copies)
		answers[node] = answer
	}
	return answers
}

// The explorations of package repair give the tracker new maps in each poll. This test carries
// their results over to idle buckets.
func TestSkippingASteadyPollChangesNothing(t *testing.T) {
	b, skipped := &mostlyIdleBucket{rng: seeds.Rand()}, map[bool]int{}
	for range long.Choose(100, 1000) {
		skipping, judging, now := New(), New(), time.Unix(1e9, 0)
		for _, name := range []string{"A", "B", "C"} { // otherwise merely asking about a node would make a difference
			skipping.nodes[name], judging.nodes[name] = &node{}, &node{}
		}
		b.heal()
		for step := range 100 {
			now = now.Add([]time.Duration{100 * time.Millisecond, time.Second, WatchInterval, WatchInterval}[b.rng.IntN(4)])
			event, watches := b.rng.IntN(40), b.rng.IntN(3) > 0
			switch {
			case event < 2, step == 0 && event%2 == 0:
				b.disturb()
			case event == 2:
				b.heal()
			}
			in := Poll{At: now, Map: vbmap.Map{b.chain}, Answers: maps.Clone(b.answers)}
			if last := map[bool]*Poll{true: skipping.watched.uneventful, false: skipping.observed}[watches]; skipping.isSteady(
				&poll{Poll: in}, last) {
				skipped[watches]++
			}
			for _, tracker := range []*Tracker{skipping, judging} {
				switch event {
				case 3:
					tracker.MayRollBack(Key{0, "B"})
				case 4:
					tracker.Moved(0, b.chain)
				case 5:
					tracker.Excluding(Key{0, "B"}, now)
				case 6:
					tracker.Admitted("A", now)
				}
				if watches {
					tracker.Watch(in, []string{"A", "B"}, in.Map, event == 7)
				} else {
					tracker.Observe(in)
				}
				in.Answers = b.cloneAnswers()
			}
			require.Nil(t, judging.observed)
			got := skipping.Clone()
			got.observed, got.watched.uneventful = nil, nil
			require.Equal(t, judging, got, "step %d", step)
		}
	}
	assert.Greater(t, min(skipped[true], skipped[false]), 100, "both kinds of poll are often skipped")
}
