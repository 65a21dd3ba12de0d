package faults

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// In these stories the manager's store is lost, and an older one takes its place. Clients keep
// following the maps of the lost store until the operator has dealt with that, because those are
// the maps that the nodes hand out.

// savedStore is the store at an earlier time, as a backup and as a plain copy of its file.
type savedStore struct {
	backup  []byte
	entries []store.Entry
}

// Load, Commit and Close implement [store.Disk]. The store keeps its whole content in memory, so
// changes needn't be written anywhere.
func (s *savedStore) Load() (entries []store.Entry, revision uint64, err error) {
	for _, e := range s.entries {
		revision = max(revision, e.Revision)
	}
	return s.entries, revision, nil
}

func (*savedStore) Commit([]store.Change) error { return nil }
func (*savedStore) Close() error                { return nil }

// replaceStore carries out the steps that concern the store.
//
//	lossless        no warning excuses a lost write from now on
//	save-store      it takes no time, so it may be the step of a trap
//	restore-store   stop the manager, and restore the saved backup into an empty store
//	copy-store      stop the manager, and put the saved copy of the file back
//	adopt           adopt every bucket without a running manager, as in the runbook, and start one
//	heed            start a manager, and only adopt the buckets if it asks for that
//	await-finding   wait until the status names the damaged copy
//
// [world.surround] has further steps.
func (w *world) replaceStore(words []string) (outcome string) {
	switch words[0] {
	case "lossless":
		w.ledger.isLossless = true
	case "save-store":
		var backup bytes.Buffer
		require.NoError(w.t, store.Backup(w.t.Context(), w.store, &backup))
		entries, err := w.store.List(w.t.Context(), "")
		require.NoError(w.t, err)
		w.savedStore = &savedStore{backup.Bytes(), entries}
	case "restore-store":
		w.stopManager()
		restored := store.NewMemory()
		require.NoError(w.t, store.Restore(w.t.Context(), bytes.NewReader(w.savedStore.backup), restored))
		w.useStore(restored)
	case "copy-store":
		w.stopManager()
		copied, err := store.New(w.savedStore)
		require.NoError(w.t, err)
		w.useStore(copied)
	case "adopt":
		w.adoptStandalone()
	case "heed":
		reaction := w.heed()
		w.counts.events.add("older stores: " + reaction)
		return reaction
	case "await-finding":
		w.awaitFinding()
	default:
		return w.surround(words)
	}
	return ""
}

// followMaps returns a listener that gives clients a manager's maps as soon as it sets out to
// change them, whether or not it should.
func (w *world) followMaps(maps *store.Buckets) func(rebalance.Event) {
	return func(event rebalance.Event) {
		switch event.(type) {
		case rebalance.FailoverStarted, cluster.ChainChanged:
			w.published.Store(maps)
		}
	}
}

// adoptStandalone runs "buckets adopt --standalone" for each bucket, and then starts the manager.
func (w *world) adoptStandalone() {
	for _, b := range w.buckets {
		w.stopManager()
		w.openManager(true)
		w.adopt(b.Name)
	}
	w.published.Store(w.maps)
	w.stopManager()
	w.startManager()
}

// adopt repeats the command if it fails, because a node that has just started may not answer yet.
func (w *world) adopt(bucket string) {
	w.intervened = true
	ctx, cancel := context.WithTimeout(w.t.Context(), commandTimeout)
	defer cancel()
	var err error
	within(settleTime, func() bool {
		err = w.manager.Adopt(ctx, bucket)
		w.outcome("adopt", err)
		return err == nil
	})
	require.NoError(w.t, err, "adopting %s", bucket)
}

// heed returns how a manager has reacted to an older store.
func (w *world) heed() (reaction string) {
	w.startManager()
	elapse(healthyFor)
	if errors.As(w.manager.Err(), new(*cluster.ReplacedError)) {
		w.adoptStandalone()
		return "the agents refuse the manager"
	}
	reaction = "no bucket is held"
	for _, b := range w.status().Buckets {
		if b.Hold != "" {
			require.Contains(w.t, b.Hold, "shearpin buckets adopt "+b.Name)
			w.adopt(b.Name)
			reaction = "a bucket is held"
		}
	}
	w.published.Store(w.maps)
	return reaction
}

func TestRandomOlderStores(t *testing.T) {
	long.Only(t)
	race.Slow(t)
	t.Parallel()
	tellRandom(t, randomOlderStores)
}

// storeAuthor makes up a story in which an older store returns.
type storeAuthor struct {
	*author
	// names are the collections that the story has created and not dropped.
	names []string
	// crashes means that the story may kill engines, so that writes may be lost with a warning.
	crashes bool
}

// randomOlderStores saves the store, changes the cluster, and then puts the saved store back. A
// clean stop may be in progress at either time.
func randomOlderStores(rng *rand.Rand) (s shape, story []string, single bool) {
	s = shape{nodes: oneOf(rng, 3, 3, 4), replicas: oneOf(rng, 1, 1, 2), agents: rng.IntN(4) > 0, declared: []string{firstBucket}}
	s.verifies = s.agents && rng.IntN(3) == 0 // only agents can save a copy that is given up
	a := &storeAuthor{author: &author{shape: s, rng: rng}, crashes: !s.verifies && rng.IntN(3) == 0}
	if rng.IntN(5) == 0 {
		a.declared = append(a.declared, filesBucket+":files")
	}
	if !a.crashes {
		a.add("lossless")
	}
	if a.agents {
		a.add("auto after_s=30 rebuild_after_s=1 add_back_after_s=3 hand_over=true")
	}
	a.changeCollections(rng.IntN(3))
	switch {
	case !a.verifies:
		a.saveStore()
		a.goOn()
		a.loseStore(a.agents)
	case rng.IntN(2) == 0: // the older store has a finding, which may have been dealt with since
		a.damage()
		a.saveStore()
		a.add(a.pick("recover", "wait 1ms"))
		a.goOn()
		a.loseStore(a.agents)
	default: // it lacks a finding, so nothing protects the right copy until the next comparison
		a.saveStore()
		a.goOn()
		a.add("recover")
		a.damage()
		a.loseStore(false)
		a.add("await-finding")
	}
	a.changeCollections(rng.IntN(3))
	if rng.IntN(2) == 0 {
		a.absence()
	}
	a.add("settle")
	return a.shape, a.story, false
}

