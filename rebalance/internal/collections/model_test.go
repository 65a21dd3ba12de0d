package collections

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

// engine is a server as the tests in test/engine find it. copy is what its active copies have.
type engine struct {
	name           string
	manifest, copy Manifest
	isDown         bool
	// freed are the entries that the manager has removed from the copies. A replica may still have
	// them.
	freed []Key
	// successor is the uid after the one that the manager has last read or written.
	successor uint64
}

func contradicts(a, b Manifest) bool {
	isReused := slices.ContainsFunc(a.differences(b), func(k Key) bool {
		return b.has(k) && slices.ContainsFunc(a.Keys(), func(old Key) bool { return old != k && old.number() == k.number() })
	})
	return isReused || (a.UID == b.UID && !a.HasContentsOf(b))
}

// hasLostTrack reports whether a direct write has reached the engine while it had forgotten its
// manifest. Its copies have ignored that write, and only a restart undoes it.
func (e *engine) hasLostTrack() bool {
	return e.manifest.UID < e.copy.UID && contradicts(e.manifest, e.copy)
}

// take reports whether the engine accepts m, and returns what its copies then drop.
func (e *engine) take(m Manifest) (dropped []Key, accepts bool) {
	if m.UID < e.manifest.UID || contradicts(e.manifest, m) || (m.UID >= e.copy.UID && contradicts(e.copy, m)) {
		return nil, false
	}
	if e.manifest = m; m.UID > e.copy.UID {
		dropped = slices.DeleteFunc(e.copy.Keys(), m.has)
		e.copy = m
	}
	return dropped, true
}

// world is a bucket with two servers, and the truth about what has been asked and acknowledged.
// Manifests are never modified, so copies of a world share them.
type world struct {
	store   []byte
	engines [2]engine
	// mayDrop are the entries that somebody has asked to drop, or has dropped directly.
	// The value is true if the manager was asked.
	// acknowledged has those that the manager has created, or dropped, and whether they must exist.
	mayDrop, acknowledged map[Key]bool
	// stored are all entries that the store has ever had.
	stored map[Key]bool
	// mayConflict means that a direct writer and the manager couldn't know of each other.
	mayConflict bool

	// surprise happens when the manager has taken steps more steps.
	surprise       func(*world)
	steps          int
	isLeaderGone   bool
	racedByAWriter []Key
	violation      string
}

func (w world) clone() *world {
	w.mayDrop, w.acknowledged, w.stored = maps.Clone(w.mayDrop), maps.Clone(w.acknowledged), maps.Clone(w.stored)
	return &w
}

func (w *world) checkf(holds bool, format string, args ...any) {
	if !holds && w.violation == "" {
		w.violation = fmt.Sprintf(format, args...)
	}
}

func (w *world) record() Record {
	r, err := ParseRecord(w.store)
	w.checkf(err == nil, "the record is unreadable: %v", err)
	return r
}

var errUnreachable = errors.New("unreachable")

// step is called before each of the manager's requests.
func (w *world) step() error {
	if w.steps--; w.steps < 0 && w.surprise != nil {
		surprise := w.surprise
		w.surprise = nil
		surprise(w)
	}
	if w.isLeaderGone {
		return errUnreachable
	}
	return nil
}

func (w *world) Load(context.Context) (Record, []string, error) {
	return w.record(), []string{"n0", "n1"}, nil
}

func (w *world) Save(_ context.Context, text []byte) error {
	if err := w.step(); err != nil {
		return err
	}
	before := w.record()
	w.store = text
	after := w.record()
	w.checkf(after.UID > before.UID || after.Equal(before.Manifest), "the store went from %v to %v", before.Manifest, after.Manifest)
	w.checkf(facts{}.firstConflict(after.Manifest) == nil, "the store has an invalid manifest: %v", after.Manifest)
	for k := range after.Entries {
		isOurs := !slices.ContainsFunc(w.engines[:], func(e engine) bool { return e.copy.has(k) || e.manifest.has(k) })
		for old := range w.stored {
			w.checkf(!isOurs || w.stored[k] || old.number() != k.number(), "the manager gave the ID of %v to %v", old, k)
		}
	}
	for k := range after.Entries {
		w.stored[k] = true
	}
	return nil
}

