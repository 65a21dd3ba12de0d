package backup_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
)

var catchUp = backup.Policy{CatchUp: true}

func (w *world) tryCatchUp(ctx context.Context, progress backup.Progress) error {
	_, err := backup.Restore(ctx, backup.Source{Folder: w.folder}, w.access("copy"), catchUp, progress)
	return err
}

// catchUp makes a backup of orders, and catches copy up with it.
func (w *world) catchUp() backup.Restored {
	w.Helper()
	w.create(backup.Schedule{Quick: true})
	return w.restore(backup.Source{}, "copy", catchUp)
}

// interruptCatchUp stops a catch-up after its first vbucket, if it has anything to write.
func (w *world) interruptCatchUp() {
	ctx, cancel := context.WithCancel(w.Context())
	defer cancel()
	if err := w.tryCatchUp(ctx, onStep(func(int) { cancel() }).of("restoring vbuckets")); err != nil {
		require.ErrorIs(w, err, context.Canceled)
	}
	actortest.Elapse(time.Second) // for the writes in transit
}

// beginMove fills orders, and restores it into copy.
func (w *world) beginMove() {
	w.put(0, 30, 16)
	w.create(backup.Schedule{})
	w.restore(backup.Source{}, "copy", backup.Policy{})
}

func (w *world) flush(bucket string) {
	_, err := w.cluster.FlushBucket(w.Context(), bucket, rebalance.DiscardDocuments())
	require.NoError(w, err)
}

func TestCatchUpWritesAndReadsOnlyWhatHasChanged(t *testing.T) {
	inWorld(t, func(w *world) {
		w.beginMove()
		w.put(29, 31, 16)
		w.remove(0, 1)
		assert.Equal(w, backup.Restored{Backup: 2, Since: 1, Restored: 2, Removed: 1}, w.catchUp())
		w.flipBit(1) // whoever reads the full backup notices this
		w.put(5, 6, 16)
		assert.Equal(w, backup.Restored{Backup: 3, Since: 2, Restored: 1}, w.catchUp())
		assert.Equal(w, backup.Restored{Backup: 3, Since: 3}, w.restore(backup.Source{}, "copy", catchUp))
		assert.Equal(w, w.model, w.contents("copy"))

		_, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder, Backup: 2}, w.access("copy"), catchUp, nil)
		require.ErrorContains(w, err, "already has changes of backup 3")
		w.interrupt()
		require.ErrorContains(w, w.tryCatchUp(w.Context(), nil), "backup 4 is unfinished")
	})
}

func TestCatchUpRefusesATargetThatClientsHaveChanged(t *testing.T) {
	t.Parallel()
	stages := map[string]func(*world){
		"restore":      func(*world) {},
		"catch-up":     func(w *world) { w.catchUp() },
		"interruption": func(w *world) { w.put(0, 20, 16); w.create(backup.Schedule{}); w.interruptCatchUp() },
	}
	for name, test := range map[string]struct {
		change func(*world)
		want   string
	}{
		"update": {func(w *world) { w.set("copy", 0, "k1", 0) }, `"k1"`},
		"insert": {func(w *world) { w.set("copy", 0, "new", 0) }, `"new"`},
		"delete": {func(w *world) { require.NoError(w, w.clients["copy"].Delete(w.Context(), "k1", 0)) }, `"k1"`},
		"flush":  {func(w *world) { w.flush("copy") }, "restore without --catch-up"},
		"create": {func(w *world) { w.setLayout("copy", 20, layout{"a": 8, "a.x": 9, "a.new": 20}) }, "a.new"},
		"scope":  {func(w *world) { w.setLayout("copy", 20, layout{"a": 8, "a.x": 9, "new": 20}) }, "scope new"},
		"drop":   {func(w *world) { w.setLayout("copy", 20, layout{"a": 8}) }, "a.x"},
	} {
		for stage, reach := range stages {
			if !long.Runs(name, "update") {
				continue
			}
			t.Run(name+" after "+stage, func(t *testing.T) {
				inWorld(t, func(w *world) {
					w.setLayout("orders", 1, layout{"a": 8, "a.x": 9})
					w.set("orders", 9, "k", 0)
					w.beginMove()
					reach(w)
					test.change(w)
					before := w.snapshot("copy")
					w.put(0, 5, 16)
					w.create(backup.Schedule{})
					for range 2 {
						require.ErrorContains(w, w.tryCatchUp(w.Context(), nil), test.want)
					}
					assert.Equal(w, before, w.snapshot("copy"))
				})
			})
		}
	}
}

