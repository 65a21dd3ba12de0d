package collections

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
)

type event struct {
	name string
	do   func(*world)
}

var (
	requests = []event{
		{"create s", func(w *world) { w.create("s") }},
		{"create s.a", func(w *world) { w.create("s.a") }},
		{"create s.b", func(w *world) { w.create("s.b") }},
		{"drop s", func(w *world) { _ = w.drop("s") }},
		{"drop s.a", func(w *world) { _ = w.drop("s.a") }},
		{"drop s.b", func(w *world) { _ = w.drop("s.b") }},
		{"edit s.a", func(w *world) { w.setMaxTTL("s.a") }},
		{"settle", func(w *world) { _ = Settle(context.Background(), w) }},
	}
	directWrites = []event{
		writesDirectly("create s.b on both", 0, 2, func(m *Manifest) error { return m.Create("s.b", 0) }),
		writesDirectly("create s.x on both", 0, 2, func(m *Manifest) error { return m.Create("s.x", 0) }),
		writesDirectly("create t on n1", 1, 2, func(m *Manifest) error { return m.Create("t", 0) }),
		writesDirectly("create s.b on n1", 1, 2, func(m *Manifest) error { return m.Create("s.b", 0) }),
		writesDirectly("drop s.a on both", 0, 2, func(m *Manifest) error { return m.Drop("s.a") }),
		writesDirectly("drop s.a on n0", 0, 1, func(m *Manifest) error { return m.Drop("s.a") }),
		writesDirectly("drop s.x on n0", 0, 1, func(m *Manifest) error { return m.Drop("s.x") }),
		writesDirectly("drop s on n0", 0, 1, func(m *Manifest) error { return m.Drop("s") }),
	}
	faults = []event{
		{"n0 goes down or returns", func(w *world) { w.engines[0].isDown, w.mayConflict = !w.engines[0].isDown, true }},
		{"n1 goes down or returns", func(w *world) { w.engines[1].isDown, w.mayConflict = !w.engines[1].isDown, true }},
		{"n1 restarts", func(w *world) { w.restart(&w.engines[1]); w.mayConflict = true }},
		{"both restart", func(w *world) { w.restart(&w.engines[0]); w.restart(&w.engines[1]); w.mayConflict = true }},
		{"the store is backed up", (*world).backUp},
		{"an older store is restored", func(w *world) { w.putBackOlderStore(true) }},
		{"an older store is copied back", func(w *world) { w.putBackOlderStore(false) }},
	}
	leaderChanges = event{"the leader changes", func(w *world) { w.isLeaderGone, w.mayConflict = true, true }}
)

func writesDirectly(name string, from, to int, edit Edit) event {
	return event{"directly " + name, func(w *world) { w.writeDirectly(w.engines[from:to], edit) }}
}

// explorer visits each state once for each number of events and surprises that are left.
type explorer struct {
	*testing.T

	visited map[string]bool
}

func (x explorer) explore(w *world, history []string, events, surprises int) {
	require.Empty(x, w.violation, "%q", history)
	w.engines[0].successor, w.engines[1].successor = 0, 0
	state := fmt.Sprint(events, surprises, string(w.store), string(w.backup.store), w.engines, w.mayDrop, w.acknowledged, w.stored,
		w.requested, w.latest, w.isForked, w.foreign, w.mayConflict)
	if x.visited[state] {
		return
	}
	x.visited[state] = true
	end := w.clone()
	end.finish(len(x.visited) % 2)
	require.Empty(x, end.violation, "%q, and then nothing", history)
	if events == 0 {
		return
	}
	for _, e := range slices.Concat(requests, directWrites, faults) {
		next := w.clone()
		e.do(next)
		x.explore(next, append(history, e.name), events-1, surprises)
	}
	if surprises == 0 {
		return
	}
	for _, request := range requests {
		for _, surprise := range append(directWrites[:len(directWrites):len(directWrites)], leaderChanges) {
			for step := 1; ; step++ {
				next := w.clone()
				next.surprise, next.steps = surprise.do, step
				if request.do(next); next.surprise != nil {
					break
				}
				next.isLeaderGone = false
				name := fmt.Sprintf("%s, and at step %d %s", request.name, step, surprise.name)
				x.explore(next, append(history, name), events-1, surprises-1)
			}
		}
	}
}

// The five sentences in the package's documentation hold after all short histories. One request may
// be interrupted at any step, by a direct write or a change of leader.
func TestAllShortHistoriesKeepThePromises(t *testing.T) {
	t.Parallel()
	agreed := created(t, "s", "s.a")
	for name, w := range map[string]*world{
		"a new bucket":                     worldOf(Default(0), Default(0)),
		"a bucket with a collection":       worldOf(agreed, agreed),
		"equal uids with other contents":   worldOf(agreed.Successor(), created(t, "s", "s.a", "s.restored")),
		"the engines are ahead of a store": worldOf(Default(0), agreed),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			x := explorer{t, map[string]bool{}}
			x.explore(w, nil, long.Choose(1, 3), 1)
			x.explore(w, nil, long.Choose(2, 4), 0)
			t.Logf("%d states", len(x.visited))
		})
	}
}

