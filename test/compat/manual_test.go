//go:build long

package compat

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	code       = regexp.MustCompile("(?s)```.*?```|`[^`]+`")
	example    = regexp.MustCompile(`\]\(([^)#:]+_test\.go)`)
	identifier = regexp.MustCompile(`\b[A-Z]\w*`)
	// qualified matches a name in a line of api.txt: its package and name, and then any member.
	qualified = regexp.MustCompile(`([a-z][\w/]*\.(\w+))(?:\)?\.(\w+))?`)
)

// wordsInManual returns the exported identifiers in the code that a manual shows, and in the
// examples that it links to.
func wordsInManual(t *testing.T, folder string) map[string]bool {
	t.Helper()
	read := func(path string) string {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		return string(text)
	}
	pages, err := filepath.Glob(filepath.Join(folder, "docs/*.md"))
	require.NoError(t, err)
	words := map[string]bool{}
	for _, page := range append(pages, filepath.Join(folder, "README.md")) {
		text := read(page)
		shown := code.FindAllString(text, -1)
		for _, link := range example.FindAllStringSubmatch(text, -1) {
			shown = append(shown, read(filepath.Join(filepath.Dir(page), link[1])))
		}
		for _, word := range identifier.FindAllString(strings.Join(shown, " "), -1) {
			words[word] = true
		}
	}
	return words
}

// shownLines selects the lines of an API that a program needs if it follows the manual. Those are
// the names among the words, and the types that their signatures mention. A field or a method only
// counts if its type does, because many types have a member of the same name.
func shownLines(lines []string, words map[string]bool) []string {
	needed := map[string]bool{}
	isShown := func(line string) bool {
		name := qualified.FindStringSubmatch(line)
		return (needed[name[1]] || words[name[2]]) && (name[3] == "" || words[name[3]])
	}
	for before := -1; len(needed) > before; {
		before = len(needed)
		for _, line := range lines {
			if isShown(line) {
				for _, name := range qualified.FindAllStringSubmatch(line, -1) {
					needed[name[1]] = true
				}
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(lines), func(line string) bool { return !isShown(line) })
}

func TestOnlyWhatTheManualLeadsToIsPromised(t *testing.T) {
	t.Parallel()
	shown := []string{"method (*a/b.Cluster).Close() (error)", "type a/b.Cluster struct", "func a/b.Open() (*a/b.Cluster)"}
	hidden := []string{"field a/b.Cluster.Other int", "method (a/b.Helper).Close() (error)", "type a/b.Helper struct"}
	assert.Equal(t, shown, shownLines(slices.Concat(shown, hidden), map[string]bool{"Open": true, "Close": true}))
}