func (w *world) Read(_ context.Context, r Record) (answered []Node, unread error) {
	w.racedByAWriter = nil
	for i := range w.engines {
		e := &w.engines[i]
		if w.step() != nil || e.isDown {
			unread = errUnreachable
			continue
		}
		n := Node{Name: e.name, Manifest: e.manifest}
		e.successor = max(e.manifest.nextUID(), e.copy.nextUID())
		if r.NeedsCopy(n, e.copy.UID) {
			n.Copy = new(e.copy)
		}
		answered = append(answered, n)
	}
	return answered, unread
}

func (w *world) Write(_ context.Context, writes []Write) map[string]error {
	failed := map[string]error{}
	for _, write := range writes {
		e := &w.engines[write.Node[1]-'0']
		for _, m := range []*Manifest{write.First, &write.Manifest} {
			if m == nil || failed[e.name] != nil {
				continue
			}
			// Engines have no conditional write, so only a successor is sure to lose a race.
			mayWinRace := m.UID > e.successor
			if err := w.step(); err != nil {
				failed[e.name] = err
			} else if !w.send(e, *m, mayWinRace) {
				failed[e.name] = ErrOvertaken
				if e.manifest.UID == write.Has {
					failed[e.name] = &NodeRefusal{Node: e.name}
					w.checkf(e.hasLostTrack(), "%s refuses %v", e.name, *m)
				}
			}
			write.Has, e.successor = m.UID, m.nextUID()
		}
	}
	return failed
}

// send checks that the manager only removes what it was asked to, and reuses no ID.
func (w *world) send(e *engine, m Manifest, mayWinRace bool) bool {
	before := e.copy
	dropped, accepts := e.take(m)
	for _, k := range before.differences(e.copy) {
		isReused := slices.ContainsFunc(e.freed, func(old Key) bool { return old != k && old.number() == k.number() })
		w.checkf(before.has(k) || !isReused, "the manager reused an ID for %v on %s", k, e.name)
	}
	e.freed = slices.Concat(e.freed, dropped)
	for _, k := range dropped {
		w.checkf(w.mayBeGone(k) || (mayWinRace && slices.Contains(w.racedByAWriter, k)), "the manager removed %v from %s", k, e.name)
	}
	return accepts
}

// mayBeGone reports whether k or its scope was dropped. But what the manager has acknowledged
// outlasts a direct drop of its scope by a writer that didn't know of it.
func (w *world) mayBeGone(k Key) bool {
	_, isDropped := w.mayDrop[k]
	wasAsked, isScopeDropped := w.mayDrop[k.scope()]
	return isDropped || wasAsked || (isScopeDropped && !w.acknowledged[k])
}

func (w *world) create(name string) {
	var created Key
	_, err := Change(context.Background(), w, func(m *Manifest) error {
		err := m.Create(name, 0)
		created, _ = m.Find(name)
		return err
	}, Unguarded)
	if err == nil || errors.Is(err, ErrIncomplete) {
		w.acknowledged[created] = true
	}
}

func (w *world) drop(name string) error {
	var dropped []Key
	_, err := Change(context.Background(), w, func(m *Manifest) error {
		before := m.Keys()
		err := m.Drop(name)
		dropped = slices.DeleteFunc(before, m.has)
		for _, k := range dropped {
			w.mayDrop[k] = true
		}
		return err
	}, Unguarded)
	if err != nil && !errors.Is(err, ErrIncomplete) {
		return err
	}
	for _, k := range dropped {
		w.acknowledged[k] = false
	}
	return nil
}

// writeDirectly edits the newest manifest of some engines, and sends it to them until one refuses.
func (w *world) writeDirectly(engines []engine, edit Edit) {
	var newest Manifest
	for _, e := range engines {
		if e.isDown {
			return
		} else if e.manifest.UID >= newest.UID {
			newest = e.manifest
		}
	}
	next := newest.Successor()
	if edit(&next) != nil {
		return
	}
	w.racedByAWriter = slices.DeleteFunc(next.Keys(), newest.has)
	w.mayConflict = w.mayConflict || len(engines) == 1
	for i := range engines {
		before := engines[i].manifest
		dropped, accepts := engines[i].take(next)
		if !accepts {
			return
		}
		for _, k := range slices.Concat(dropped, slices.DeleteFunc(before.Keys(), next.has)) {
			if !w.mayDrop[k] {
				w.mayDrop[k] = false
			}
		}
		for k := range next.Entries {
			if !before.has(k) && w.record().changed[k] == 0 { // the manager no longer knows of a drop
				delete(w.acknowledged, k)
			}
		}
	}
}

