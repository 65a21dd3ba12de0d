package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/test/long"
)

// Two writers that couldn't see each other have each reached one node.
func TestTheStatusSaysHowToResolveAConflictOfCollections(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for name, conflict := range map[string]struct {
		versions [2]string
		saved    string
	}{
		"an ID with two names": {[2]string{"_default.carts@8", "_default.items@8"}, "_default.conflict-8-carts-items"},
		"a name with two IDs":  {[2]string{"_default.carts@8", "_default.carts@9"}, "_default.conflict-8-carts"},
	} {
		versions := conflict.versions
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newFaultyCluster(t, 3, 3, 1)
			c.stop()
			var entries [2]string
			for i, version := range versions {
				own, id, _ := strings.Cut(strings.TrimPrefix(version, "_default."), "@")
				entries[i] = fmt.Sprintf(`{"name":%q,"uid":%q}`, own, id)
				require.NoError(t, c.connect(i).SetManifest(t.Context(), kv.Manifest{Text: fmt.Appendf(nil,
					`{"uid":"%d","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"},%s]}]}`, 2+i, entries[i])}))
			}
			has := func(node int) string {
				text, _ := c.nodes[node].Manifest("orders")
				return string(text)
			}
			c.start()
			text := c.awaitOutput("shearpin status", "in conflict")
			for _, refused := range []string{"wait --healthy --timeout 1s", "collections create orders shop", "rebalance --remove n2"} {
				printed, err := c.run("shearpin " + refused)
				require.Error(t, err, printed)
				assert.Contains(t, printed, "conflict")
			}
			assert.Contains(t, has(0), entries[0])
			assert.Contains(t, has(1), entries[1])

			folder := t.TempDir()
			save := advice.SaveConflictingCollections("orders")
			c.reads(text, save)
			warnings, err := c.run(strings.Replace(save.Command, "FOLDER", folder, 1))
			require.NoError(t, err, warnings)
			keepsSecond := name == "a name with two IDs"
			if !keepsSecond {
				for _, version := range versions {
					c.follow(text, advice.DropBothCollections("orders", version), version, version+" --yes")
					text, _ = c.run("shearpin status")
				}
			} else {
				ordinary, err := c.run("shearpin backup create orders " + t.TempDir())
				require.Error(t, err, ordinary)
				c.follow(ordinary, advice.OmittedCollection("orders"), "FOLDER", t.TempDir())
				c.reads(text, advice.DropConflictingCollection("orders", versions[1], versions[0]))
				c.follow(text, advice.DropConflictingCollection("orders", versions[0], versions[1]), versions[0], versions[0]+" --yes")
			}
			for node := range c.nodes {
				assert.NotContains(t, has(node), entries[0])
				assert.Equal(t, keepsSecond, strings.Contains(has(node), entries[1]))
			}
			restore := advice.RestoreConflictingCollection(folder, "orders", 1, conflict.saved)
			c.follow(warnings, restore, "SCOPE.COLLECTION", "_default.back")
			assert.Contains(t, has(2), `"back"`)
			c.healthy()
			c.require("shearpin collections create orders shop && shearpin rebalance --remove n2")
			c.requireDocuments()
		})
	}
}

// A program has dropped a scope on one node, while another has created a collection in it
// elsewhere.
func TestTheStatusSaysHowToResolveAConflictOverAScope(t *testing.T) {
	long.Only(t)
	t.Parallel()
	c := newFaultyCluster(t, 2, 2, 1)
	c.require("shearpin collections create orders shop")
	c.stop()
	for i, shop := range []string{"", `,{"name":"shop","uid":"8","collections":[{"name":"carts","uid":"9"}]}`} {
		require.NoError(t, c.connect(i).SetManifest(t.Context(), kv.Manifest{Text: fmt.Appendf(nil,
			`{"uid":"2","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"}]}%s]}`, shop)}))
	}
	c.start()
	text := c.awaitOutput("shearpin status", "shop.carts exists on n1, but its scope was deleted on n0")
	c.follow(text, advice.SaveConflictingCollections("orders"), "FOLDER", t.TempDir())
	c.follow(text, advice.DropOrphanedCollection("orders", "shop.carts@9"), "shop.carts@9", "shop.carts@9 --yes")
	c.healthy()
	c.requireDocuments()
}
