package healing

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// afterOutages lets the nodes a, b and c go through outages, after which the health checks call
// those that were down flapping. It returns the decision that follows.
func afterOutages(outages ...func(*facts)) *decision {
	m, now, wereDown := newMemory(), origin, []string{}
	observe := func(change func(*facts)) *facts {
		now = now.Add(10 * time.Second)
		f := markedCluster()
		f.At, f.Marked, f.Nodes[0].Machine.Stop.ID = now, nil, ""
		for i, n := range f.Nodes {
			f.Nodes[i].Heard, f.Nodes[i].Since, f.Nodes[i].IsFlapping = now, now.Add(-5*time.Second), slices.Contains(wereDown, n.Name)
		}
		change(f)
		wereDown = append(wereDown, f.suspects()...)
		m.observe(f)
		return f
	}
	var f *facts
	for _, outage := range outages {
		observe(outage)
		f = observe(func(*facts) {})
	}
	return decide(f, m)
}

func crash(i int) func(*facts) {
	return func(f *facts) { f.Nodes[i].State, f.Nodes[i].Problem = cluster.NodeDown, cluster.NodeRefused }
}

func cutOff(i int, witnesses ...string) func(*facts) {
	return func(f *facts) {
		f.Nodes[i].State, f.Nodes[i].Problem, f.Nodes[i].Witnesses = cluster.NodeDown, cluster.NodeNoAgent, witnesses
	}
}

func TestOnlyANodesOwnOutagesMakeItHandOver(t *testing.T) {
	for name, c := range map[string]struct {
		third func(*facts)
		moves bool
	}{
		"a crash":                         {crash(0), true},
		"a cut":                           {cutOff(0, "b", "c"), true},
		"no outage":                       {func(*facts) {}, false},
		"another node's crash":            {crash(1), false},
		"a cut that only the leader sees": {cutOff(0), false},
		"the leader's link":               {func(f *facts) { cutOff(0, "c")(f); cutOff(1, "c")(f) }, false},
		"a crash of all engines":          {func(f *facts) { crash(0)(f); crash(1)(f); crash(2)(f) }, false},
		"a clean stop":                    {func(f *facts) { crash(0)(f); f.Nodes[0].WasShutDown = true }, false},
		"a reboot":                        {func(f *facts) { cutOff(0, "b")(f); f.Nodes[0].InRestartWindow = true }, false},
		"a blip that only one node's timeout notices": {func(f *facts) {
			cutOff(0, "b", "c")(f)
			f.Nodes[1].Heard, f.Nodes[2].Heard = f.At.Add(-4*time.Second), f.At.Add(-4*time.Second)
		}, false},
	} {
		s := afterOutages(crash(0), cutOff(0, "b"), c.third).step
		if assert.Equal(t, c.moves, s != nil, name) && c.moves {
			assert.Equal(t, flapStep, s.kind, name)
			assert.Equal(t, []string{"a"}, s.nodes, name)
		}
	}
}

func TestNothingMovesIfMostNodesFlapOrNoFailbackWouldFollow(t *testing.T) {
	assert.Nil(t, afterOutages(slices.Repeat([]func(*facts){crash(0), crash(1)}, 3)...).step)
	d := afterOutages(crash(0), crash(0), crash(0))
	d.Settings.AddBackAfter = cluster.Never
	assert.Nil(t, decide(d.facts, d.memory).step)
}

func TestAFlappingNodeIsTheLastChoiceOfAHandover(t *testing.T) {
	d := afterOutages(crash(1), crash(1), crash(1))
	require.Equal(t, []string{"b"}, d.Flapping)
	doc := d.Buckets[0]
	doc.Map = vbmap.Map{{"a", "b", "c"}, {"a", "b", "c"}, {"a", "b", ""}}
	toC := catalog.Failback{Node: "c", Bucket: "orders", VBuckets: []uint16{0, 1}}
	assert.Equal(t, []catalog.Failback{{Node: "b", Bucket: "orders", VBuckets: []uint16{2}}, toC}, d.successors("a", doc))
	assert.Equal(t, []catalog.Failback{toC}, d.successors("a", doc, d.Flapping...))
}
