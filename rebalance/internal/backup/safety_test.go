package backup_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
)

// interrupt leaves an unfinished backup.
func (w *world) interrupt() {
	ctx, interrupt := context.WithCancel(w.Context())
	_, err := backup.Create(ctx, w.access("orders"), w.folder, backup.Schedule{},
		onStep(func(int) { interrupt() }).of("backing up vbuckets"))
	require.ErrorIs(w, err, context.Canceled)
}

// flipBit damages a file of a backup without changing its size.
func (w *world) flipBit(number int) {
	files, err := filepath.Glob(filepath.Join(w.folder, fmt.Sprintf("%06d", number), "*.zst"))
	require.NoError(w, err)
	text, err := os.ReadFile(files[0])
	require.NoError(w, err)
	text[len(text)/2] ^= 1
	require.NoError(w, os.WriteFile(files[0], text, 0o600))
}

func (w *world) setManifest(bucket, text string) {
	for _, node := range w.nodes {
		require.NoError(w, node.SetManifest(bucket, []byte(text)))
	}
}

// rsync copies the folder during a backup and again afterwards, and deletes nothing.
func TestALeftoverIndexDoesNotHideAFinishedBackup(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 30, 16)
		w.create(backup.Schedule{})
		w.put(0, 60, 16)
		w.interrupt()
		path := filepath.Join(w.folder, "000002", "unfinished.json")
		leftover, err := os.ReadFile(path)
		require.NoError(w, err)
		assert.Contains(w, fmt.Sprint(w.restore(backup.Source{}, "copy", backup.Policy{})), "backup 2 is unfinished")

		w.create(backup.Schedule{})
		for _, text := range [][]byte{leftover, leftover[:len(leftover)/2]} {
			require.NoError(w, os.WriteFile(path, text, 0o600))
			assert.Equal(w, []string{"1 complete", "2 complete"}, w.states())
			w.requireRestorable()
		}
	})
}

// stageInsert does what an SDK does to insert a document in a transaction.
func (w *world) stageInsert(key string) {
	const addAsDeleted, path, value = 0x02 | 0x04 | 0x08, "txn", `{"op":"insert"}`
	spec := binary.BigEndian.AppendUint16([]byte{byte(mcbp.OpSubdocDictUpsert), byte(mcbp.SubdocXattr)}, uint16(len(path)))
	spec = append(binary.BigEndian.AppendUint32(spec, uint32(len(value))), path+value...)
	status := w.send("orders", 0, key, mcbp.Packet{Opcode: mcbp.OpSubdocMultiMutation, Extras: []byte{addAsDeleted}, Value: spec})
	require.Contains(w, []mcbp.Status{mcbp.StatusSuccess, mcbp.StatusSubdocSuccessDeleted}, status)
}

func TestTombstonesWithAttributesAreRestored(t *testing.T) {
	inWorld(t, func(w *world) {
		for _, key := range []string{"new", "deleted", "live"} {
			w.stageInsert(key)
		}
		w.create(backup.Schedule{})
		source, target := w.folder, w.clients["copy"]
		for _, key := range []string{"deleted", "live"} {
			_, err := target.Set(w.Context(), key, kv.Item{Value: []byte("newer")})
			require.NoError(w, err)
		}
		require.NoError(w, target.Delete(w.Context(), "deleted", 0))
		stagedAfter := func(policy backup.Policy) (keys []string) {
			w.folder = source
			w.restore(backup.Source{}, "copy", policy)
			w.folder = w.TempDir()
			_, err := backup.Create(w.Context(), w.access("copy"), w.folder, backup.Schedule{}, nil)
			require.NoError(w, err)
			for _, d := range show(w.T, backup.Source{Folder: w.folder}) {
				if d.Deleted && d.Xattrs["txn"] == `{"op":"insert"}` {
					keys = append(keys, d.Key)
				}
			}
			return keys
		}
		assert.ElementsMatch(w, []string{"new", "deleted"}, stagedAfter(backup.Policy{Overwrite: true}))
		assert.ElementsMatch(w, []string{"new", "deleted", "live"}, stagedAfter(backup.Policy{Delete: true}))
	})
}

