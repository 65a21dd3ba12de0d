package arch

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/support/releases"
)

// Nobody can tell which of two commits is newer, so only the table of releases names them.
func TestReleasesAreNamedByVersion(t *testing.T) {
	rows := regexp.MustCompile(`(?m)^\| (\d+\.\d+) \|`).FindAllStringSubmatch(readDoc(t, "docs/upgrading.md"), -1)
	require.NotEmpty(t, rows)
	released, current := rows[:len(rows)-1], rows[len(rows)-1][1]
	assert.Contains(t, readDoc(t, "rebalance/internal/util/release/release.go"), `const Version = "`+current+`"`)
	assert.Equal(t, releases.Last, released[len(released)-1][1])

	var commits []string
	for _, row := range released {
		commit, err := releases.Commit(root, row[1])
		require.NoError(t, err)
		commits = append(commits, commit[:7])
	}
	files, err := fs.Glob(os.DirFS(root), "docs/*.md")
	require.NoError(t, err)
	for _, s := range goFilesOfAllModules(t) {
		files = append(files, s.file)
	}
	for _, file := range append(files, "README.md") {
		text := readDoc(t, file)
		for _, commit := range commits {
			assert.Equalf(t, file == "docs/upgrading.md", strings.Contains(text, commit), "%s: name %s by its version", file, commit)
		}
	}
}
