//go:build !race

package dcp_test

import (
	"flag"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
)

var (
	walks = flag.Int("explore.walks", long.Choose(100, 2000), "how many random walks to take")
	seed  = flag.Uint64("explore.seed", seeds.First(), "the first walk's seed; the others count on from it")
)

// walkSteps is the length of a walk.
const walkSteps = 400

// wild is a world in which everything can happen at once. No search could finish it.
var wild = config{
	name: "wild", vbs: 3,
	calls: [][][]dcp.RawChange{
		{add(0, 1, 2), closing(0, 1, 2), both(closing(0), add(1, 2)), takeover(0), takeover(2), both(takeover(1), add(2))},
		{add(0), add(1), closing(0), closing(1, 2), takeover(0), bareTakeover(1), both(add(1), closing(1))},
	},
	refuse: true, rollback: 3, ends: true, lateEnds: true, drop: true, eof: true,
	mute: true, refuseClose: true, alien: true, repeat: true, malformed: true,
	time: true, progress: true, overtake: true, mail: true,
	stop: true, fence: true, cancel: true, refused: true,
}

// rare are actions that end much of what is in progress; if they were as frequent as others, a walk
// would see little else.
func rare(a action) bool {
	switch a.kind {
	case actStop, actReset, actClose, actFence, actCancel, actTick, actStrange, actGiveUp:
		return true
	}
	return false
}

func TestRandomWalks(t *testing.T) {
	t.Parallel()
	tally := newTally()
	steps, longest := 0, 0
	var choices []action
	for n := range *walks {
		rng := rand.New(rand.NewPCG(*seed+uint64(n), 0))
		w := newWorld(&wild, tally)
		// Each walk has its own frequency of rare actions.
		temper := 2 << rng.IntN(7)
		var path []action
		for range walkSteps {
			if choices = w.actions(choices); len(choices) == 0 {
				break
			}
			a := choices[rng.IntN(len(choices))]
			for try := 0; try < 12 && ((rare(a) && rng.IntN(temper) != 0) || (a.kind == actStop && rng.IntN(100) != 0)); try++ {
				a = choices[rng.IntN(len(choices))]
			}
			path = append(path, a)
			w.do(a)
			if w.broken != nil {
				s := search{found: w.broken, story: describePath(&wild, path)}
				require.Failf(t, "a promise is broken", "seed %d: %s", *seed+uint64(n), s.verdict())
			}
		}
		steps += len(path)
		longest = max(longest, len(path))
	}
	t.Logf("%d walks, %d steps, the longest %d; %d cells", *walks, steps, longest, len(tally.cells))
}
