package backup_test

import (
	"bytes"
	"context"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
)

func TestIncrementalBackupContainsOnlyChangesAndEveryBackupIsRestorable(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 60, 16)
		assert.Equal(w, 60, w.create(backup.Schedule{}).Changes)
		first := maps.Clone(w.model)
		w.put(10, 20, 16)
		w.remove(15, 30)
		second := w.create(backup.Schedule{})
		assert.Equal(w, []any{2, "incremental", 20}, []any{second.Number, second.Kind, second.Changes})
		assert.Zero(w, w.create(backup.Schedule{}).Changes)

		assert.Equal(w, backup.Restored{Backup: 1, Restored: 60}, w.restore(backup.Source{Backup: 1}, "copy", backup.Policy{}))
		assert.Equal(w, first, w.contents("copy"))
		w.requireRestorable()

		require.NoError(w, filepath.WalkDir(filepath.Dir(w.folder), func(path string, d fs.DirEntry, _ error) error {
			info, err := d.Info()
			assert.Zero(w, info.Mode().Perm()&0o077, path)
			return err
		}))
	})
}

func TestARestoreChangesExistingDocumentsOnlyOnRequest(t *testing.T) {
	inWorld(t, func(w *world) {
		for range 5 { // more revisions than the later versions have
			w.put(0, 10, 16)
		}
		w.put(10, 30, 16)
		w.remove(25, 30)
		require.NoError(w, w.clients["orders"].Do(w.Context(), "brief", func(ctx context.Context, node *kv.Client, vb uint16) error {
			_, err := node.Set(ctx, vb, "brief", nil, 0, 0, 5)
			return err
		}))
		w.create(backup.Schedule{})
		actortest.Elapse(6 * time.Second)
		old := maps.Clone(w.model)
		w.remove(10, 20)
		w.put(20, 30, 16)
		for i := range 10 {
			_, err := w.clients["copy"].Set(w.Context(), keyOf(i), kv.Item{Value: []byte("newer")})
			require.NoError(w, err)
		}

		assert.Equal(w, backup.Restored{Backup: 1, Restored: 15, Skipped: backup.Skipped{Exists: 10, Deleted: 5, Expired: 1}},
			w.restore(backup.Source{}, "copy", backup.Policy{}))
		assert.Equal(w, "newer", w.contents("copy")["k0"])

		some := backup.Source{Keys: map[string]bool{"k10": true, "k20": true}, Prefixes: []string{"k11"}}
		assert.Equal(w, backup.Restored{Backup: 1, Restored: 2, Skipped: backup.Skipped{Exists: 1, Unselected: 28}},
			w.restore(some, "orders", backup.Policy{}))
		w.model["k10"], w.model["k11"] = old["k10"], old["k11"]
		assert.Equal(w, w.model, w.contents("orders"))

		assert.EqualValues(w, 25, w.restore(backup.Source{}, "orders", backup.Policy{Overwrite: true}).Restored)
		now := w.contents("orders")
		assert.Equal(w, []string{old["k20"], w.model["k25"]}, []string{now["k20"], now["k25"]})
		assert.EqualValues(w, 5, w.restore(backup.Source{}, "orders", backup.Policy{Delete: true}).Removed)
		assert.Equal(w, old, w.contents("orders"))
	})
}

// testdata/format1 was written from an engine 8.0.1, and format1.jsonl is what show printed for it
// then. Never change either of them.
func TestFormat1BackupCanBeRead(t *testing.T) {
	want, err := os.ReadFile("testdata/format1.jsonl")
	require.NoError(t, err)
	var out bytes.Buffer
	require.NoError(t, backup.Show(t.Context(), backup.Source{Folder: "testdata/format1"}, &out))
	assert.Equal(t, string(want), out.String())
	inWorld(t, func(w *world) {
		w.folder = "testdata/format1"
		done := w.restore(backup.Source{}, "orders", backup.Policy{})
		assert.Equal(w, []string{"shop.items"}, done.Collections)
		w.folder = w.TempDir()
		w.create(backup.Schedule{})
		visible := func(all []backup.Document) (some []backup.Document) {
			for _, d := range all {
				if d.VB, d.Seqno, d.Rev, d.CAS = 0, 0, 0, 0; !d.Deleted {
					some = append(some, d)
				}
			}
			return some
		}
		assert.ElementsMatch(w, visible(show(w.T, backup.Source{Folder: "testdata/format1"})),
			visible(show(w.T, backup.Source{Folder: w.folder})))
	})
}

// testdata/0.5 was written by that release from an engine 8.0.1. Never change it.
func TestAFolderOfTheLastReleaseIsRestored(t *testing.T) {
	inWorld(t, func(w *world) {
		w.folder = "testdata/0.5"
		assert.Equal(w, []string{"1 complete", "2 complete"}, w.states())
		want := backup.Restored{Backup: 2, Restored: 5, Skipped: backup.Skipped{Deleted: 1}, Collections: []string{"_default.items"}}
		assert.Equal(w, want, w.restore(backup.Source{}, "copy", backup.Policy{}))
	})
}

// limitedLater is a folder whose collection carts got a maxTTL after its three documents, which
// never expire, had been written.
const limitedLater = "../../cmd/shearpin/internal/clusterbackup/testdata/0.6/buckets/orders"

