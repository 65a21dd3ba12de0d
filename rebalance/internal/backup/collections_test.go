package backup_test

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/route"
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
	require.NoError(w, routes.Follow(w.Context(), key, route.Write, func(ctx context.Context, node *kv.Client, vb uint16) error {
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