func TestCatchUpNeedsARestoreAndCanStartOver(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 10, 16)
		w.create(backup.Schedule{})
		_, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, w.access("orders"), catchUp, nil)
		require.ErrorContains(w, err, "is the source")
		for range 2 {
			require.ErrorContains(w, w.tryCatchUp(w.Context(), nil), "restore without --catch-up")
			w.beginMove()
			w.put(0, 3, 16)
			assert.EqualValues(w, 3, w.catchUp().Restored)
			w.flush("copy")
		}
	})
}

func TestCatchUpFailsIfAClientWritesMeanwhile(t *testing.T) {
	inWorld(t, func(w *world) {
		w.beginMove()
		w.put(0, 5, 16)
		w.create(backup.Schedule{})
		write := sync.OnceFunc(func() { w.set("copy", 0, "k1", 0) })
		require.ErrorContains(w, w.tryCatchUp(w.Context(), onStep(func(int) { write() }).of("confirming writes")), `"k1"`)
		require.ErrorContains(w, w.tryCatchUp(w.Context(), nil), "nothing was changed")
	})
}

func TestCatchUpFailsUntilALimitNoLongerShortensDocuments(t *testing.T) {
	inWorld(t, func(w *world) {
		limit := func(settings cluster.BucketSettings) {
			_, err := w.cluster.EditBucket(w.Context(), "copy", cluster.BucketEdit{BucketSettings: settings})
			require.NoError(w, err)
		}
		limit(cluster.BucketSettings{MaxTTL: "1h"})
		w.catchUp()
		w.put(0, 5, 16)
		w.create(backup.Schedule{})
		require.ErrorContains(w, w.tryCatchUp(w.Context(), nil), "the bucket has a max_ttl of 3600 seconds")
		limit(cluster.BucketSettings{MaxTTL: "none"})
		w.catchUp()
		assert.Equal(w, w.snapshot("orders"), w.snapshot("copy"))

		w.setManifest("orders",
			`{"uid":"1","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0","maxTTL":60}]}]}`)
		w.create(backup.Schedule{})
		require.ErrorContains(w, w.tryCatchUp(w.Context(), nil), "set its maxTTL to 60")
	})
}

func TestCatchUpKeepsTheExpiryOfDocumentsThatAreOlderThanTheirLimit(t *testing.T) {
	inWorld(t, func(w *world) {
		w.folder = limitedLater
		w.restore(backup.Source{}, "orders", backup.Policy{})
		w.folder = w.TempDir()
		w.beginMove()
		w.create(backup.Schedule{Full: true})
		w.interruptCatchUp()
		w.catchUp()
		assert.Equal(w, w.snapshot("orders"), w.snapshot("copy"))
		manifest, _ := w.nodes["n0"].Manifest("copy")
		assert.Contains(w, string(manifest), `"maxTTL":3600`)
	})
}