func TestBackupsOfAnotherBucketAreNeverDeleted(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 30, 16)
		w.create(backup.Schedule{})
		_, err := w.cluster.DeleteBucket(w.Context(), "orders", rebalance.DiscardDocuments())
		require.NoError(w, err)
		w.createBucket("orders", 6)
		w.create(backup.Schedule{Keep: 1})
		made := w.create(backup.Schedule{Full: true, Keep: 1})
		assert.Equal(w, []string{"1 complete", "3 complete"}, w.states())
		assert.Equal(w, []int{1}, made.Foreign)
	})
}

func TestDamagedFullBackupDoesNotCountTowardsRetention(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 30, 16)
		when := backup.Schedule{Full: true, Keep: 2}
		w.create(when)
		w.create(when)
		w.flipBit(2)
		w.create(when)
		assert.Equal(w, []string{"1 complete", "2 damaged", "3 complete"}, w.states())
		assert.Equal(w, []int{2, 1}, w.create(when).Deleted)
	})
}

func TestNoIncrementalBackupBuildsOnACorruptOne(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 30, 16)
		w.create(backup.Schedule{})
		w.create(backup.Schedule{})
		w.flipBit(1)
		made := w.create(backup.Schedule{})
		assert.Equal(w, "full", made.Kind)
		assert.Contains(w, made.Damage, "checksum")
		w.requireRestorable()
	})
}

func TestANewBackupIsReadBack(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 60, 16)
		w.create(backup.Schedule{})
		_, err := backup.Create(w.Context(), w.access("orders"), w.folder, backup.Schedule{Full: true, Keep: 1}, onStep(func(done int) {
			if done == 6 {
				w.flipBit(2)
			}
		}).of("backing up vbuckets"))
		require.ErrorContains(w, err, "checksum")
		assert.Equal(w, []string{"1 complete", "2 damaged"}, w.states())
	})
}

func TestCollectionsThatCannotBeCreatedAreLeftOut(t *testing.T) {
	inWorld(t, func(w *world) {
		w.setManifest("copy", `{"uid":"1","scopes":[{"name":"_default","uid":"0","collections":[]}]}`)
		w.create(backup.Schedule{})
		assert.Regexp(w, "left out the collection _default._default", w.restore(backup.Source{}, "copy", backup.Policy{}).Warnings)

		w.put(0, 10, 16)
		w.create(backup.Schedule{})
		_, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, w.access("copy"), backup.Policy{}, nil)
		require.ErrorContains(w, err, "10 documents of _default._default were left out", "only an empty collection is no error")
	})
}

func TestShowEscapesControlCharacters(t *testing.T) {
	inWorld(t, func(w *world) {
		const text = "é\u009b31m\u202e\u2066\x7f"
		_, err := w.clients["orders"].Set(w.Context(), text, kv.Item{Value: []byte(text)})
		require.NoError(w, err)
		w.create(backup.Schedule{})
		var out bytes.Buffer
		require.NoError(w, backup.Show(w.Context(), backup.Source{Folder: w.folder}, &out))
		assert.Equal(w, 2, bytes.Count(out.Bytes(), []byte(`"é\u009b31m\u202e\u2066\u007f"`)), "%q", &out)
	})
}

// testdata/unnamed was saved by release 0.5 from a node that had lost its manifest.
// Never change it.
func TestDocumentsOfUnknownCollectionsAreNotSkipped(t *testing.T) {
	from := backup.Source{Folder: "testdata/unnamed"}
	assert.Equal(t, map[string]string{"plain": "_default._default", "item": "_unknown.8"}, collectionsOf(show(t, from)))
	inWorld(t, func(w *world) {
		done, err := backup.Restore(w.Context(), from, w.access("copy"), backup.Policy{}, nil)
		require.ErrorContains(w, err, "1 documents of _unknown.8 were left out")
		assert.EqualValues(w, 1, done.Restored)
	})
}

