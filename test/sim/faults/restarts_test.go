package faults

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

func TestRandomRestarts(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel()
	tellRandom(t, randomRestarts)
}

// randomRestarts restarts engines, of which A loads slowly or stays off. A second fault follows
// while the cluster serves without A.
func randomRestarts(rng *rand.Rand) (s shape, story []string, single bool) {
	s = shape{nodes: 3 + rng.IntN(2), replicas: oneOf(rng, 1, 2, 2), agents: true, units: true, declared: []string{firstBucket}}
	pick := func(texts ...string) string { return oneOf(rng, texts...) }
	order := rng.Perm(s.nodes)
	roles := strings.NewReplacer("A", fmt.Sprint("n", order[0]), "B", fmt.Sprint("n", order[1]))
	add := func(steps string) { story = append(story, strings.Split(roles.Replace(steps), ", ")...) }
	each := func(nodes []int, steps string) {
		for _, node := range nodes {
			add(strings.ReplaceAll(steps, "N", fmt.Sprint("n", node)) + ", wait " + pick("1ms", "1ms", "3s"))
		}
	}

	add("auto after_s=15 rebuild_after_s=1 add_back_after_s=30, wait 20s")
	if rng.IntN(2) == 0 {
		add("kill A, disk-rate 100 A, start A, wait " + pick("14s", "60s", "60s"))
	} else {
		add("maintenance on, " + pick("stop-manager", "wait 1ms"))
		each(rng.Perm(s.nodes), "stop N, kill-agent N")
		add("stop-manager")
		each(order[1:], "boot N, start-manager")
		add("maintenance off, wait " + pick("100ms", "60s", "60s"))
	}
	add(pick("kill B, start B", "stop B, start B", "stop-manager, start-manager", "cut B, wait 10s, join B", "kill A, start A"))
	add("wait 20s, disk-rate 0 A, boot A, settle")
	return s, story, false
}