// play returns the world after a history, whose events are given by name.
func play(t *testing.T, w *world, history ...string) *world {
	t.Helper()
	all := slices.Concat(requests, directWrites, faults)
	for _, name := range history {
		i := slices.IndexFunc(all, func(e event) bool { return e.name == name })
		require.GreaterOrEqual(t, i, 0, name)
		all[i].do(w)
	}
	return w
}

// Nobody wrote at the same time as another, so each history must end with the last manifest, and
// without a conflict.
func TestWhatALaggingServerStillHasIsNoCreation(t *testing.T) {
	const n1Toggles = "n1 goes down or returns"
	droppedMeanwhile := []string{"the store is backed up", "create s.b", n1Toggles, "drop s.b"}
	droppedDirectly := []string{"directly create s.x on both", n1Toggles, "directly drop s.x on n0"}
	for name, history := range map[string][]string{
		"a restored store":                      append(droppedMeanwhile[:4:4], "an older store is restored"),
		"a copied store":                        append(droppedMeanwhile[:4:4], "an older store is copied back"),
		"the name was created again":            append(droppedMeanwhile[:4:4], "create s.b", "an older store is restored"),
		"the server returns after the adoption": append(droppedMeanwhile[:4:4], "an older store is restored", "settle", "create s.a"),
		"a direct drop":                         droppedDirectly,
		"a direct drop that was merged":         append(droppedDirectly[:3:3], "settle", "create s.b"),
		"all engines restart":                   append(droppedDirectly[:3:3], "both restart"),
		"the backup has a pending creation": {
			"n0 goes down or returns", n1Toggles, "create s.b", "the store is backed up", "n0 goes down or returns", n1Toggles,
			"drop s.b", "an older store is restored",
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := play(t, worldOf(created(t, "s"), created(t, "s")), history...)
			last := w.latest
			w.finish(0)
			require.Empty(t, w.violation)
			require.Equal(t, last.Entries, w.record().Entries)
		})
	}
}

// Histories that are too long to try them all keep the promises too. They leave out direct writes
// to an engine that has forgotten its manifest, since that writer would itself use an ID again.
func TestRandomLongHistoriesKeepThePromises(t *testing.T) {
	t.Parallel()
	all, random := slices.Concat(requests, directWrites, faults), seeds.Rand()
	for i := range long.Choose(200, 10_000) {
		w := worldOf(created(t, "s", "s.a"), created(t, "s", "s.a"))
		var history []string
		for range 12 {
			e := all[random.IntN(len(all))]
			hasForgotten := slices.ContainsFunc(w.engines[:], func(e engine) bool { return e.manifest.UID < e.copy.UID })
			if !hasForgotten || !strings.HasPrefix(e.name, "directly") {
				history = append(history, e.name)
				e.do(w)
			}
		}
		w.finish(i % 2)
		require.Empty(t, w.violation, "%q", history)
	}
}

func TestOneManifestMayDropAndCreateSeveralEntries(t *testing.T) {
	w := play(t, worldOf(created(t, "s"), created(t, "s")), "directly create s.x on both", "n1 goes down or returns")
	w.writeDirectly(w.engines[:1], func(m *Manifest) error {
		_, err := Restore{Drop: []string{"s.x"}, Add: []Addition{{Name: "s.a"}, {Name: "t.a"}, {Name: "t.b"}, {Name: "u.a"}}}.Apply(m)
		return err
	})
	w.finish(0)
	assert.Empty(t, w.violation)
	assert.NotContains(t, w.record().Names(), uint32(9))
}

func TestALaggingServerDoesNotBringBackAnEarlierLimit(t *testing.T) {
	w := play(t, worldOf(created(t, "s", "s.a"), created(t, "s", "s.a")), "the store is backed up", "edit s.a", "n1 goes down or returns")
	w.writeDirectly(w.engines[:1], func(m *Manifest) error { return m.SetMaxTTL("s.a", 0) })
	play(t, w, "an older store is restored").finish(0)
	assert.Empty(t, w.violation)
	assert.Empty(t, w.record().Limits())
}

// The writer on n0 has a lower ID that n1 never had, so it can't have known what n1 has above that.
func TestAHigherManifestOfAnotherBranchDropsNothing(t *testing.T) {
	w := worldOf(created(t, "s"), created(t, "s"))
	for _, edit := range []Edit{
		func(m *Manifest) error { return m.Create("t", 0) },
		func(m *Manifest) error { return m.Create("t.a", 0) },
	} {
		w.writeDirectly(w.engines[1:], edit)
	}
	play(t, w, "n1 goes down or returns")
	for _, edit := range []Edit{
		func(m *Manifest) error { return m.Create("s.x", 0) },
		func(m *Manifest) error { return m.SetMaxTTL("s.x", 60) },
		func(m *Manifest) error { return m.SetMaxTTL("s.x", 120) },
	} {
		w.writeDirectly(w.engines[:1], edit)
	}
	play(t, w, "settle").finish(0)
	assert.Empty(t, w.violation)
	assert.Equal(t, map[uint32]string{0: "_default._default", 9: "s.x", 10: "t.a"}, w.record().Names())
}
