package kvnode

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// scopes makes a manifest: each word is "name:id" of a scope or, with a dot, "scope.name:id" of a
// collection. The default scope and collection are there too.
func scopes(uid int, words ...string) string {
	inside := map[string][]string{"_default": {`{"name":"_default","uid":"0"}`}}
	order, ids := []string{"_default"}, map[string]string{"_default": "0"}
	for _, word := range words {
		path, id, _ := strings.Cut(word, ":")
		if in, name, ok := strings.Cut(path, "."); ok {
			inside[in] = append(inside[in], fmt.Sprintf(`{"name":%q,"uid":%q}`, name, id))
		} else {
			order, ids[path] = append(order, path), id
		}
	}
	var list []string
	for _, name := range order {
		list = append(list, fmt.Sprintf(`{"name":%q,"uid":%q,"collections":[%s]}`, name, ids[name], strings.Join(inside[name], ",")))
	}
	return fmt.Sprintf(`{"uid":"%x","scopes":[%s]}`, uid, strings.Join(list, ","))
}

func TestInvalidManifests(t *testing.T) {
	onlyDefault := `{"uid":"1","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"%s}]}]}`
	for name, text := range map[string]string{
		"nothing":                ``,
		"no scopes":              `{"uid":"1","scopes":[]}`,
		"no default scope":       `{"uid":"1","scopes":[{"name":"a","uid":"8","collections":[]}]}`,
		"no list of collections": `{"uid":"1","scopes":[{"name":"_default","uid":"0"}]}`,
		"no uid":                 strings.Replace(scopes(1), `"uid":"1"`, `"id":"1"`, 1),
		"a uid that is a number": strings.Replace(scopes(1), `"uid":"1"`, `"uid":1`, 1),
		"manifest 0 with more":   scopes(0, "a:8"),
		"default scope by another name": strings.Replace(scopes(1),
			`{"name":"_default","uid":"0","c`, `{"name":"a","uid":"0","c`, 1),
		"scope twice":                           scopes(1, "a:8", "b:8"),
		"name of a scope twice":                 scopes(1, "_default:8"),
		"reserved id of a scope":                scopes(1, "a:7"),
		"collection twice":                      scopes(1, "a:8", "_default.x:9", "a.x:9"),
		"name in a scope twice":                 scopes(1, "_default.x:8", "_default.x:9"),
		"reserved id":                           scopes(1, "_default.x:1"),
		"id that is too large":                  scopes(1, "_default.x:100000000"),
		"default collection elsewhere":          scopes(1, "a:8", "a._default:0"),
		"name with a blank":                     scopes(1, "_default.x y:8"),
		"name with a dollar at its head":        scopes(1, "_default.$x:8"),
		"name without letters":                  scopes(1, "_default.:8"),
		"name that is too long":                 scopes(1, "_default."+strings.Repeat("x", 252)+":8"),
		"user's collection in a system's scope": scopes(1, "_system:8", "_system.x:9"),
		"negative expiry":                       fmt.Sprintf(onlyDefault, `,"maxTTL":-1`),
		"expiry that is too long":               fmt.Sprintf(onlyDefault, `,"maxTTL":2147483648`),
	} {
		_, status := parseManifest([]byte(text))
		assert.Equal(t, mcbp.StatusInvalid, status, name)
	}
	_, status := parseManifest([]byte(fmt.Sprintf(onlyDefault, `,"flush_uid":"1"`)))
	assert.Equal(t, mcbp.StatusNotSupported, status)
}

func TestAManifestRoundTrips(t *testing.T) {
	long := strings.Repeat("x", 251)
	text := `{"scopes":[{"collections":[{"name":"_default","uid":"0"},{"history":true,"maxTTL":0,"metered":true,"name":"%a-B_1","uid":"b"}],` +
		`"name":"_default","uid":"0"},{"collections":[],"name":"` + long + `","uid":"8"}],"uid":"ff"}`
	m, status := parseManifest([]byte(text))
	require.Equal(t, mcbp.StatusSuccess, status)
	assert.Equal(t, text, string(m.text))
}

func TestValidManifestTransitions(t *testing.T) {
	now := scopes(5, "a:8", "a.x:9", "_default.y:a")
	for name, c := range map[string]struct {
		next, why string
	}{
		"the same again":            {now, ""},
		"the same in another order": {scopes(5, "a:8", "_default.y:a", "a.x:9"), ""},
		"an older one":              {scopes(4), "uid 4 is older than the present one, 5"},
		"another with the same uid": {scopes(5), "another manifest has the uid 5 already"},
		"a newer one":               {scopes(6, "a:8", "a.z:b"), ""},
		"a scope is renamed":        {scopes(6, "b:8"), `scope 8 is "a" already, not "b"`},
		"a collection is renamed": {
			scopes(6, "a:8", "a.z:9"), `collection 9 is "x" in scope 8 already, and its name, scope or expiry cannot change`,
		},
		"a collection moves": {
			scopes(6, "a:8", "_default.x:9"), `collection 9 is "x" in scope 8 already, and its name, scope or expiry cannot change`,
		},
	} {
		old, status := parseManifest([]byte(now))
		require.Equal(t, mcbp.StatusSuccess, status)
		next, status := parseManifest([]byte(c.next))
		require.Equal(t, mcbp.StatusSuccess, status)
		assert.Equal(t, c.why, old.checkSuccessor(next, false), name)
	}
	limited, status := parseManifest([]byte(strings.Replace(scopes(6, "_default.x:9"), `"uid":"9"`, `"uid":"9","maxTTL":60`, 1)))
	require.Equal(t, mcbp.StatusSuccess, status)
	unlimited, status := parseManifest([]byte(scopes(5, "_default.x:9")))
	require.Equal(t, mcbp.StatusSuccess, status)
	assert.Empty(t, unlimited.checkSuccessor(limited, false))
	assert.NotEmpty(t, unlimited.checkSuccessor(limited, true), "engines 7.2 do not change it")
}

