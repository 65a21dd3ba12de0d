package findings

import (
	"encoding/json"
	"fmt"
	"iter"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
)

// This file checks the invariants of [Finding] in all short histories of one vbucket on three
// nodes. The model knows what each copy really contains.

var threeNodes = []string{"a", "b", "c"}

// contents is the truth about a copy.
type contents struct {
	Exists, Unreadable bool
	// Flaw is 0 in a right copy. If expiries differ, a higher one means earlier expiries.
	Flaw int
}

// skipped is the flaw of a copy that an old engine has built from an unreadable one.
const skipped = 3

type world struct {
	Kind    cluster.DifferenceKind
	Copies  [3]contents
	Chain   vbmap.Chain
	Finding Finding
	// IsLossKnown means that a loss was reported, or that an operator has kept a wrong copy.
	IsLossKnown bool
	// HasNewCopy means that a copy was built since all that exist were last compared.
	HasNewCopy bool

	history string
	// hasReadAll means that the last step has read all copies in the chain.
	hasReadAll bool
}

func (w *world) on(node string) *contents { return &w.Copies[node[0]-'a'] }

func (w world) isIntact(node string) bool { return *w.on(node) == contents{Exists: true} }

func (w world) withChain(members ...string) world {
	w.Chain = vbmap.Chain(slices.Clone(members)).Aligned(3)
	w.Finding = w.Finding.in(w.Chain)
	return w
}

// read compares the active with some replicas. The others time out.
func (w world) read(replicas ...string) world {
	active := w.Chain.Active()
	e := Evidence{Readable: map[string]bool{active: !w.on(active).Unreadable}, Differing: map[string]int{}, Kind: w.Kind}
	lacks := func(a, b string) bool { return e.Readable[a] && w.on(a).Flaw == skipped && w.on(b).Flaw != skipped }
	for _, node := range replicas {
		if e.Readable[node] = !w.on(node).Unreadable; e.Readable[node] && e.Readable[active] {
			e.Differing[node] = max(w.on(node).Flaw-w.on(active).Flaw, w.on(active).Flaw-w.on(node).Flaw)
		} else if lacks(node, active) || lacks(active, node) {
			e.Differing[node] = 1
		}
	}
	if w.Kind == cluster.DiffersExpiry && len(e.Differing) == len(w.Chain.Replicas()) {
		e.Keep = slices.MinFunc(w.Chain.Members(), func(x, y string) int { return w.on(x).Flaw - w.on(y).Flaw })
	}
	w.Finding = w.Finding.With(w.Chain, e)
	existing := lists.Keep(threeNodes, func(node string) bool { return w.on(node).Exists })
	w.HasNewCopy = w.HasNewCopy && (1+len(e.Differing) < len(existing) || slices.ContainsFunc(existing, w.Finding.IsUnreadable))
	w.hasReadAll = len(replicas) == len(w.Chain.Replicas())
	return w
}

// erase deletes a copy outside the chain.
func (w world) erase(node string) (_ world, isLoss bool) {
	*w.on(node) = contents{}
	w.Finding, isLoss = w.Finding.Without(w.Chain, func(other string) bool { return other == node })
	return w, isLoss
}

// steps yields everything that can happen next.
func (w world) steps() iter.Seq2[string, world] {
	w.hasReadAll = false
	return func(yield func(string, world) bool) {
		yield("read", w.read(w.Chain.Replicas()...))
		for _, node := range threeNodes {
			add := func(step string, next world) { yield(step+" "+node, next) }
			if w.Chain.Contains(node) {
				w.stepsInChain(node, add)
			} else {
				w.stepsOutside(node, add)
			}
		}
	}
}

func (w world) stepsInChain(node string, add func(string, world)) {
	others := lists.Exclude(w.Chain.Members(), node)
	toggled := w
	if toggled.on(node).Unreadable = !w.on(node).Unreadable; toggled.on(node).Unreadable {
		add("damage and read", toggled.read(w.Chain.Replicas()...))
	} else {
		add("repair the disk of", toggled)
	}
	if len(others) > 0 {
		add("fail over", w.withChain(others...))
	}
	promoted := w.withChain(slices.Concat([]string{node}, others)...)
	if node != w.Chain.Active() {
		add("read all but", w.read(others[1:]...))
		if w.Finding.Allows(w.Chain, promoted.Chain) {
			add("promote", promoted)
		}
		if without := w.withChain(others...); w.Finding.Allows(w.Chain, without.Chain) {
			without, _ = without.erase(node) // a voluntary step may lose nothing, even if it says so
			add("drop", without)
		}
	}
	promoted.IsLossKnown = w.IsLossKnown || !w.isIntact(node)
	promoted.Finding = promoted.Finding.Chosen(promoted.Chain, node)
	promoted.on(node).Unreadable = false
	add("keep", promoted)
}

