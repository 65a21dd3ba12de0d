package backup_test

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/store"
)

// layout has the ids of scopes and collections other than the default ones, by names such as shop
// and shop.orders.
type layout map[string]uint32

func scopeOf(name string) string {
	scope, _, _ := strings.Cut(name, ".")
	return scope
}

func (w *world) setLayout(bucket string, uid uint32, l layout) {
	l = maps.Clone(l)
	maps.Copy(l, layout{"_default": 0, "_default._default": 0})
	var scopes []string
	for scope := range l {
		var collections []string
		for name, id := range l {
			if own, ok := strings.CutPrefix(name, scope+"."); ok {
				collections = append(collections, fmt.Sprintf(`{"name":%q,"uid":"%x"}`, own, id))
			}
		}
		if scope == scopeOf(scope) {
			scopes = append(scopes, fmt.Sprintf(`{"name":%q,"uid":"%x","collections":[%s]}`, scope, l[scope], strings.Join(collections, ",")))
		}
	}
	w.setManifest(bucket, fmt.Sprintf(`{"uid":"%x","scopes":[%s]}`, uid, strings.Join(scopes, ",")))
}

// send sends a request about a key in a collection.
func (w *world) send(bucket string, collection uint32, key string, p mcbp.Packet) (status mcbp.Status) {
	routes := route.New(*w.access(bucket).Nodes, mcbp.FeatureXerror, mcbp.FeatureXattr, mcbp.FeatureCollections)
	defer routes.Close()
	p.Key = append(mcbp.AppendCollectionID(nil, collection), key...)
	require.NoError(w, routes.Follow(w.Context(), key, route.Callback, func(ctx context.Context, node *kv.Client, vb uint16) error {
		p.VBucket = vb
		answer, err := node.Do(ctx, &p)
		require.NoError(w, err)
		status = answer.Status()
		if status == mcbp.StatusNotMyVBucket {
			return &kv.StatusError{Status: status}
		}
		return nil
	}))
	return status
}

// set writes a document with a random value and random flags. ttl is in seconds.
func (w *world) set(bucket string, collection uint32, key string, ttl uint32) {
	extras := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(nil, w.rng.Uint32()), ttl)
	p := mcbp.Packet{Opcode: mcbp.OpSet, Extras: extras, Value: fmt.Append(nil, w.rng.Uint32())}
	require.Equal(w, mcbp.StatusSuccess, w.send(bucket, collection, key, p))
}

// discard deletes a document if it exists.
func (w *world) discard(bucket string, collection uint32, key string) {
	status := w.send(bucket, collection, key, mcbp.Packet{Opcode: mcbp.OpDelete})
	require.Contains(w, []mcbp.Status{mcbp.StatusSuccess, mcbp.StatusKeyNotFound}, status)
}

// snapshot has the documents of a bucket, and an empty entry for each scope and collection.
type snapshot map[string]backup.Document

func (w *world) snapshot(bucket string) snapshot {
	all := snapshot{}
	folder := w.TempDir()
	_, err := backup.Create(w.Context(), w.access(bucket), folder, backup.Schedule{}, nil)
	require.NoError(w, err)
	for _, d := range show(w.T, backup.Source{Folder: folder}) {
		if !d.Deleted {
			all[d.Collection+" "+d.Key] = backup.Document{Value: d.Value, Flags: d.Flags, Expires: d.Expires, Xattrs: d.Xattrs}
		}
	}
	var manifest struct {
		Scopes []struct {
			Name        string
			Collections []struct{ Name string }
		}
	}
	text, _ := w.nodes["n0"].Manifest(bucket)
	require.NoError(w, json.Unmarshal(text, &manifest))
	for _, s := range manifest.Scopes {
		all[s.Name] = backup.Document{}
		for _, c := range s.Collections {
			all[s.Name+"."+c.Name] = backup.Document{}
		}
	}
	return all
}

// at removes the documents that have expired by then.
func (s snapshot) at(then time.Time) snapshot {
	maps.DeleteFunc(s, func(_ string, d backup.Document) bool { return !d.Expires.IsZero() && !d.Expires.After(then) })
	return s
}

