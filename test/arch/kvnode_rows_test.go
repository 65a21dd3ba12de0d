package arch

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

// conversations are the names in the files of observed conversations.
func conversations(t *testing.T) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(root, "dcp/kvnode/testdata/observed/*.txt"))
	require.NoError(t, err)
	var names []string
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, m := range regexp.MustCompile(`(?m)^=== (.*)$`).FindAllStringSubmatch(string(text), -1) {
			names = append(names, m[1])
		}
	}
	require.NotEmpty(t, names)
	return names
}

// Every listed behaviour of the node has a test, and every recorded conversation is on the list.
func TestEveryListedNodeBehaviourHasTest(t *testing.T) {
	tests, present := testFunctions(t, "."), conversations(t)
	slices.Sort(present)
	assert.Equal(t, slices.Compact(slices.Clone(present)), present, "a name twice")
	var named []string
	statement, statements := "", 0
	for line := range strings.Lines(readDoc(t, "dcp/kvnode/testdata/behaviour.txt")) {
		if names, ok := strings.CutPrefix(line, "\t"); ok {
			statement = ""
			for name := range strings.FieldsSeq(names) {
				function, conversation, _ := strings.Cut(name, "/")
				assert.Containsf(t, tests, function, "no test %s", name)
				if function == "TestObserved" {
					named = append(named, conversation)
				}
			}
			continue
		}
		assert.Emptyf(t, statement, "a statement without a test")
		if statement = strings.TrimSpace(line); strings.HasPrefix(statement, "#") {
			statement = ""
		}
		if statement != "" {
			statements++
		}
	}
	assert.Empty(t, statement, "a statement without a test")
	require.Greater(t, statements, 50)
	slices.Sort(named)
	assert.Equal(t, present, slices.Compact(named), "the conversations that are there, and those that the list names")
}
