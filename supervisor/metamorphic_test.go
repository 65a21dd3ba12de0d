package supervisor

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
)

var (
	trees = flag.Int("trees", long.Choose(60, 300), "how many random trees TestMetamorphic tells stories of")
	seed  = flag.Uint64("seed", seeds.First(), "the seed of the first tree; each of the others has that of the one before plus one")
)

// TestMetamorphic plays random stories with random trees on real supervisors. Half of the stories
// are plain ones, which naiveWorld plays too: after each step it must have the same state, answers
// and events. In the others everything happens at once, in any order, and realWorld itself sees
// that no rule is broken.
//
// A story that fails is printed with its seed. To repeat it: go test ./supervisor -run
// TestMetamorphic -seed N -trees 1
func TestMetamorphic(t *testing.T) {
	seen := map[string]int{}
	const perHost = 50
	for first := 0; first < *trees && !t.Failed(); first += perHost {
		synctest.Test(t, func(t *testing.T) {
			h := newWorldHost()
			defer func() { require.NoError(t, h.sys.Close(context.Background())) }()
			for i := range min(perHost, *trees-first) {
				newTelling(t, h, *seed+uint64(first+i), seen).tell()
			}
		})
	}
	for _, what := range slices.Sorted(maps.Keys(seen)) {
		t.Logf("%8d %s", seen[what], what)
	}
}

// farAway is after the end of all stories.
var farAway = epoch.AddDate(100, 0, 0)

// storyRun is one story being played.
type storyRun struct {
	t      *testing.T
	seed   uint64
	teller *storyGenerator
	real   *realWorld
	naive  *naiveWorld // nil unless plain
	turns  *rand.Rand
	ops    []op
	seen   map[string]int
}

func newTelling(t *testing.T, h *worldHost, seed uint64, seen map[string]int) *storyRun {
	s := &storyRun{t: t, seed: seed, real: newRealWorld(h), turns: rand.New(rand.NewPCG(seed, 2)), seen: seen}
	plain := seed%2 == 0
	s.teller = newTeller(seed, plain)
	s.teller.children = s.real.childrenOf
	if plain {
		s.naive = newNaiveWorld()
	}
	return s
}

func (s *storyRun) tell() {
	defer func() { require.NoErrorf(s.t, s.real.end(), "seed %d", s.seed) }()
	root, plan := s.teller.tree()
	for _, o := range plan {
		s.playOne(o)
	}
	s.playOne(s.teller.call(op{kind: opBoot, node: root}))
	s.rest()
	for _, sup := range s.cast().sups {
		if s.teller.nodes[pathOf(sup)].isDynamic() && s.teller.chance(80) {
			s.playAll(s.teller.populate(sup))
			s.rest()
		}
	}
	for n := 5 + s.teller.rng.IntN(25); n > 0 && s.rest(); n-- {
		if s.naive != nil {
			s.plainly()
		} else {
			s.atRandom()
		}
	}
	s.rest()
	c := s.cast()
	if len(c.sups) > 0 && s.teller.chance(70) {
		s.playOne(s.teller.call(op{kind: opStop, target: c.sups[0], reason: s.teller.signal()}))
		s.rest()
		s.playOne(op{kind: opSettle})
	}
}

// rest waits until everything is idle, and reports whether the story can continue.
func (s *storyRun) rest() bool {
	if s.naive != nil {
		return s.playOne(op{kind: opSettle}) && s.real.root.Alive()
	}
	return s.playOne(op{kind: opRest}) && len(s.cast().sups) > 0
}

// atRandom makes a few things happen, overlapping each other.
func (s *storyRun) atRandom() {
	g := s.teller
	for range 1 + g.rng.IntN(4) {
		if c := s.cast(); len(c.sups) > 0 {
			s.playAll(g.next(c))
		}
		if g.chance(50) {
			s.playOne(op{kind: opTurns, turns: 1 + g.rng.IntN(6)})
		}
	}
	if g.chance(40) {
		s.playOne(op{kind: opRest})
		d := among(g, time.Millisecond, 200*time.Millisecond, 500*time.Millisecond, time.Second, 3*time.Second, 10*time.Second)
		s.playOne(op{kind: opAdvance, d: d})
	}
}

// plainly plays one event, or several for the same supervisor.
func (s *storyRun) plainly() {
	g := s.teller
	c := s.naiveCast()
	if g.chance(15) {
		s.playOne(op{kind: opAdvance, d: among(g, time.Millisecond, time.Second, 6*time.Second)})
	}
	if g.chance(60) {
		s.playAll(g.next(c))
		return
	}
	sup := among(g, c.sups...)
	s.playAll(g.commotion(sup, s.naive.childrenOf(sup)))
	for g.chance(40) {
		// Whatever is in progress there continues meanwhile.
		s.playOne(op{kind: opAdvance, d: among(g, 100*time.Millisecond, 260*time.Millisecond, time.Second)})
		if s.naive.alive[sup] == nil {
			return
		}
		living := s.naive.childrenOf(sup)
		if child := among(g, append(living, "")...); child != "" && s.naive.alive[child].sup == nil && g.chance(50) {
			s.playOne(op{kind: opDie, target: child, reason: g.reason()})
		} else {
			s.playAll(g.commotion(sup, living))
		}
	}
	for s.rest() && s.naive.alive[sup] != nil && g.chance(50) {
		s.playOne(g.question(sup))
	}
}