// restart makes an engine forget its manifest, as 8.0 does.
func (w *world) restart(e *engine) {
	e.manifest, e.isDown = Default(0), false
	if r := w.record(); r.IsOn(e.name) && !w.send(e, r.Manifest, false) {
		e.manifest = r.Manifest // only the copies refuse it
	}
}

// finish lets all changes stop, does what the manual says about conflicts and refusals, and checks
// the result.
func (w *world) finish(side int) {
	w.engines[0].isDown, w.engines[1].isDown = false, false
	err := Settle(context.Background(), w)
	for try := 0; err != nil && try < 10; try++ {
		if c := w.record().Conflict; c != nil {
			w.checkf(w.mayConflict, "a needless conflict: %v", c)
			name := c[side].WithID()
			if c[side].Dropped {
				name = c[1].WithID()
			}
			w.checkf(w.drop(name) == nil, "%s can't be dropped", name)
			err = Settle(context.Background(), w)
		}
		for node := range w.record().Refusals {
			w.restart(&w.engines[node[1]-'0'])
			err = Settle(context.Background(), w)
		}
	}
	r := w.record()
	w.checkf(err == nil && len(r.changed) == 0, "the bucket doesn't settle: %v, %s", err, w.store)
	for _, e := range w.engines {
		w.checkf(e.manifest.Equal(r.Manifest) && e.copy.HasContentsOf(r.Manifest), "%v differs from the store's %v", e, r.Manifest)
	}
	for k, exists := range w.acknowledged {
		w.checkf(r.has(k) == exists || (exists && w.mayBeGone(k)), "%v was acknowledged to exist: %v", k, exists)
	}
}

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
		{"settle", func(w *world) { _ = Settle(context.Background(), w) }},
	}
	directWrites = []event{
		directWrite("create s.b on both", 0, 2, func(m *Manifest) error { return m.Create("s.b", 0) }),
		directWrite("create s.x on both", 0, 2, func(m *Manifest) error { return m.Create("s.x", 0) }),
		directWrite("create t on n1", 1, 2, func(m *Manifest) error { return m.Create("t", 0) }),
		directWrite("create s.b on n1", 1, 2, func(m *Manifest) error { return m.Create("s.b", 0) }),
		directWrite("drop s.a on both", 0, 2, func(m *Manifest) error { return m.Drop("s.a") }),
		directWrite("drop s on n0", 0, 1, func(m *Manifest) error { return m.Drop("s") }),
	}
	faults = []event{
		{"n0 goes down or returns", func(w *world) { w.engines[0].isDown, w.mayConflict = !w.engines[0].isDown, true }},
		{"n1 goes down or returns", func(w *world) { w.engines[1].isDown, w.mayConflict = !w.engines[1].isDown, true }},
		{"n1 restarts", func(w *world) { w.restart(&w.engines[1]); w.mayConflict = true }},
		{"both restart", func(w *world) { w.restart(&w.engines[0]); w.restart(&w.engines[1]); w.mayConflict = true }},
	}
	leaderChanges = event{"the leader changes", func(w *world) { w.isLeaderGone, w.mayConflict = true, true }}
)

func directWrite(name string, from, to int, edit Edit) event {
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
	state := fmt.Sprint(events, surprises, string(w.store), w.engines, w.mayDrop, w.acknowledged, w.stored, w.mayConflict)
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

// worldOf returns a world as an older release has left it.
func worldOf(stored, onEngines Manifest) *world {
	w := &world{
		engines: [2]engine{{name: "n0", manifest: onEngines, copy: onEngines}, {name: "n1", manifest: onEngines, copy: onEngines}},
		mayDrop: map[Key]bool{}, acknowledged: map[Key]bool{}, stored: map[Key]bool{},
	}
	if stored.UID > 0 {
		w.store = stored.Text()
	}
	for k := range stored.Entries {
		w.acknowledged[k], w.stored[k] = true, true
	}
	return w
}

// created returns a new bucket's manifest after one creation for each name.
func created(t *testing.T, names ...string) Manifest {
	t.Helper()
	m := Default(0)
	for _, name := range names {
		m = m.Successor()
		require.NoError(t, m.Create(name, 0))
	}
	return m
}

// The four sentences in the package's documentation hold after all short histories. One request may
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
			x.explore(w, nil, long.Choose(2, 3), 1)
			x.explore(w, nil, long.Choose(3, 4), 0)
			t.Logf("%d states", len(x.visited))
		})
	}
}