func (a *storeAuthor) everyNode() string {
	return strings.Join([]string{"n0", "n1", "n2", "n3"}[:a.nodes], " ")
}

// changeCollections uses few names, so that a name is often created again after its drop.
func (a *storeAuthor) changeCollections(count int) {
	for range count {
		name := a.pick("items", "items", "notes", "carts")
		if i := slices.Index(a.names, name); i >= 0 {
			a.names = slices.Delete(a.names, i, i+1)
			a.add("drop-collection B " + name)
		} else {
			a.names = append(a.names, name)
			a.add("create-collection B " + name + ", write")
		}
	}
}

func (a *storeAuthor) damage() {
	a.add("damage " + a.pick("lost 1", "unreadable 0", "unreadable 1") + " any")
}

// duringAStop puts a step between two steps of a node's handover, or of its return. The node is
// then the one that is away.
func (a *storeAuthor) duringAStop(step string) {
	a.away = a.node()
	a.add(a.pick("announce N", "announce N", "ask N", "shut-down N, wait 2s, boot N"))
	a.add(fmt.Sprintf("aim %s %d %s, spring", afterWrite, 1+a.rng.IntN(12), step))
}

func (a *storeAuthor) saveStore() {
	a.add("save-store") // in case the trap doesn't spring
	switch choice := a.rng.IntN(8); {
	case choice == 0:
		a.add(strings.ReplaceAll("graceful X, save-store, shearpin add-back X, shearpin rebalance", "X", a.node()))
		return
	case choice <= 3 || !a.agents:
		return
	case choice == 4:
		a.away = a.node()
		a.add("shut-down N, save-store")
	default:
		a.duringAStop("save-store")
		a.add("shut-down N")
	}
	a.changeCollections(a.rng.IntN(2))
	a.comeBack()
}

func (a *storeAuthor) comeBack() {
	a.add("boot N, wait 12s")
	a.away = ""
}

// goOn adds what the older store won't know of.
func (a *storeAuthor) goOn() {
	for range 1 + a.rng.IntN(3) {
		a.changeCollections(1 + a.rng.IntN(2))
		switch a.rng.IntN(6) {
		case 0:
			a.absence()
		case 1:
			a.add("empty " + a.node() + a.pick("", ", shearpin rebalance"))
		case 2:
			a.away = a.node()
			a.add("graceful N")
			a.changeCollections(a.rng.IntN(2))
			a.add("shearpin add-back N, shearpin rebalance")
			a.away = ""
		case 3:
			a.add("stop-manager, start-manager, wait 3s")
		}
	}
}

// leave takes a node away, which then misses changes of collections.
func (a *storeAuthor) leave() {
	a.away = a.node()
	ways := []string{"stop N", "shut-down N"}
	if a.crashes {
		ways = append(ways, "kill N", "kill N, wait 8s, shearpin failover N")
	}
	a.add(a.pick(ways...))
	a.changeCollections(1 + a.rng.IntN(3))
}

func (a *storeAuthor) absence() {
	a.leave()
	a.comeBack()
}

// loseStore replaces the store with the saved one, and follows the manual. mayHandOver allows a
// clean stop to be in progress.
func (a *storeAuthor) loseStore(mayHandOver bool) {
	isAnnounced := false
	switch choice := a.rng.IntN(4); {
	case choice == 0 && mayHandOver:
		a.duringAStop("halt-manager")
		isAnnounced = true
	case choice <= 2 && (mayHandOver || !a.verifies):
		a.leave()
		a.add(a.pick("wait 1ms", "wait 10s"))
	}
	a.add("stop-manager")
	forgetsMaps := a.rng.IntN(4) == 0
	if forgetsMaps {
		for node := range strings.FieldsSeq(a.everyNode()) {
			a.add("stop " + node)
		}
	}
	boot, request := "boot "+a.everyNode(), "create-collection B "+a.pick("items", "notes", "late")
	// A manager on a plain copy doesn't wait for nodes that are down, so they start first. Without
	// their maps, it may not notice that the copy is old.
	switch choice := a.rng.IntN(5); {
	case choice == 0 && forgetsMaps:
		a.add("copy-store, " + boot + ", adopt")
	case choice == 0:
		a.add("copy-store, " + boot + ", heed")
	case choice == 1: // the manager starts too early, and an application asks it for a collection
		a.add("restore-store, start-manager, wait 2s, " + request + ", " + boot + ", wait 2s, " + request + ", " + a.pick("adopt", "heed"))
	default:
		a.add("restore-store, " + boot + ", adopt")
	}
	// The older store says that all replicas are in sync. With several buckets, a crash at this
	// point would only keep the first one held, because each adoption has the others checked again.
	if a.crashes && !isAnnounced && len(a.declared) == 1 && a.rng.IntN(2) == 0 {
		a.away = a.node()
		a.add("crash N, wait 8s, shearpin failover N")
		a.comeBack()
	}
	a.add("wait 3s")
	if isAnnounced {
		a.add("shut-down N")
		a.comeBack()
	}
	a.away = ""
}