func TestTheBucketOfDivergedChangesNamesTheirUnknownCollections(t *testing.T) {
	inWorld(t, func(w *world) {
		w.folder = w.TempDir()
		require.NoError(w, os.CopyFS(w.folder, os.DirFS("testdata/unnamed")))
		w.setManifest("orders", string(manifestWith(1, "items")))
		w.setManifest("copy", string(manifestWith(1, "others")))
		own, err := backup.Create(w.Context(), w.access("orders"), w.TempDir(), backup.Schedule{}, nil)
		require.NoError(w, err)
		require.NoError(w, backup.SetUUID(filepath.Join(w.folder, "000001"), own.UUID))
		assert.EqualValues(w, 2, w.restore(backup.Source{}, "orders", backup.Policy{}).Restored)

		_, err = backup.Restore(w.Context(), backup.Source{Folder: w.folder}, w.access("copy"), backup.Policy{}, nil)
		require.ErrorContains(w, err, "left out", "the same id means another collection in another bucket")
		assert.EqualValues(w, 1,
			w.restore(backup.Source{Collections: []string{"_unknown.8"}}, "copy", backup.Policy{Into: "shop.items"}).Restored)
	})
}

func TestDryRunReportsSameCountsAsRestoreWithoutWriting(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for _, policy := range []backup.Policy{
		{}, {Overwrite: true}, {Delete: true}, {Into: "shop.review", Delete: true}, {VBuckets: []uint16{1, 4}},
	} {
		t.Run(fmt.Sprint(policy), func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.put(0, 40, 16)
				w.remove(30, 40)
				w.stageInsert("staged")
				w.create(backup.Schedule{})
				w.remove(0, 10)
				w.put(25, 33, 16)
				from, dry := backup.Source{Collections: []string{"_default._default"}}, policy
				dry.DryRun = true
				planned := w.restore(from, "orders", dry)
				assert.Equal(w, w.model, w.contents("orders"))
				assert.Equal(w, planned, w.restore(from, "orders", dry))
				planned.DryRun = false
				assert.Equal(w, w.restore(from, "orders", policy), planned)
				assert.NotZero(w, planned.Restored)
				if policy.Into != "" {
					assert.Equal(w, w.model, w.contents("orders"))
				}
			})
		})
	}
}

func TestARestoreIsLimitedToVBucketsOfTheTarget(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 60, 16)
		w.create(backup.Schedule{})
		w.restore(backup.Source{}, "copy", backup.Policy{VBuckets: []uint16{3}})
		for key, value := range w.contents("copy") {
			assert.Equal(w, vbmap.VBucketOf(key, 4) == 3, value != "", key)
		}
	})
}

func TestSeedNodeOfAnotherClusterIsNeitherBackedUpNorOverwritten(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 20, 8)
		w.create(backup.Schedule{})
		node, err := kvnode.Start(kvnode.Options{Name: "stranger", Listener: w.network.Listen(addrOf("stranger"))})
		require.NoError(w, err)
		defer func() { require.NoError(w, node.Close()) }()
		other, err := rebalance.Open(w.Context(), rebalance.Config{
			Nodes: []rebalance.Node{{Name: "stranger", Addr: addrOf("stranger")}},
			Dial:  w.network.Dialer("other"), Management: rebalance.Management{Disabled: true},
		})
		require.NoError(w, err)
		defer func() { require.NoError(w, other.Close(w.Context())) }()
		require.NoError(w, other.CreateBucket(w.Context(), rebalance.BucketConfig{
			Name: "orders", VBuckets: 6, AnyVBuckets: true, NoReplicas: true,
		}))

		mixed := w.access("orders")
		mixed.Nodes.Seeds = []string{addrOf("stranger"), addrOf("n0")}
		_, listed := backup.Buckets(w.Context(), mixed)
		_, saved := backup.Create(w.Context(), mixed, w.folder, backup.Schedule{}, nil)
		_, restored := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, mixed, backup.Policy{}, nil)
		for _, err := range []error{listed, saved, restored} {
			require.ErrorContains(w, err, addrOf("stranger"))
			assert.ErrorContains(w, err, addrOf("n0"))
		}
		mixed.Nodes.Seeds = mixed.Nodes.Seeds[:1]
		documents, err := backup.Count(w.Context(), mixed)
		require.NoError(w, err)
		assert.Zero(w, documents)
	})
}
