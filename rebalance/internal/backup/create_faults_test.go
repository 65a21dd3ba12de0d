//go:build long

package backup_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
)

// slowBackup returns in the middle of streams that are longer than what nodes send ahead.
func (w *world) slowBackup() (wait func() error) {
	from := w.access("orders")
	from.Rate = 256 << 10
	wait = background(func() error {
		_, err := backup.Create(w.Context(), from, w.folder, backup.Schedule{Full: true}, nil)
		return err
	})
	actortest.Elapse(time.Second)
	return wait
}

func TestStreamsFollowTheirVBuckets(t *testing.T) {
	t.Parallel()
	for name, disturb := range map[string]func(*world){
		"rebalance": func(w *world) { w.rebalance("n1", "n2") },
		"failover":  func(w *world) { w.nodes["n1"].Kill(); w.failOver("n1") },
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.put(0, 60, 160<<10)
				wait := w.slowBackup()
				disturb(w)
				require.NoError(w, wait())
				w.put(0, 5, 16)
				assert.Equal(w, 5, w.create(backup.Schedule{}).Changes)
				w.requireRestorable()
			})
		})
	}
}

func TestTheRateIsLimited(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 20, 128<<10)
		began := time.Now()
		require.NoError(w, w.slowBackup()())
		assert.InDelta(w, 10, time.Since(began).Seconds(), 0.5, "virtual seconds")
		to := w.access("copy")
		to.Rate, began = 512<<10, time.Now()
		_, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, to, backup.Policy{}, nil)
		require.NoError(w, err)
		assert.InDelta(w, 5, time.Since(began).Seconds(), 0.5, "virtual seconds")
	})
}

func TestWritesLostByClusterAreNotRestored(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 30, 16)
		actortest.Elapse(time.Second)
		w.network.Stall("manager", addrOf("n1"), true)
		w.put(20, 60, 16)
		w.create(backup.Schedule{})
		w.nodes["n1"].Kill()
		w.network.Reset("manager", addrOf("n1"))
		w.network.Stall("manager", addrOf("n1"), false)
		w.failOver("n1")
		left := w.contents("orders")
		require.NotEqual(w, w.model, left)
		w.model = left
		assert.Equal(w, 2, w.create(backup.Schedule{}).RolledBack)
		w.requireRestorable()
	})
}

// The seed still serves its old map and its old actives, and nothing tells the backup that they are
// out of date.
func TestBackupDoesNotReadFromStaleFailedOverNode(t *testing.T) {
	inWorld(t, func(w *world) {
		w.network.Forbid("manager", addrOf("n0"), true)
		w.network.Reset("manager", addrOf("n0"))
		w.failOver("n0")
		actortest.Elapse(10 * time.Second)
		_, err := w.clients["orders"].Map(w.Context())
		require.NoError(w, err)
		actortest.Elapse(10 * time.Second) // the client polls the other nodes
		w.put(0, 60, 16)
		assert.Equal(w, 60, w.create(backup.Schedule{}).Changes)
	})
}

func TestAFlushedOrRecreatedBucketIsReadInFull(t *testing.T) {
	inWorld(t, func(w *world) {
		refill := func() {
			for key := range w.model {
				w.model[key] = ""
			}
			w.put(50, 150, 16)
		}
		w.put(0, 60, 16)
		w.create(backup.Schedule{})
		_, err := w.cluster.FlushBucket(w.Context(), "orders", rebalance.DiscardDocuments())
		require.NoError(w, err)
		refill()
		assert.Equal(w, 6, w.create(backup.Schedule{}).RolledBack)
		w.requireRestorable()

		w.put(0, 60, 160<<10)
		wait := w.slowBackup()
		_, err = w.cluster.DeleteBucket(w.Context(), "orders", rebalance.DiscardDocuments())
		require.NoError(w, err)
		w.createBucket("orders", 6)
		require.ErrorIs(w, wait(), backup.ErrReplaced)
		refill()
		made := w.create(backup.Schedule{})
		assert.Equal(w, []any{3, "full", false}, []any{made.Number, made.Kind, made.Resumed})
		w.requireRestorable()
	})
}