func TestSystemScopeIsRestored(t *testing.T) {
	inWorld(t, func(w *world) {
		w.setLayout("orders", 1, layout{"_system": 8, "_system._mobile": 8, "_system._query": 9})
		w.set("orders", 8, "sync", 0)
		w.beginMove()
		assert.Equal(w, w.snapshot("orders"), w.snapshot("copy"))
	})
}

func TestEmptyScopesAreRestoredUnlessCollectionsAreSelected(t *testing.T) {
	inWorld(t, func(w *world) {
		w.setLayout("orders", 1, layout{"empty": 8})
		w.create(backup.Schedule{})
		w.restore(backup.Source{}, "copy", backup.Policy{DryRun: true})
		w.restore(backup.Source{Collections: []string{"_default._default"}}, "copy", backup.Policy{})
		assert.Equal(w, []string{"_default", "_default._default"}, slices.Sorted(maps.Keys(w.snapshot("copy"))))
		w.restore(backup.Source{}, "copy", backup.Policy{})
		assert.Contains(w, w.snapshot("copy"), "empty")
	})
}

func TestCreatingCollectionsMayTakeLongerThanTheTimeout(t *testing.T) {
	inWorld(t, func(w *world) {
		many := layout{}
		for i := range uint32(60) {
			many[fmt.Sprint("_default.c", i)] = 8 + i
		}
		w.setLayout("orders", 1, many)
		w.create(backup.Schedule{})
		to := w.access("copy")
		to.Timeout = 150 * time.Millisecond
		done, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, to, backup.Policy{}, nil)
		require.NoError(w, err)
		assert.Len(w, done.Collections, len(many))
	})
}

// withAndWithoutManager runs a test whose restores reach the manager, and one whose restores don't.
func withAndWithoutManager(t *testing.T, test func(w *world, hasManager bool)) {
	t.Helper()
	t.Parallel()
	for _, hasManager := range []bool{true, false} {
		t.Run(fmt.Sprint("manager=", hasManager), func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.network.Forbid("backup", managerAddr, !hasManager)
				w.bypasses = !hasManager
				test(w, hasManager)
			})
		})
	}
}

func TestAllCollectionsAreRestoredInOneChange(t *testing.T) {
	withAndWithoutManager(t, func(w *world, hasManager bool) {
		w.setLayout("orders", 1, layout{"empty": 8, "shop": 9, "shop.a": 8, "shop.b": 9, "_system": 10, "_system._query": 10})
		w.set("orders", 9, "k", 0)
		w.create(backup.Schedule{})
		w.restore(backup.Source{}, "copy", backup.Policy{})
		assert.Equal(w, w.snapshot("orders"), w.snapshot("copy"))
		text, _ := w.nodes["n0"].Manifest("copy")
		has, err := kv.ParseManifest(text)
		require.NoError(w, err)
		assert.EqualValues(w, 1, has.UID)
		assert.Equal(w, hasManager, w.storedManifest("copy") != nil, "the manager stores a change before the nodes get it")
	})
}

func (w *world) storedManifest(bucket string) []byte {
	buckets, err := store.NewBuckets(w.Context(), w.store)
	require.NoError(w, err)
	doc, err := buckets.Get(w.Context(), bucket)
	require.NoError(w, err)
	return doc.Collections
}

// The restore and the application overtake each other at various points.
func TestRestoresAndAnApplicationKeepEachOthersCollections(t *testing.T) {
	withAndWithoutManager(t, func(w *world, _ bool) {
		w.setLayout("orders", 1, layout{"shop": 8, "shop.a": 8, "shop.b": 9})
		w.set("orders", 9, "k", 0)
		w.create(backup.Schedule{})
		want := w.snapshot("orders")
		for round := range 25 {
			name := fmt.Sprint("_default.own", round)
			wait := background(func() error {
				actortest.Elapse(time.Duration(round) * 2 * time.Millisecond)
				_, err := w.cluster.CreateCollection(w.Context(), "copy", rebalance.Collection{Name: name})
				return err
			})
			w.restore(backup.Source{}, "copy", backup.Policy{})
			require.NoError(w, wait())
			want[name] = backup.Document{}
			require.Equal(w, want, w.snapshot("copy"), "round %d", round)
			_, err := w.cluster.DeleteCollection(w.Context(), "copy", "shop", rebalance.DiscardDocuments())
			require.NoError(w, err)
		}
	})
}

