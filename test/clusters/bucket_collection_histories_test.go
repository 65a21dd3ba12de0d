package clusters

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// history is a whole cluster of two nodes, and what must be true of its collections. The model in
// package collections goes deeper, and also has races and conflicts.
type history struct {
	*clustertest.World

	config rebalance.Config
	isDown bool
	// exist has the collections that nobody has dropped, with the key of a document or "".
	exist map[string]string
	// names has the name of every ID that has been seen.
	names  map[uint32]string
	direct int
}

type defaultScope struct {
	UID    string `json:"uid"`
	Scopes [1]struct {
		Name        string              `json:"name"`
		UID         string              `json:"uid"`
		Collections []map[string]string `json:"collections"`
	} `json:"scopes"`
}

// on returns a node's manifest, and its IDs by name.
func (h *history) on(node string) (m defaultScope, ids map[string]uint32) {
	text, _ := h.Nodes[node].Manifest(h.Bucket.Name)
	require.NoError(h.T, json.Unmarshal(text, &m))
	ids = map[string]uint32{}
	for _, c := range m.Scopes[0].Collections {
		id, err := strconv.ParseUint(c["uid"], 16, 32)
		require.NoError(h.T, err)
		if name, isUsed := h.names[uint32(id)]; isUsed {
			require.Equal(h.T, name, c["name"], "an ID has two names")
		}
		ids[c["name"]], h.names[uint32(id)] = uint32(id), c["name"]
	}
	return m, ids
}

// fill writes a document to a new collection on a node.
func (h *history) fill(name, node string) {
	_, ids := h.on(node)
	for i := 0; h.exist[name] == ""; i++ {
		if key := fmt.Sprint("k", i); h.Map()[h.VB(key)].Active() == node {
			_, err := sendInCollection(h.World, mcbp.OpSet, ids[name], key, "value")
			require.NoError(h.T, err)
			h.exist[name] = key
		}
	}
}

func (h *history) create(name string) bool {
	if _, exists := h.exist[name]; exists {
		return false
	}
	_, err := h.Cluster.CreateCollection(h.Ctx, h.Bucket.Name, rebalance.Collection{Name: "_default." + name})
	require.NoError(h.T, err)
	h.fill(name, "n0")
	return true
}

func (h *history) drop(name string) bool {
	if _, exists := h.exist[name]; !exists {
		return false
	}
	_, err := h.Cluster.DeleteCollection(h.Ctx, h.Bucket.Name, "_default."+name, rebalance.DiscardDocuments())
	require.NoError(h.T, err)
	delete(h.exist, name)
	return true
}

// createDirectly adds a collection to one node's own manifest. Its ID is far from the manager's.
func (h *history) createDirectly(node string) bool {
	if node == "n1" && h.isDown {
		return false
	}
	h.direct++
	name := fmt.Sprint("direct", h.direct)
	m, _ := h.on(node)
	uid, err := strconv.ParseUint(m.UID, 16, 64)
	require.NoError(h.T, err)
	m.UID = strconv.FormatUint(uid+1, 16)
	m.Scopes[0].Collections = append(m.Scopes[0].Collections, map[string]string{"name": name, "uid": fmt.Sprint(h.direct, "00")})
	text, err := json.Marshal(m)
	require.NoError(h.T, err)
	require.NoError(h.T, h.Nodes[node].SetManifest(h.Bucket.Name, text))
	h.fill(name, node)
	return true
}

func (h *history) stopOrStart() bool {
	if h.isDown = !h.isDown; h.isDown {
		require.NoError(h.T, h.Nodes["n1"].Stop())
	} else {
		h.StartAgain("n1")
		actortest.Elapse(10 * time.Second)
	}
	return true
}

func (h *history) restart() bool {
	if !h.isDown {
		h.Restart("n0", "n1")
		actortest.Elapse(10 * time.Second)
	}
	return !h.isDown
}

func (h *history) changeLeader() bool {
	require.NoError(h.T, h.Cluster.Close(h.Ctx))
	h.Cluster = clustertest.Open(h.T, h.config)
	return true
}

// finish checks that the store and the nodes agree on exactly the collections that must exist.
func (h *history) finish() {
	if h.isDown {
		h.stopOrStart()
	}
	actortest.Elapse(35 * time.Second)
	h.create("last") // a new manifest drops whatever the manager has overlooked
	want := slices.Sorted(maps.Keys(h.exist))
	scopes, err := h.Cluster.Collections(h.Ctx, h.Bucket.Name)
	require.NoError(h.T, err)
	var listed []string
	for _, c := range scopes[0].Collections[1:] {
		listed = append(listed, strings.TrimPrefix(c.Name, "_default."))
	}
	assert.Equal(h.T, want, listed)
	first, ids := h.on("n0")
	second, _ := h.on("n1")
	assert.Equal(h.T, first, second)
	require.Len(h.T, ids, 1+len(want))
	for name, key := range h.exist {
		_, err := sendInCollection(h.World, mcbp.OpGet, ids[name], key, "")
		assert.NoError(h.T, err, "the document in %s", name)
	}
}

// events return false if they aren't possible.
var events = map[string]func(*history) bool{
	"create":           func(h *history) bool { return h.create("new") },
	"drop":             func(h *history) bool { return h.drop("new") || h.drop("old") },
	"direct_to_n0":     func(h *history) bool { return h.createDirectly("n0") },
	"direct_to_n1":     func(h *history) bool { return h.createDirectly("n1") },
	"n1_stops_starts":  (*history).stopOrStart,
	"restart":          (*history).restart,
	"change_of_leader": (*history).changeLeader,
}

func TestACollectionOnlyVanishesIfSomebodyDropsIt(t *testing.T) {
	all := slices.Sorted(maps.Keys(events))
	for _, first := range long.Choose([]string{"direct_to_n1"}, all) {
		for _, second := range long.Choose([]string{"direct_to_n0", "n1_stops_starts"}, all) {
			for _, third := range all {
				t.Run(first+","+second+","+third, func(t *testing.T) {
					clustertest.InVirtualTime(t, func(t *testing.T) {
						h := newHistory(t)
						h.create("old")
						if events[first](h) && events[second](h) && events[third](h) {
							h.finish()
						}
					})
				})
			}
		}
	}
}

func TestCollectionsChangeWhileOneServerIsDownAndAnotherHasNoActive(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.NewWith(t, 3, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 2, Replicas: 1}, clustertest.LikeRealEngines(t))
		down := w.Map()[0].Active()
		require.NoError(t, w.Nodes[down].Stop())
		for _, name := range []string{"_default.first", "_default.second"} {
			change, err := w.Cluster.CreateCollection(w.Ctx, "orders", rebalance.Collection{Name: name})
			require.NoError(t, err)
			assert.True(t, change.Pending)
		}
		w.StartAgain(down)
		actortest.Elapse(untilNoticed)
		for name, node := range w.Nodes {
			text, _ := node.Manifest("orders")
			assert.Contains(t, string(text), "second", name)
		}
	})
}