func (w world) stepsOutside(node string, add func(string, world)) {
	erased, isLoss := w.erase(node)
	if !w.Finding.Protects(node, w.Chain) {
		add("clean up", erased)
	}
	if built := erased.withChain(append(w.Chain.Members(), node)...); w.Finding.Allows(w.Chain, built.Chain) {
		*built.on(node) = *w.on(w.Chain.Active())
		built.Finding = built.Finding.WithNewCopies(built.Chain, func(string) bool { return true })
		built.HasNewCopy = true
		add("build", built)
		if active := built.on(w.Chain.Active()); w.Kind == cluster.DiffersDocuments && active.Flaw != skipped {
			active.Unreadable, built.on(node).Flaw = true, skipped
			add("build from a damaged active, and read", built.read(built.Chain.Replicas()...))
		}
	}
	erased.IsLossKnown = w.IsLossKnown || isLoss
	add("wipe", erased)
}

// violation returns the invariant that w breaks, or "".
func (w world) violation() string {
	f, members := w.Finding, w.Chain.Members()
	exists := func(nodes []string, is func(string) bool) bool { return slices.ContainsFunc(nodes, is) }
	differing, unreadable := Bucket{0: f}.Describe(vbmap.Map{w.Chain})
	isKept := func(n string) bool { return w.Chain.Contains(n) || f.Protects(n, w.Chain) }
	isUnlikeActive := func(n string) bool { return w.on(n).Unreadable || *w.on(n) != *w.on(members[0]) }
	switch {
	case f.IsOpen() != (len(differing)+len(unreadable) > 0):
		return "1: the status shows exactly the open findings"
	case exists(f.Obsolete, w.Chain.Contains), exists(f.nodes(), func(n string) bool { return !w.on(n).Exists }):
		return "2: it only names copies that exist, and obsolete ones are outside the chain"
	case w.hasReadAll && f.IsOpen() && len(f.Outside(w.Chain)) == 0 && !exists(members, isUnlikeActive):
		return "6: a complete reading of equal copies ends it"
	case w.IsLossKnown && w.HasNewCopy:
		return ""
	case exists(threeNodes, func(n string) bool { return w.on(n).Exists && isUnlikeActive(n) && f.IsGood(n) && f.IsGood(members[0]) }):
		return "3: good copies are equal and readable"
	case w.IsLossKnown:
		return ""
	case exists(members, func(n string) bool { return f.IsGood(n) && !w.isIntact(n) }):
		return "4: a good copy is right"
	case !exists(threeNodes, func(n string) bool { return w.on(n).Exists && w.on(n).Flaw == 0 && isKept(n) }):
		return "5: a right copy is kept"
	}
	return ""
}

// firstReadings returns all ways in which two or three copies can differ, if one is right.
func firstReadings() (worlds []world) {
	for _, kind := range []cluster.DifferenceKind{cluster.DiffersDocuments, cluster.DiffersExpiry} {
		for i := range 3 * 3 * 4 {
			w, flaws := world{Kind: kind}, slices.DeleteFunc([]int{i % 3, i / 3 % 3, i / 9}, func(flaw int) bool { return flaw == 3 })
			for n, flaw := range flaws {
				w.Copies[n] = contents{Exists: true, Flaw: flaw}
			}
			if w.history = fmt.Sprint(kind, " ", flaws); slices.Contains(flaws, 0) {
				worlds = append(worlds, w.withChain(threeNodes[:len(flaws)]...).read(threeNodes[1:len(flaws)]...))
			}
		}
	}
	return worlds
}

func TestTheInvariantsHoldInAllShortHistories(t *testing.T) {
	seen, violations := map[string]bool{}, map[string]string{}
	worlds := firstReadings()
	for range long.Choose(2, 4) {
		var later []world
		for _, w := range worlds {
			for step, next := range w.steps() {
				next.history += ", " + step
				state, err := json.Marshal(next)
				require.NoError(t, err)
				if broken := next.violation(); broken != "" && violations[broken] == "" {
					violations[broken] = next.history
					t.Errorf("invariant %s\n%s\n%s", broken, next.history, state)
				} else if broken == "" && !seen[string(state)] {
					seen[string(state)] = true
					later = append(later, next)
				}
			}
		}
		worlds = later
	}
	t.Log(len(seen), "states")
}
