package faults

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// randomMeddling is like [randomStory], but the cluster heals itself, and the operator doesn't wait
// for that. Commands arrive before the failover, during the rebuild, just before the return and
// during it. The fault may also interrupt the removal of a node.
func randomMeddling(rng *rand.Rand) (s shape, story []string, single bool) {
	s = shape{nodes: 4 + rng.IntN(2), replicas: 1 + rng.IntN(2), agents: true}
	pick := func(texts ...string) string { return texts[rng.IntN(len(texts))] }
	order := rng.Perm(s.nodes)
	// A has the fault, and L is the only node that may be removed.
	roles := strings.NewReplacer("A", fmt.Sprint("n", order[0]), "L", fmt.Sprint("n", order[rng.IntN(2)]))
	add := func(steps string) { story = append(story, strings.Split(roles.Replace(steps), ", ")...) }
	upTo := func(ms int) string { return fmt.Sprintf("wait %dms", 1+rng.IntN(ms)) }
	meddle := func() {
		for range 1 + rng.IntN(3) {
			add(pick(upTo(1000), upTo(8000), "await-rebuild, "+upTo(300)))
			add(pick("advice", "advice", "advice", "advice", "advice", "stop-manager, start-manager",
				"stop-manager, start-manager", "start-removal L",
				"now add-back A", "now rebalance", "now failover A", "now stop",
				"now auto-failover reset", "maintenance on, wait 3s, advice, maintenance off"))
		}
	}

	add("auto after_s=2 add_back_after_s=3 rebuild_after_s=" + pick("1", "1", "10", "-1"))
	if rng.IntN(3) == 0 {
		add("start-removal L, " + upTo(600))
	}
	fault := [][2]string{
		{"kill A", "start A"}, {"kill A, kill-agent A", "start A, start-agent A"}, {"freeze A", "thaw A"}, {"cut A", "join A"},
	}[rng.IntN(4)]
	add(fault[0] + ", " + upTo(6000))
	meddle()
	add(fault[1])
	meddle()
	return s, append(story, "wait 20s"), false
}