func TestAnInterruptedBackupIsContinuedAndBroughtUpToDate(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 60, 16)
		ctx, interrupt := context.WithCancel(w.Context())
		_, err := backup.Create(ctx, w.access("orders"), w.folder, backup.Schedule{}, onStep(func(done int) {
			if done == 3 {
				interrupt()
			}
		}).of("backing up vbuckets"))
		require.ErrorIs(w, err, context.Canceled)
		assert.Equal(w, []string{"1 unfinished"}, w.states())
		require.ErrorContains(w, backup.Show(w.Context(), backup.Source{Folder: w.folder}, nil), "no complete backup")
		files, err := filepath.Glob(filepath.Join(w.folder, "000001", "*.zst"))
		require.NoError(w, err)
		require.NoError(w, os.Truncate(files[0], 5))
		kept, err := os.Stat(files[1])
		require.NoError(w, err)

		w.put(0, 30, 16)
		w.remove(30, 40)
		assert.True(w, w.create(backup.Schedule{}).Resumed)
		now, err := os.Stat(files[1])
		require.NoError(w, err)
		assert.Equal(w, kept.ModTime(), now.ModTime())
		assert.Equal(w, []string{"1 complete"}, w.states())
		w.requireRestorable()
	})
}

func TestBackupWaitsForActiveUntilTimeout(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 30, 16)
		w.nodes["n2"].Kill()
		_, err := backup.Create(w.Context(), w.access("orders"), w.folder, backup.Schedule{}, nil)
		require.ErrorContains(w, err, "gave up after 1m0s")
		require.ErrorContains(w, err, addrOf("n2"))
		assert.Equal(w, []string{"1 unfinished"}, w.states())
	})
}

func TestFullBackupsAreDeletedWithTheirIncrements(t *testing.T) {
	inWorld(t, func(w *world) {
		var deleted [][]int
		for i := range 5 {
			w.put(i, i+10, 16)
			deleted = append(deleted, w.create(backup.Schedule{FullAfter: 15 * time.Second, Keep: 2}).Deleted)
			actortest.Elapse(10 * time.Second)
		}
		assert.Equal(w, [][]int{nil, nil, nil, nil, {2, 1}}, deleted)
		assert.Equal(w, []string{"3 complete", "4 complete", "5 complete"}, w.states())
		w.requireRestorable()
	})
}

func TestUnsuitableFoldersAreRefused(t *testing.T) {
	inWorld(t, func(w *world) {
		refused := func(bucket, folder, why string) {
			_, err := backup.Create(w.Context(), w.access(bucket), folder, backup.Schedule{}, nil)
			assert.ErrorContains(w, err, why)
		}
		w.put(0, 10, 128<<10)
		wait := w.slowBackup()
		refused("orders", w.folder, "another backup is writing")
		require.NoError(w, wait())
		refused("copy", w.folder, `backups of the bucket "orders"`)
		refused("orders", filepath.Dir(w.folder), "not a folder of backups")
		require.NoError(w, os.WriteFile(filepath.Join(w.folder, "000001", backup.IndexName), []byte(`{"format":2}`), 0o600))
		refused("orders", w.folder, "a newer release")
	})
}

func TestBackupAndRestoreTimeOutOnFrozenNode(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 60, 160<<10)
		w.create(backup.Schedule{})
		access := w.access("orders")
		access.Timeout, access.Rate = 5*time.Second, 4<<20
		for name, work := range map[string]func() error{
			"create": func() error {
				_, err := backup.Create(w.Context(), access, w.TempDir(), backup.Schedule{}, nil)
				return err
			},
			"restore": func() error {
				_, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, access, backup.Policy{}, nil)
				return err
			},
		} {
			for _, freezesAfter := range []time.Duration{0, 200 * time.Millisecond} {
				began, wait := time.Now(), background(work)
				actortest.Elapse(freezesAfter)
				w.network.Stall("backup", addrOf("n1"), true)
				require.ErrorContains(w, wait(), "gave up after 5s", name)
				assert.InDelta(w, 7, time.Since(began).Seconds(), 2, "virtual seconds of %s, frozen after %v", name, freezesAfter)
				w.network.Stall("backup", addrOf("n1"), false)
			}
		}
	})
}

func TestAStreamMayTakeLongerThanTheTimeout(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 60, 320<<10)
		from := w.access("orders")
		from.Timeout, from.Rate = 2*time.Second, 256<<10
		wait := background(func() error {
			_, err := backup.Create(w.Context(), from, w.folder, backup.Schedule{}, nil)
			return err
		})
		actortest.Elapse(10 * time.Second)
		w.network.Reset("backup", addrOf("n0"))
		require.NoError(w, wait())
	})
}