func TestARestoreChangesNothingWhileTheManagerIsSilent(t *testing.T) {
	inWorld(t, func(w *world) {
		w.setLayout("orders", 1, layout{"shop": 8, "shop.a": 8})
		w.set("orders", 8, "k", 0)
		w.put(0, 5, 16)
		w.create(backup.Schedule{})
		before := w.snapshot("copy")
		w.network.Forbid("backup", managerAddr, true)
		_, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, w.access("copy"), backup.Policy{}, nil)
		require.ErrorContains(w, err, "--bypass-manager")
		assert.Equal(w, before, w.snapshot("copy"))

		wait := background(func() error { // a standby takes over
			actortest.Elapse(10 * time.Second)
			w.network.Forbid("backup", managerAddr, false)
			return nil
		})
		w.restore(backup.Source{}, "copy", backup.Policy{})
		require.NoError(w, wait())
		assert.Equal(w, w.snapshot("orders"), w.snapshot("copy"))
	})
}

// Nobody mends the nodes' disagreement here, because the manager can't reach them.
func TestADirectWriteFailsInsteadOfDroppingAnotherWritersCollection(t *testing.T) {
	inWorld(t, func(w *world) {
		w.setLayout("orders", 1, layout{"shop": 8, "shop.a": 8})
		w.create(backup.Schedule{})
		require.NoError(w, w.cluster.Close(w.Context()))
		for node, names := range map[string]string{"n0": "theirs:9", "n1": "others:a"} {
			name, id, _ := strings.Cut(names, ":")
			require.NoError(w, w.nodes[node].SetManifest("copy", fmt.Appendf(nil,
				`{"uid":"1","scopes":[{"name":"_default","uid":"0","collections":[{"name":%q,"uid":%q}]}]}`, name, id)))
		}
		_, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, w.access("copy"), backup.Policy{BypassManager: true}, nil)
		require.ErrorContains(w, err, "the nodes disagree on whether")
		for node, name := range map[string]string{"n0": "theirs", "n1": "others"} {
			text, _ := w.nodes[node].Manifest("copy")
			assert.Contains(w, string(text), name)
		}
	})
}

// setVersions gives each node its own collection, such as a:9, and writes to all of them. It
// returns the number of documents by ID.
func (w *world) setVersions(versions ...string) (written map[uint32]int) {
	for i, version := range versions {
		name, id, _ := strings.Cut(version, ":")
		require.NoError(w, w.nodes[fmt.Sprint("n", i)].SetManifest("orders", fmt.Appendf(nil,
			`{"uid":"1%d","scopes":[{"name":"_default","uid":"0","collections":[{"name":%q,"uid":%q}]}]}`, i, name, id)))
	}
	written = map[uint32]int{}
	for i := range 40 {
		id := uint32(9 + i%2)
		if w.send("orders", id, keyOf(i), mcbp.Packet{Opcode: mcbp.OpSet, Extras: make([]byte, 8)}) == mcbp.StatusSuccess {
			written[id]++
		}
	}
	require.NotZero(w, written[9])
	return written
}

func TestABackupInAConflictHasTheDocumentsOfAllVersions(t *testing.T) {
	t.Parallel()
	for second, saved := range map[string]string{"b:9": "conflict-9-a-b", "a:a": "conflict-9-a"} {
		t.Run(second, func(t *testing.T) {
			inWorld(t, func(w *world) {
				written := w.setVersions("a:9", second, second)
				assert.Contains(w, fmt.Sprint(w.create(backup.Schedule{InConflict: true}).Warnings), "calls it _default."+saved+".")
				assert.Len(w, show(w.T, backup.Source{Folder: w.folder}), written[9]+written[10])
				done := w.restore(backup.Source{Collections: []string{"_default." + saved}}, "copy", backup.Policy{Into: "shop.back"})
				assert.EqualValues(w, written[9], done.Restored)
			})
		})
	}
}