func TestEnginesThatCannotChangeAMaxTTLKeepTheDocuments(t *testing.T) {
	t.Parallel()
	inWorldOf(t, kvnode.Version72, func(w *world) {
		w.folder = limitedLater
		warnings := w.restore(backup.Source{}, "orders", backup.Policy{}).Warnings
		require.Len(w, warnings, 1)
		assert.Contains(w, warnings[0], "_default.carts is left without its maxTTL of 3600 seconds")
		w.folder = w.TempDir()
		w.create(backup.Schedule{})
		documents := show(w.T, backup.Source{Folder: w.folder})
		assert.Len(w, documents, 5)
		for _, d := range documents {
			assert.Zero(w, d.Expires, d.Key)
		}
	})
}

func TestBackupIsFullIfThePreviousOneIsOlderThanTombstones(t *testing.T) {
	inWorld(t, func(w *world) {
		short := cluster.BucketSettings{TombstoneAge: "1m"}
		_, err := w.cluster.EditBucket(w.Context(), "orders", cluster.BucketEdit{BucketSettings: short})
		require.NoError(w, err)
		w.put(0, 10, 16)
		w.create(backup.Schedule{})
		actortest.Elapse(50 * time.Second)
		assert.Equal(w, "incremental", w.create(backup.Schedule{}).Kind)
		actortest.Elapse(time.Minute)
		made := w.create(backup.Schedule{})
		assert.Equal(w, "full", made.Kind)
		assert.Empty(w, made.Warnings, "nothing is deleted")

		actortest.Elapse(time.Minute)
		made = w.create(backup.Schedule{Keep: 2, FullAfter: time.Hour})
		assert.Equal(w, []int{2, 1}, made.Deleted)
		assert.Regexp(w, "tombstone_age.*--keep 2", made.Warnings)
		actortest.Elapse(time.Minute)
		assert.Empty(w, w.create(backup.Schedule{Keep: 2, FullAfter: time.Minute}).Warnings, "it was due")
	})
}

func TestBackupIsFullIfTheTombstoneAgeWasLowerMeanwhile(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 10, 16)
		w.create(backup.Schedule{})
		for _, age := range []cluster.Lifetime{"1m", "default"} {
			edit := cluster.BucketEdit{TombstoneAge: age}
			_, err := w.cluster.EditBucket(w.Context(), "orders", edit)
			require.NoError(w, err)
			actortest.Elapse(time.Minute)
		}
		assert.Equal(w, "full", w.create(backup.Schedule{}).Kind)
		assert.Equal(w, "incremental", w.create(backup.Schedule{}).Kind)
	})
}

func TestOnlyOverwriteWithDeleteRemovesADocumentThatHasExpired(t *testing.T) {
	inWorld(t, func(w *world) {
		w.beginMove()
		w.set("orders", 0, "k1", 2)
		w.set("orders", 0, "absent", 2)
		w.create(backup.Schedule{})
		actortest.Elapse(3 * time.Second)
		w.restore(backup.Source{}, "copy", backup.Policy{Overwrite: true})
		w.restore(backup.Source{}, "copy", backup.Policy{Delete: true})
		for _, dry := range []bool{true, false} {
			assert.NotEmpty(w, w.contents("copy")["k1"])
			done := w.restore(backup.Source{}, "copy", backup.Policy{Overwrite: true, Delete: true, DryRun: dry})
			assert.EqualValues(w, 1, done.Removed)
			assert.Equal(w, backup.Skipped{Expired: 1}, done.Skipped)
		}
		assert.Empty(w, w.contents("copy")["k1"])
	})
}

// Virtual time begins in 2000, so the documents of a fixture are decades ahead.
func TestRestoredCASIsNotAheadOfTheClock(t *testing.T) {
	inWorld(t, func(w *world) {
		w.folder = "testdata/0.5"
		require.NotZero(w, w.restore(backup.Source{}, "orders", backup.Policy{}).Restored)
		w.folder = w.TempDir()
		w.create(backup.Schedule{})
		for _, d := range show(w.T, backup.Source{Folder: w.folder}) {
			assert.Less(w, d.CAS, uint64(time.Now().UnixNano()), d.Key)
		}
	})
}

func TestBackupIsFullIfTheUserCannotReadTheAgeOfTombstones(t *testing.T) {
	inWorld(t, func(w *world) {
		node, err := kvnode.Start(kvnode.Options{
			Name: "alone", Listener: w.network.Listen(addrOf("alone")), WithoutPrivileges: []string{"SimpleStats"},
		})
		require.NoError(w, err)
		w.Cleanup(func() { require.NoError(w, node.Close()) })
		uuid, err := node.ServeAlone(w.Context(), "orders", 1)
		require.NoError(w, err)
		m, err := publish.StandaloneNode{Name: "alone", Port: 11210, Management: 1, Features: node.Features()}.Bucket("orders", uuid, 1)
		require.NoError(w, err)
		require.NoError(w, node.TellAlone("orders", 1, m))
		from := w.access("orders")
		from.Nodes.Seeds = []string{addrOf("alone")}
		for _, isSecond := range []bool{false, true} {
			made, err := backup.Create(w.Context(), from, w.folder, backup.Schedule{}, nil)
			require.NoError(w, err)
			assert.Equal(w, "full", made.Kind)
			assert.Equal(w, isSecond, made.PurgeUnknown)
		}
	})
}
