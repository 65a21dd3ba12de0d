package collections

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// engine is a server as the tests in test/engine find it. copy is what its active copies have.
type engine struct {
	name           string
	manifest, copy Manifest
	isDown         bool
	// freed are the entries that the manager has removed from the copies. A replica may still have
	// them.
	freed []Key
	// dropped are the entries that the copies have lost, whoever sent the manifest.
	dropped []Key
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
		e.copy, e.dropped = m, slices.DeleteFunc(slices.Concat(e.dropped, dropped), m.has)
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
	// stored has all entries that the store has ever had, with the uid at which they appeared
	// there.
	stored map[Key]uint64
	// requested are the entries that a caller has asked this store's manager to create or edit.
	requested map[Key]bool
	// backup is the world at the time when its store was last copied.
	backup *world
	// latest is the manifest that was made last. isForked means that some manifest was made from
	// another one than its predecessor in time, so that the uids no longer tell what came first.
	latest   Manifest
	isForked bool
	// foreign are the manifests that the store's manager hasn't made, or has forgotten that it
	// made.
	foreign []Manifest
	// mayConflict means that a direct writer and the manager couldn't know of each other.
	mayConflict bool

	// surprise happens when the manager has taken steps more steps.
	surprise       func(*world)
	steps          int
	isLeaderGone   bool
	racedByAWriter []Key
	wasRead        []Manifest
	violation      string
}

func (w world) clone() *world {
	w.mayDrop, w.acknowledged, w.stored = maps.Clone(w.mayDrop), maps.Clone(w.acknowledged), maps.Clone(w.stored)
	w.requested = maps.Clone(w.requested)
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
			_, isOld := w.stored[k]
			w.checkf(!isOurs || isOld || old.number() != k.number(), "the manager gave the ID of %v to %v", old, k)
		}
	}
	for k := range after.Entries {
		if _, isOld := w.stored[k]; !isOld {
			w.stored[k] = after.UID
		}
	}
	if !after.Equal(before.Manifest) && !slices.ContainsFunc(w.wasRead, after.Equal) {
		w.made(after.Manifest, append(w.wasRead, before.Manifest)...)
	}
	return nil
}

// made records a new manifest, whose writer has seen the manifests in from.
func (w *world) made(m Manifest, from ...Manifest) {
	w.latest, w.isForked = m, w.isForked || !slices.ContainsFunc(from, w.latest.Equal)
}