func TestABackupInAConflictHasCollectionsThatOnlyCopiesKnow(t *testing.T) {
	inWorld(t, func(w *world) {
		written := w.setVersions("a:9", "a:a", "b:9")
		actortest.Elapse(time.Second)
		w.failOver("n2")
		w.create(backup.Schedule{InConflict: true})
		assert.Len(w, show(w.T, backup.Source{Folder: w.folder}), written[9]+written[10])
	})
}

func TestABackupThatWouldOmitACollectionFails(t *testing.T) {
	inWorld(t, func(w *world) {
		w.setVersions("a:9", "a:a", "a:a")
		_, err := backup.Create(w.Context(), w.access("orders"), w.folder, backup.Schedule{}, nil)
		require.ErrorContains(w, err, "would leave out _default.a@9, which only some nodes have")
		assert.Equal(w, []string{"1 " + backup.Unfinished}, w.states())
	})
}

func TestABackupWaitsForADropThatIsUnderWay(t *testing.T) {
	inWorld(t, func(w *world) {
		w.setLayout("orders", 1, layout{"_default.a": 8})
		require.NoError(w, w.cluster.Close(w.Context()))
		dropped := []byte(`{"uid":"2","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"}]}]}`)
		require.NoError(w, w.nodes["n0"].SetManifest("orders", dropped))
		wait := background(func() error {
			actortest.Elapse(3 * time.Second)
			return errors.Join(w.nodes["n1"].SetManifest("orders", dropped), w.nodes["n2"].SetManifest("orders", dropped))
		})
		assert.Empty(w, w.create(backup.Schedule{}).Warnings)
		require.NoError(w, wait())
	})
}

func TestCollectionsAreRestoredToANodeThatTheManagerCannotReach(t *testing.T) {
	inWorld(t, func(w *world) {
		w.setLayout("orders", 1, layout{"shop": 8, "shop.a": 8})
		w.set("orders", 8, "k", 0)
		w.create(backup.Schedule{})
		require.NoError(w, w.cluster.CreateBucket(w.Context(), rebalance.BucketConfig{Name: "single", VBuckets: 4, NoReplicas: true}))
		w.network.Forbid("manager", addrOf("n1"), true)
		w.network.Lose("manager", addrOf("n1"))
		w.restore(backup.Source{}, "single", backup.Policy{})
		assert.Equal(w, w.snapshot("orders"), w.snapshot("single"))
	})
}

func TestACatchUpDropsCollections(t *testing.T) {
	withAndWithoutManager(t, func(w *world, _ bool) {
		w.setLayout("orders", 1, layout{"shop": 8, "shop.a": 8, "shop.b": 9, "old": 9, "old.c": 10})
		w.set("orders", 9, "k", 0)
		w.beginMove()
		w.setLayout("orders", 2, layout{"shop": 8, "shop.b": 9, "shop.a": 11})
		w.create(backup.Schedule{})
		assert.NotEmpty(w, w.restore(backup.Source{}, "copy", backup.Policy{CatchUp: true}).Dropped)
		actortest.Elapse(time.Minute)
		assert.Equal(w, w.snapshot("orders"), w.snapshot("copy"))
	})
}

// The second restore takes the limit away and gives it back.
func TestARestorePostponesMaximumTTLs(t *testing.T) {
	withAndWithoutManager(t, func(w *world, _ bool) {
		w.folder = limitedLater
		for range 2 {
			w.restore(backup.Source{}, "copy", backup.Policy{WholeManifest: true, Overwrite: true})
			actortest.Elapse(time.Minute)
			scopes, err := w.cluster.Collections(w.Context(), "copy")
			require.NoError(w, err)
			assert.Contains(w, scopes[0].Collections, rebalance.Collection{Name: "_default.carts", MaxTTL: 3600})
			for key, d := range w.snapshot("copy") {
				assert.False(w, strings.HasPrefix(key, "_default.carts ") && !d.Expires.IsZero(), "%s expires", key)
			}
		}
	})
}