func TestCatchUpCanBeRepeatedAfterAFailoverHasLostItsWrites(t *testing.T) {
	inWorld(t, func(w *world) {
		w.beginMove()
		w.put(10, 40, 16)
		w.remove(0, 10)
		w.create(backup.Schedule{})
		actortest.Elapse(time.Second)
		w.network.Stall("manager", addrOf("n1"), true) // replication passes through the manager
		wait := background(func() error { return w.tryCatchUp(w.Context(), nil) })
		actortest.Elapse(time.Second)
		w.nodes["n1"].Kill()
		w.network.Reset("manager", addrOf("n1"))
		w.network.Stall("manager", addrOf("n1"), false)
		w.failOver("n1")
		require.ErrorIs(w, wait(), backup.ErrFailedOver)
		require.NotEqual(w, w.model, w.contents("copy"))
		w.catchUp()
		assert.Equal(w, w.model, w.contents("copy"))
	})
}

func TestCatchUpComparesEverythingIfItsCheckpointIsDamaged(t *testing.T) {
	inWorld(t, func(w *world) {
		w.beginMove()
		w.catchUp()
		require.NoError(w, os.WriteFile(filepath.Join(w.folder, "catch-up.json"), []byte("{"), 0o600))
		w.put(0, 3, 16)
		assert.EqualValues(w, 3, w.catchUp().Restored)
	})
}

func TestTargetEqualsSourceAfterEveryCatchUp(t *testing.T) {
	t.Parallel()
	for i := range long.Choose[uint64](1, 4) {
		t.Run(fmt.Sprint("seed ", seeds.First()+i), func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.rng = rand.New(rand.NewPCG(seeds.First()+i, 0))
				h := &history{world: w, layout: layout{}, lastID: 8}
				h.changeSource()
				w.beginMove()
				for range long.Choose(3, 8) {
					h.changeSource()
					h.disturb()
					h.changeSource()
					w.catchUp()
					now := time.Now().Add(time.Second) // the snapshots take less
					require.Equal(w, w.snapshot("orders").at(now), w.snapshot("copy").at(now))
				}
			})
		})
	}
}

// history makes random changes to the bucket orders.
type history struct {
	*world
	layout     layout
	lastID     uint32
	failedOver bool
}

func (h *history) changeSource() {
	for range 20 {
		key := keyOf(h.rng.IntN(12))
		name := []string{"a.x", "a.y", "_system._mobile", "_default.z"}[h.rng.IntN(4)]
		collection := h.layout[name] // the default collection if it doesn't exist
		switch h.rng.IntN(10) {
		case 0:
			h.toggle(name)
		case 1:
			h.toggle([]string{"a", "empty", "_system", name}[h.rng.IntN(4)])
		case 2, 3:
			h.discard("orders", collection, key)
		case 4, 5:
			h.set("orders", collection, key, uint32(1+h.rng.IntN(6)))
		case 6:
			h.stageInsert(fmt.Sprint("staged", h.rng.Uint64()))
		default:
			h.set("orders", collection, key, uint32(3600*h.rng.IntN(2)))
		}
	}
}

// toggle creates or drops a scope or a collection.
func (h *history) toggle(name string) {
	h.lastID++
	if h.layout[name] != 0 {
		maps.DeleteFunc(h.layout, func(other string, _ uint32) bool { return other == name || scopeOf(other) == name })
	} else {
		for _, missing := range slices.DeleteFunc([]string{scopeOf(name), name}, func(n string) bool { return h.layout[n] != 0 }) {
			h.layout[missing] = h.lastID
		}
	}
	h.setLayout("orders", h.lastID, h.layout)
}

func (h *history) disturb() {
	switch h.rng.IntN(7) {
	case 0: // the next backup has no tombstones
		h.flush("orders")
	case 1:
		h.create(backup.Schedule{Full: true})
	case 2, 3:
		h.create(backup.Schedule{})
		h.interruptCatchUp()
		if h.rng.IntN(2) == 0 {
			h.disturb()
		}
	case 4:
		if !h.failedOver {
			h.failedOver = true
			h.failOver("n2")
		}
	default:
		h.create(backup.Schedule{})
		actortest.Elapse(4 * time.Second)
		h.contents("copy") // reading an expired document deletes it
	}
}