func (w *world) Read(_ context.Context, r Record) (answered []Node, unread error) {
	w.racedByAWriter, w.wasRead = nil, nil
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
		answered, w.wasRead = append(answered, n), slices.Concat(w.wasRead, n.manifests())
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

// send checks that the manager only removes what it was asked to, reuses no ID, and gives back
// nothing that the engine is known to have dropped.
func (w *world) send(e *engine, m Manifest, mayWinRace bool) bool {
	before, droppedBefore := e.copy, e.dropped
	dropped, accepts := e.take(m)
	for _, k := range before.differences(e.copy) {
		isReused := slices.ContainsFunc(e.freed, func(old Key) bool { return old != k && old.number() == k.number() })
		w.checkf(before.has(k) || !isReused, "the manager reused an ID for %v on %s", k, e.name)
		isGivenBack := slices.Contains(droppedBefore, k) && !(mayWinRace && slices.Contains(w.racedByAWriter, k))
		w.checkf(!isGivenBack || w.mayHaveMissed(e, k), "the manager gave %v back to %s", k, e.name)
	}
	e.freed = slices.Concat(e.freed, dropped)
	for _, k := range dropped {
		w.checkf(w.mayBeGone(k) || (mayWinRace && slices.Contains(w.racedByAWriter, k)), "the manager removed %v from %s", k, e.name)
	}
	return accepts
}

// mayHaveMissed reports whether an engine that has dropped k looks like one that never had it. That
// needs a record which doesn't show that the engine had k. It also needs a reason not to trust the
// engine's higher uid: either the history has forked, or a caller relies on k.
func (w *world) mayHaveMissed(e *engine, k Key) bool {
	if since, wasStored := w.stored[k]; wasStored && since <= w.record().baseline(e.name) {
		return false
	}
	isReliedOn := func(requested Key) bool { return requested == k || requested.scope() == k }
	return w.isForked || slices.ContainsFunc(slices.Collect(maps.Keys(w.requested)), isReliedOn)
}

// isOverruled reports whether a fork makes k look dropped: the manager hasn't acknowledged it, and
// a foreign manifest omits it that has a higher uid than the one that created it.
func (w *world) isOverruled(k Key) bool {
	omitsIt := func(m Manifest) bool { return m.UID+reservedIDs > uint64(k.ID) && !m.has(k) }
	return w.isForked && !(w.acknowledged[k] && w.requested[k]) && slices.ContainsFunc(w.foreign, omitsIt)
}

// mayBeGone reports whether k or its scope was dropped. But what the manager has acknowledged,
// and a server has taken, outlasts a direct drop of its scope by a writer that didn't know of it.
func (w *world) mayBeGone(k Key) bool {
	_, isDropped := w.mayDrop[k]
	wasAsked, isScopeDropped := w.mayDrop[k.scope()]
	wasTaken := slices.ContainsFunc(w.engines[:], func(e engine) bool { return e.copy.has(k) || slices.Contains(e.dropped, k) })
	return isDropped || wasAsked || w.isOverruled(k) || (isScopeDropped && !(w.acknowledged[k] && wasTaken))
}

func (w *world) create(name string) {
	var created Key
	_, err := Change(context.Background(), w, func(m *Manifest) error {
		err := m.Create(name, 0)
		if created, _ = m.Find(name); err == nil {
			w.requested[created] = true
		}
		return err
	}, unguarded)
	if err == nil || errors.Is(err, ErrIncomplete) {
		w.acknowledged[created] = true
	}
}

func (w *world) setMaxTTL(name string) {
	_, _ = Change(context.Background(), w, func(m *Manifest) error {
		if edited, err := m.Find(name); err == nil {
			w.requested[edited] = true
		}
		return m.SetMaxTTL(name, 60)
	}, unguarded)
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
	}, unguarded)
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
	w.racedByAWriter = next.differences(newest)
	w.mayConflict = w.mayConflict || len(engines) == 1
	for i := range engines {
		before := engines[i].manifest
		dropped, accepts := engines[i].take(next)
		if !accepts {
			return
		} else if i == 0 {
			w.made(next, newest)
			w.foreign = append(slices.Clone(w.foreign), next)
		}
		for _, k := range slices.Concat(dropped, slices.DeleteFunc(before.Keys(), next.has)) {
			if !w.mayDrop[k] {
				w.mayDrop[k] = false
			}
		}
		for k := range next.Entries {
			if !before.has(k) && !w.record().hasChanged(k) { // the manager no longer knows of a drop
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

func (w *world) backUp() {
	w.backup = nil
	w.backup = w.clone()
}

// putBackOlderStore replaces the store with its backup. isRestore means that the manager is told,
// which it isn't if somebody copies the store's file. What only the lost store knew is lost with
// it.
func (w *world) putBackOlderStore(isRestore bool) {
	w.store, w.stored, w.requested = w.backup.store, maps.Clone(w.backup.stored), maps.Clone(w.backup.requested)
	if isRestore {
		w.store, w.requested = AfterRestore(w.store), map[Key]bool{}
	}
	left := []Manifest{w.record().Manifest, w.engines[0].copy, w.engines[1].copy}
	w.latest = slices.MaxFunc(left, func(a, b Manifest) int { return cmp.Compare(a.UID, b.UID) })
	w.foreign = slices.Concat(w.foreign, left)
	clear(w.acknowledged) // what the servers have of it is now a direct write
	w.mayConflict = w.mayConflict || w.isForked
	for i := range w.engines {
		w.engines[i].freed = slices.DeleteFunc(slices.Clone(w.engines[i].freed), func(Key) bool { return w.isForked })
	}
}

// finish lets all changes stop, does what the manual says about conflicts and refusals, and checks
// the result.
func (w *world) finish(side int) {
	w.engines[0].isDown, w.engines[1].isDown = false, false
	err := Settle(context.Background(), w)
	for try := 0; err != nil && try < 10; try++ {
		if c := w.record().Conflict; c != nil {
			w.checkf(w.mayConflict && (w.isForked || w.requested[c[0].Key] || w.requested[c[1].Key]), "a needless conflict: %v", c)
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

// worldOf returns a world as an older release has left it.
func worldOf(stored, onEngines Manifest) *world {
	w := &world{
		engines: [2]engine{{name: "n0", manifest: onEngines, copy: onEngines}, {name: "n1", manifest: onEngines, copy: onEngines}},
		mayDrop: map[Key]bool{}, acknowledged: map[Key]bool{}, stored: map[Key]uint64{}, requested: map[Key]bool{},
		latest: onEngines, isForked: stored.UID >= onEngines.UID && !stored.Equal(onEngines),
	}
	w.backUp()
	if stored.UID > 0 {
		w.store = stored.Text()
	}
	for k := range stored.Entries {
		w.acknowledged[k], w.stored[k] = true, stored.UID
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
