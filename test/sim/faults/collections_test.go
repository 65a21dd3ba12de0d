package faults

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
)

// The ledger follows which collections exist. One whose creation was acknowledged must reach every
// server, and one whose drop was acknowledged must never come back.

// shareTime is how long a change of collections may take to reach a server that has missed it. The
// manager settles each bucket every 30 s.
const shareTime = 45 * time.Second

// drop is an acknowledged drop. No manifest from the one with this uid on may have the collection.
type drop struct {
	name string
	uid  uint64
}

// mayChangeCollections leaves out a change that only a store would have which is about to be lost.
// Nothing could recover such a change.
func (w *world) mayChangeCollections(bucket string) error {
	if w.savedStore != nil && len(w.stores) == 1 && len(w.nodesThatAre(working, w.serversOf(bucket))) == 0 {
		return errors.New("no server would get the change")
	}
	return nil
}

// createCollection only enters the collection in the ledger if its creation is acknowledged.
func (w *world) createCollection(bucket, name string) error {
	if err := w.mayChangeCollections(bucket); err != nil {
		return err
	}
	began := time.Now()
	if _, err := w.manager.CreateCollection(w.t.Context(), bucket, rebalance.Collection{Name: "_default." + name}); err != nil {
		return err
	}
	stored := w.storedCollection(bucket, name)
	require.NotNil(w.t, stored, "the creation is acknowledged, but not stored")
	collections := w.ledger.rules[bucket].collections
	for id, c := range collections {
		isTaken := c.name == name || id == stored.id
		require.False(w.t, isTaken, "%s has got the ID %x, but %s exists with the ID %x", name, stored.id, c.name, id)
	}
	collections[stored.id] = &collection{name: name}
	collections[stored.id].limits.begin(inherited, began)
	return nil
}

// dropCollection stops following a collection if a drop that fails has been stored all the same.
func (w *world) dropCollection(bucket, name string) error {
	if err := w.mayChangeCollections(bucket); err != nil {
		return err
	}
	before := w.storedCollection(bucket, name)
	err := w.askManagement(http.MethodDelete, bucket, "/"+name, nil)
	stored, rules := w.storedManifest(bucket), w.ledger.rules[bucket]
	_, remains := stored.collections[name]
	require.False(w.t, err == nil && remains, "the drop is acknowledged, but not stored")
	for id, c := range rules.collections {
		if c.name == name && !remains && (before != nil || err == nil) {
			delete(rules.collections, id)
			if err == nil {
				rules.dropped[id] = drop{name, stored.uid}
			}
		}
	}
	return err
}

// manifest lists the collections of the default scope, by name.
type manifest struct {
	uid         uint64
	collections map[string]manifestEntry
}

type manifestEntry struct {
	id  uint32
	ttl time.Duration
}

func (m manifest) has(id uint32) bool {
	for _, c := range m.collections {
		if c.id == id {
			return true
		}
	}
	return false
}

func (w *world) parseManifest(text []byte) manifest {
	var parsed struct {
		UID    string
		Scopes []struct {
			Collections []struct {
				Name, UID string
				MaxTTL    *int
			}
		}
	}
	require.NoError(w.t, json.Unmarshal(text, &parsed))
	uid, err := strconv.ParseUint(parsed.UID, 16, 64)
	require.NoError(w.t, err)
	m := manifest{uid, map[string]manifestEntry{}}
	for _, c := range parsed.Scopes[0].Collections {
		id, err := strconv.ParseUint(c.UID, 16, 32)
		require.NoError(w.t, err)
		switch {
		case c.MaxTTL == nil:
			m.collections[c.Name] = manifestEntry{uint32(id), inherited}
		case *c.MaxTTL == 0:
			m.collections[c.Name] = manifestEntry{uint32(id), unlimited}
		default:
			m.collections[c.Name] = manifestEntry{uint32(id), time.Duration(*c.MaxTTL) * time.Second}
		}
	}
	return m
}

func (w *world) storedManifest(bucket string) manifest {
	doc, err := w.maps.Get(w.t.Context(), bucket)
	require.NoError(w.t, err)
	if len(doc.Collections) == 0 {
		return manifest{collections: map[string]manifestEntry{"_default": {}}}
	}
	return w.parseManifest(doc.Collections)
}

// storedCollection returns nil if there is no such collection.
func (w *world) storedCollection(bucket, name string) *manifestEntry {
	if c, ok := w.storedManifest(bucket).collections[name]; ok {
		return &c
	}
	return nil
}

// manifests returns the bucket's manifests in the store, and on those of its servers that answer.
func (w *world) manifests(bucket string) map[string]manifest {
	found := map[string]manifest{"the store": w.storedManifest(bucket)}
	for _, node := range w.serversOf(bucket) {
		if m := w.machines[node]; m.engine == nil || m.frozen {
			continue
		}
		if text, err := w.manifestOn(node, bucket); err == nil {
			found[node] = w.parseManifest(text)
		}
	}
	return found
}

func (w *world) manifestOn(node, bucket string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), requestTimeout)
	defer cancel()
	engine, err := kv.Connect(ctx, w.observe(node), bucket)
	if err != nil {
		return nil, err
	}
	defer engine.Close()
	m, err := engine.Manifest(ctx)
	return m.Text, err
}

// checkDropped fails the test if a dropped collection has come back. A manifest from before the
// drop may still have it.
func (w *world) checkDropped() {
	for _, b := range w.buckets {
		dropped := w.ledger.rules[b.Name].dropped
		if len(dropped) == 0 {
			continue
		}
		w.counts.claims.add("no dropped collection has come back")
		for place, m := range w.manifests(b.Name) {
			for id, d := range dropped {
				if m.uid >= d.uid && m.has(id) {
					w.t.Errorf("at %s, a dropped collection has come back: manifest %x of %s dropped %s (ID %x), but %s has %+v",
						time.Now().Format(time.TimeOnly), d.uid, b.Name, d.name, id, place, m)
					delete(dropped, id) // once is enough
				}
			}
		}
	}
}

// checkCollections requires that the store and all servers come to have the ledger's collections.
// It needs all machines to work.
func (w *world) checkCollections() {
	for _, b := range w.buckets {
		rules := w.ledger.rules[b.Name]
		if len(rules.collections) == 1 && len(rules.dropped) == 0 {
			continue
		}
		var complaints []string
		if !within(shareTime, func() bool { complaints = w.compareCollections(b.Name); return len(complaints) == 0 }) {
			slices.Sort(complaints)
			w.t.Errorf("wrong collections in %s: %q", b.Name, complaints)
		}
		w.counts.claims.add("all servers of a bucket have the ledger's collections")
	}
}

func (w *world) compareCollections(bucket string) (complaints []string) {
	rules, manifests := w.ledger.rules[bucket], w.manifests(bucket)
	if len(manifests) <= len(w.serversOf(bucket)) {
		complaints = append(complaints, "a server doesn't answer")
	}
	for place, m := range manifests {
		for id, c := range rules.collections {
			if found, ok := m.collections[c.name]; !ok || found.id != id {
				complaints = append(complaints, fmt.Sprintf("%s lacks %s (ID %x)", place, c.name, id))
			}
		}
		for id, d := range rules.dropped {
			if m.has(id) {
				complaints = append(complaints, fmt.Sprintf("%s still has %s (ID %x)", place, d.name, id))
			}
		}
	}
	return complaints
}
