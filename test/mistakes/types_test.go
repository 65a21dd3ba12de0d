package mistakes

import (
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	positions = token.NewFileSet()
	// importers has an importer for the dependencies of each folder that has been checked.
	importers = map[string]types.Importer{}
)

// checkTypes checks that the packages of the changed files would compile, in a fraction of the
// compiler's time. A mistake may still fit the source, but use a name that is gone.
func checkTypes(t *testing.T, changed map[string][]byte) {
	dirs := map[string]bool{}
	for file := range changed {
		dirs[filepath.Dir(file)] = true
	}
	for dir := range dirs {
		pkg, err := build.ImportDir(dir, 0)
		require.NoError(t, err)
		var files []*ast.File
		for _, name := range pkg.GoFiles {
			path := filepath.Join(dir, name)
			var source any // nil makes the parser read the file
			if text, ok := changed[path]; ok {
				source = text
			}
			file, err := parser.ParseFile(positions, path, source, parser.SkipObjectResolution)
			require.NoError(t, err)
			files = append(files, file)
		}
		config := types.Config{Importer: importerFor(t, dir)}
		_, err = config.Check(dir, positions, files, nil)
		assert.NoError(t, err, "the mistake no longer compiles")
	}
}

func importerFor(t *testing.T, dir string) types.Importer {
	if importers[dir] == nil {
		out, err := exec.CommandContext(t.Context(), "go", "list", "-export", "-deps", "-f", "{{.ImportPath}} {{.Export}}", dir).Output()
		require.NoError(t, err)
		compiled := map[string]string{}
		for line := range strings.Lines(string(out)) {
			path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
			compiled[path] = file
		}
		importers[dir] = importer.ForCompiler(positions, "gc", func(path string) (io.ReadCloser, error) { return os.Open(compiled[path]) })
	}
	return importers[dir]
}