// Whatever the manager changes at once, the events lead from one manifest to the next, also on a
// replica, which gets them in either encoding, and after a restart, which finds them among the
// documents.
func TestSystemEventsTransformOneManifestIntoTheNext(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		active := firstManifest.open
		replicas := map[bool]*collectionSet{true: active, false: active}
		kept := map[string]*item{}
		var order []string
		free := firstFreeID
		var all []string
		for uid := 1; uid <= rapid.IntRange(1, 6).Draw(t, "manifests"); uid++ {
			all = slices.DeleteFunc(all, func(word string) bool { return rapid.IntRange(0, 3).Draw(t, "drop "+word) == 0 })
			for range rapid.IntRange(0, 3).Draw(t, "new") {
				name := fmt.Sprintf("n%x:%x", free, free)
				if rapid.Bool().Draw(t, "collection") {
					name = "_default." + name
				}
				all = append(all, name)
				free++
			}
			m, status := parseManifest([]byte(scopes(uid, all...)))
			require.Equal(t, mcbp.StatusSuccess, status)
			events := active.changes(m)
			for _, e := range events {
				it := e.item()
				require.Equal(t, e, eventOf(it))
				order = append(order, it.key)
				kept[it.key] = it
				for flat, s := range replicas {
					message := e.message(flat)
					parsed, err := mcbp.ParseSystemEvent(message.Append(nil))
					require.NoError(t, err)
					received, ok := receivedEvent(parsed)
					require.True(t, ok)
					require.Equal(t, e, received)
					replicas[flat] = s.with(received)
				}
			}
			if len(events) == 0 {
				continue
			}
			active = active.with(events...)
			require.Equal(t, m.open, active)
			require.Equal(t, m.open, replicas[true])
			require.Equal(t, m.open, replicas[false])
			var found []collectionEvent
			for i, key := range order {
				if !slices.Contains(order[i+1:], key) {
					found = append(found, eventOf(kept[key]))
				}
			}
			require.Equal(t, m.open, firstManifest.open.with(found...))
		}
	})
}

// These events were recorded from an engine of version 8.0.
func TestSystemEventsOfRealEngines(t *testing.T) {
	for value, want := range map[string]collectionEvent{
		"140000000000000000000a0018000c00040008000a00000009000000100000000100000000000000000000000400000073686f7000000000": {
			kind: mcbp.EventScopeCreate, manifest: 1, scope: 9, name: "shop",
		},
		"180000000000000010001c00100004000800000000000c0010000000090000000a00000010000000020000000000000000000000050000006361727473000000": {
			kind: mcbp.EventCollectionBegin, manifest: 2, scope: 9, collection: 10, name: "carts",
		},
		"180000000000000010002400180008000c000700100014001000000000000001090000000a0000003c00000010000000030000000000000000000000050000006361727473000000": {
			kind: mcbp.EventCollectionModify, manifest: 3, scope: 9, collection: 10, name: "carts", ttl: maxTTL{true, 60},
		},
		"140000000000000000000a0014000c00040008000a000000090000000a0000000400000000000000": {
			kind: mcbp.EventCollectionEnd, manifest: 4, scope: 9, collection: 10,
		},
		"1000000000000000080010000800040008000000090000000500000000000000": {kind: mcbp.EventScopeDrop, manifest: 5, scope: 9},
	} {
		b, err := hex.DecodeString(value)
		require.NoError(t, err)
		e, ok := parseFlat(want.kind, b)
		assert.True(t, ok)
		assert.Equal(t, want, e)
	}
}

// An event from a peer is checked before anything reads it.
func TestTruncatedSystemEvents(t *testing.T) {
	e := collectionEvent{kind: mcbp.EventCollectionBegin, manifest: 7, scope: 8, collection: 300, name: "orders", ttl: maxTTL{true, 60}}
	whole := e.flat()
	back, ok := parseFlat(e.kind, whole)
	require.True(t, ok)
	assert.Equal(t, e, back)
	for n := range len(whole) - 1 {
		_, ok := parseFlat(e.kind, whole[:n])
		assert.False(t, ok, "%d bytes", n)
	}
	for i := range whole {
		broken := append([]byte(nil), whole...)
		broken[i] ^= 0xff
		parseFlat(e.kind, broken) // it may be another event, but must not panic
	}
}
