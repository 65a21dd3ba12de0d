//go:build long

package backup_test

import (
	"bytes"
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
)

func TestRestoreSucceedsOnlyAfterDocumentsReachReplicas(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 30, 16)
		w.create(backup.Schedule{})
		restore := func() (err error) {
			to := w.access("copy")
			to.Timeout = 10 * time.Second
			_, err = backup.Restore(w.Context(), backup.Source{Folder: w.folder}, to, backup.Policy{}, nil)
			return err
		}
		w.network.Stall("manager", addrOf("n1"), true) // replication passes through the manager
		require.ErrorContains(w, restore(), "waiting for replicas and disks: gave up")
		require.ErrorContains(w, restore(), "waiting for replicas and disks: gave up", "all documents exist, but on one node only")

		wait := background(restore)
		actortest.Elapse(time.Second)
		w.nodes["n1"].Kill()
		w.network.Reset("manager", addrOf("n1"))
		w.network.Stall("manager", addrOf("n1"), false)
		w.failOver("n1")
		require.ErrorIs(w, wait(), backup.ErrFailedOver)
		require.NotEqual(w, w.model, w.contents("copy"))
		require.NoError(w, restore())
		assert.Equal(w, w.model, w.contents("copy"))
	})
}

func TestARestoreWaitsForMemoryAndFollowsARebalance(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 60, 16<<10)
		w.create(backup.Schedule{})
		setQuota := func(bytes int64) {
			for _, node := range w.nodes {
				require.NoError(w, node.SetQuota("copy", bytes))
			}
		}
		setQuota(200 << 10)
		to := w.access("copy")
		to.Rate = 32 << 10
		wait := background(func() error {
			_, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, to, backup.Policy{}, nil)
			return err
		})
		actortest.Elapse(20 * time.Second)
		require.NotEqual(w, w.model, w.contents("copy"))
		setQuota(256 << 20)
		w.rebalance("n0", "n2")
		require.NoError(w, wait())
		assert.Equal(w, w.model, w.contents("copy"))
	})
}

func TestDamagedBackupIsReportedAndNotRestored(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 60, 16)
		w.create(backup.Schedule{})
		w.put(0, 30, 16)
		w.create(backup.Schedule{})
		other := w.folder
		w.folder += "2"
		w.create(backup.Schedule{})
		w.put(0, 30, 16)
		w.create(backup.Schedule{})
		whole := w.folder

		edit := func(change func([]byte) []byte) func(string) error {
			return func(path string) error {
				text, err := os.ReadFile(path)
				require.NoError(w, err)
				return os.WriteFile(path, change(text), 0o600)
			}
		}
		for name, damage := range map[string]func(path string) error{
			"a flipped bit": edit(func(text []byte) []byte { text[len(text)/2] ^= 1; return text }),
			"cut off":       edit(func(text []byte) []byte { return text[:len(text)-2] }),
			"empty":         edit(func([]byte) []byte { return nil }),
			"missing":       os.Remove,
			"of another folder": func(path string) error {
				text, err := os.ReadFile(strings.Replace(path, w.folder, other, 1))
				require.NoError(w, err)
				return os.WriteFile(path, text, 0o600)
			},
		} {
			for _, file := range []string{"000001/2.0.zst", "000002/2.0.zst", "000001/index.json", "000002/index.json"} {
				w.folder = filepath.Join(w.TempDir(), "damaged")
				require.NoError(w, os.CopyFS(w.folder, os.DirFS(whole)))
				require.NoError(w, damage(filepath.Join(w.folder, file)))
				named := filepath.Join(w.folder, file)
				if name == "of another folder" && strings.HasSuffix(file, backup.IndexName) {
					named = filepath.Join(w.folder, "000001") // either of the two may be the foreign one
				}
				_, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, w.access("copy"), backup.Policy{}, nil)
				require.ErrorContains(w, err, named, name)
				require.Equal(w, "2 damaged", w.states()[1], name, file)
			}
		}
		for _, value := range w.contents("copy") {
			require.Empty(w, value)
		}

		w.folder = whole
		require.NoError(w, os.Remove(filepath.Join(whole, "000002/2.0.zst")))
		assert.Equal(w, []string{"1 complete", "2 damaged"}, w.states())
		_, err := backup.Restore(w.Context(), backup.Source{Folder: whole, SkipDamaged: true}, w.access("copy"), backup.Policy{}, nil)
		require.ErrorContains(w, err, "2.0.zst is missing")
		m, err := w.clients["orders"].Map(w.Context())
		require.NoError(w, err)
		for key, value := range w.contents("copy") {
			assert.Equal(w, map[bool]string{true: w.model[key]}[m.VBucketOf(key) != 2], value, "no older version of %s", key)
		}
		made := w.create(backup.Schedule{})
		assert.Equal(w, "full", made.Kind)
		assert.Contains(w, made.Damage, "2.0.zst is missing")

		require.NoError(w, os.RemoveAll(filepath.Join(other, "000001")))
		require.ErrorContains(w, backup.Show(w.Context(), backup.Source{Folder: other}, nil), "000001 is missing")
	})
}

