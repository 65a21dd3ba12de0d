package arch

import (
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The table in docs/architecture.md has each package of rebalance/internal once, with the number of
// its layer. The layers are numbered from the top down.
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

	rows, names := regexp.MustCompile(`(?m)^\| (\d+) \| (.*) \|$`), regexp.MustCompile("`([^`]+)`")
	var listed []string
	above, number := len(layers), 0
	for _, row := range rows.FindAllStringSubmatch(section, -1) {
		for _, quoted := range names.FindAllStringSubmatch(row[2], -1) {
			name := quoted[1]
			itsLayer := layer(internal + name)
			assert.LessOrEqualf(t, itsLayer, above, "%s is in a higher layer than the package before it", name)
			if itsLayer != above {
				number++
			}
			above = itsLayer
			assert.Equalf(t, strconv.Itoa(number), row[1], "the number of the layer of %s", name)
			listed = append(listed, name)
		}
	}
	assert.ElementsMatch(t, slices.Collect(maps.Keys(packages)), listed, "A has the packages that exist, and B those in the table")
}
