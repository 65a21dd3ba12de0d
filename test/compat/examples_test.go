package compat

import (
	"fmt"
	"go/doc"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

// The documentation's examples run with the tests of their packages. What they print may not
// change, and none may go.
func TestExampleOutputIsUnchanged(t *testing.T) {
	long.Only(t)
	t.Parallel()
	now := map[string]bool{}
	root := os.DirFS("../..")
	require.NoError(t, fs.WalkDir(root, ".", func(file string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(file, "_test.go") {
			return err
		}
		text, err := fs.ReadFile(root, file)
		require.NoError(t, err)
		parsed, err := parser.ParseFile(token.NewFileSet(), file, text, parser.ParseComments)
		require.NoError(t, err)
		for _, example := range doc.Examples(parsed) {
			now[fmt.Sprintf("%s Example%s\n%s", path.Dir(file), example.Name, example.Output)] = true
		}
		return nil
	}))
	text, err := os.ReadFile("testdata/examples.txt")
	require.NoError(t, err)
	for known := range strings.SplitSeq(strings.TrimSpace(string(text)), "\n\n") {
		require.True(t, now[known+"\n"], "this example is gone, or prints something else:\n%s", known)
	}
}