// beforeManifest is a connection that calls a function before it sends a manifest.
type beforeManifest struct {
	net.Conn
	call func()
}

func (c beforeManifest) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte(`"scopes"`)) {
		c.call()
	}
	return c.Conn.Write(p)
}

func TestARestoreKeepsACollectionThatIsCreatedAtTheSameTime(t *testing.T) {
	inWorld(t, func(w *world) {
		create := sync.OnceFunc(func() {
			for _, node := range w.nodes {
				assert.NoError(w, node.SetManifest("orders", manifestWith(1, "theirs")))
			}
		})
		w.network.Forbid("backup", managerAddr, true)
		to := w.access("orders")
		to.Nodes.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := w.network.Dialer("backup")(ctx, network, addr)
			return beforeManifest{conn, create}, err
		}
		done, err := backup.Restore(w.Context(), backup.Source{Folder: "testdata/format1"}, to, backup.Policy{BypassManager: true}, nil)
		require.NoError(w, err)
		assert.Equal(w, []string{"shop.items"}, done.Collections)
		w.create(backup.Schedule{})
		assert.NotEmpty(w, show(w.T, backup.Source{Folder: w.folder, Collections: []string{"shop.items"}}))
		assert.Empty(w, show(w.T, backup.Source{Folder: w.folder, Collections: []string{"_default.theirs"}}))
	})
}

func TestNothingIsRestoredWhileNodesDisagreeAboutACollection(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 10, 16)
		for name, collection := range map[string]string{"n0": "ours", "n1": "theirs", "n2": "ours"} {
			require.NoError(w, w.nodes[name].SetManifest("orders", manifestWith(1, "ours")))
			require.NoError(w, w.nodes[name].SetManifest("copy", manifestWith(1, collection)))
		}
		w.create(backup.Schedule{})
		done, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, w.access("copy"), backup.Policy{}, nil)
		require.ErrorContains(w, err, "the nodes disagree")
		assert.Zero(w, done.Restored)

		time.AfterFunc(10*time.Second, func() { w.network.Forbid("backup", addrOf("n1"), true) })
		done, err = backup.Restore(w.Context(), backup.Source{Folder: w.folder}, w.access("copy"), backup.Policy{}, nil)
		require.ErrorContains(w, err, "collections: gave up", "silence is not agreement")
		assert.Zero(w, done.Restored)
	})
}

func TestARestoreFailsIfItsCollectionIsDroppedMeanwhile(t *testing.T) {
	inWorld(t, func(w *world) {
		_, err := backup.Restore(w.Context(), backup.Source{Folder: "testdata/format1"},
			w.access("orders"), backup.Policy{}, onStep(func(int) {
				for _, node := range w.nodes {
					assert.NoError(w, node.SetManifest("orders", manifestWith(9, "theirs")))
				}
			}).of("confirming writes"))
		require.ErrorContains(w, err, "shop.items was dropped during the restore")
	})
}

// The old connections seem to be open, so nothing has shown yet that the keys now belong to other
// vbuckets.
func TestARestoreDoesNotReconnectToAnotherBucketOfTheSameName(t *testing.T) {
	inWorld(t, func(w *world) {
		recreated := false
		err := backup.Reconnect(w.Context(), w.access("copy"), func(addr string) {
			w.network.Lose("backup", addr)
			_, err := w.cluster.DeleteBucket(w.Context(), "copy", rebalance.DiscardDocuments())
			require.NoError(w, err)
			w.createBucket("copy", 8)
			recreated = true
		})
		require.True(w, recreated, err)
		assert.Error(w, err)
	})
}