// cast returns the living processes, the oldest first.
func (s *storyRun) cast() (c cast) {
	for _, p := range s.real.unseen {
		switch {
		case !p.pid.Alive():
		case p.node.sup != nil:
			c.sups = append(c.sups, p.label)
		default:
			c.workers = append(c.workers, p.label)
		}
	}
	return c
}

// naiveCast returns the living processes of naiveWorld's tree.
func (s *storyRun) naiveCast() (c cast) {
	for _, label := range slices.Sorted(maps.Keys(s.naive.alive)) {
		if s.naive.alive[label].sup != nil {
			c.sups = append(c.sups, label)
		} else {
			c.workers = append(c.workers, label)
		}
	}
	return c
}

func (s *storyRun) playAll(ops []op) {
	for _, o := range ops {
		s.playOne(o)
	}
}

// playOne makes o happen. Once everything is idle, it checks the invariants.
func (s *storyRun) playOne(o op) bool {
	if s.naive != nil {
		o = s.ahead(o)
	}
	s.ops = append(s.ops, o)
	s.seen["op "+o.kind.String()]++
	got := s.happen(o)
	for _, line := range got {
		if strings.HasPrefix(line, "broken: ") {
			s.fail(strings.Join(got, "\n"))
		}
		s.count(line)
	}
	return s.naive == nil || s.naively(o, got)
}

// ahead plays o in naiveWorld first, since that cannot stop partway, and returns what the real one
// is to do.
func (s *storyRun) ahead(o op) op {
	switch o.kind {
	case opAdvance:
		if s.naive.settle(s.naive.now.Add(o.d)) {
			return o
		}
		o = op{kind: opSettle}
		fallthrough
	case opSettle:
		s.naive.settle(farAway)
	}
	return o
}

// naively plays o in naiveWorld, and compares the result with that of the real one.
func (s *storyRun) naively(o op, got []string) bool {
	switch o.kind {
	case opPlan, opUsual:
		s.naive.plans.change(o)
		return true
	case opSettle, opAdvance:
	default:
		s.naive.do(o)
		return true
	}
	now, late := s.real.clock.Now(), s.naive.now
	if !late.After(now) {
		s.naive.now = now // it does not know which other processes have lost their supervisor and are still busy
	}
	want, got := s.naive.take(), s.naive.plainly(got)
	if late.After(now) {
		want = append(want, "all that took until "+late.String())
		got = append(got, "all that took until "+now.String())
	}
	return s.agree(want, got)
}

// happen makes o happen in the real world. If everything becomes idle, it returns the
// observable state.
func (s *storyRun) happen(o op) []string {
	w := s.real
	switch o.kind {
	case opPlan, opUsual:
		w.plans.change(o)
		return nil
	case opTurns:
		for n := o.turns; n > 0 && s.run(); n-- {
		}
		return nil
	case opRest:
		s.settle()
	case opAdvance, opSettle:
		end := w.clock.Now().Add(o.d)
		s.settle()
		for t := w.clock.due(); t != nil && (o.kind == opSettle || !t.at.After(end)); t = w.clock.due() {
			w.fire(t)
			s.settle()
		}
		if o.kind == opAdvance {
			w.clock.set(end)
		}
	default:
		w.do(o)
		return nil
	}
	return w.take()
}

func (s *storyRun) run() bool {
	n := s.real.ready()
	if n == 0 {
		return false
	}
	s.real.run(s.turns.IntN(n))
	return true
}

// settle lets all processes finish their pending work.
func (s *storyRun) settle() {
	for n := 0; s.run(); n++ {
		if n > 100_000 {
			s.fail("it does not come to rest")
		}
	}
}

// agree compares the traces of the two worlds.
func (s *storyRun) agree(want, got []string) bool {
	if slices.Equal(want, got) {
		return true
	}
	i := 0
	for i < len(want) && i < len(got) && want[i] == got[i] {
		i++
	}
	context := strings.Join(want[max(0, i-25):i], "\n")
	s.fail(fmt.Sprintf("%s\n--- the simple one:\n%s\n--- the real one:\n%s", context,
		strings.Join(want[i:min(i+12, len(want))], "\n"), strings.Join(got[i:min(i+12, len(got))], "\n")))
	return false
}

// fail prints the story.
func (s *storyRun) fail(how string) {
	s.t.Helper()
	var b strings.Builder
	for _, o := range s.ops {
		fmt.Fprintf(&b, "%v\n", o)
	}
	s.t.Fatalf("seed %d\n%s\n%s", s.seed, b.String(), how)
}

// count adds a line of the trace to the statistics of what the stories covered.
func (s *storyRun) count(line string) {
	f := strings.Fields(line)
	switch {
	case f[0] == "event":
		s.seen["event "+f[3]]++
	case f[0] == "start":
		s.seen["start "+f[2]]++
	case f[0] == "turn", f[0] == "dead", f[0] == "counts":
		s.seen[f[0]]++
	case f[0] == "answer":
		s.seen["answer "+answerKind(strings.Join(f[4:], " "))]++
	case line[0] == ' ':
		s.seen["listed "+f[3]]++
	}
}

// answerKind is an answer without names.
func answerKind(answer string) string {
	for _, kind := range []string{
		"pid=", "is taken", "start=", "failed to start child", "is already started",
		"gave up", "start function", "no start", "significant", "panic",
	} {
		if strings.Contains(answer, kind) {
			return kind
		}
	}
	return answer
}
