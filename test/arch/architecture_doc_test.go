package arch

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The table in docs/architecture.md has each package of rebalance/internal once, and one row for
// each layer, from the top down.
func TestArchitectureListsTheManagersPartsByLayer(t *testing.T) {
	const internal = "rebalance/internal/"
	packages := map[string]bool{}
	for _, s := range goFiles(t) {
		if name, ok := strings.CutPrefix(s.dir, internal); ok {
			if within(name, "util") {
				name = "util"
			}
			packages[name] = true
		}
	}

	_, section, found := strings.Cut(readDoc(t, "docs/architecture.md"), "\n### The manager's parts\n")
	require.True(t, found, "the section is missing")
	section, _, _ = strings.Cut(section, "\n#")

	quoted := regexp.MustCompile("`([^`]+)`")
	var listed []string
	above := len(layers)
	for row := range strings.Lines(section) {
		names := quoted.FindAllStringSubmatch(row, -1)
		if !strings.HasPrefix(row, "|") || names == nil {
			continue
		}
		first := names[0][1]
		rowLayer := layer(internal + first)
		assert.Lessf(t, rowLayer, above, "%s is not in a lower layer than the row above it", first)
		above = rowLayer
		for _, m := range names {
			assert.Equalf(t, rowLayer, layer(internal+m[1]), "%s is not in the layer of %s", m[1], first)
			listed = append(listed, m[1])
		}
	}
	assert.ElementsMatch(t, slices.Collect(maps.Keys(packages)), listed, "A has the packages that exist, and B those in the table")
}
