package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// module is the path of the root module.
const module = "github.com/shearpin/shearpin"

// root is the folder of the root module, relative to this package, where go test runs.
const root = "../.."

// source is a parsed Go file.
type source struct {
	file   string // slash-separated, below the root: "dcp/mcbp/frame.go"
	dir    string // its folder: "dcp/mcbp"
	test   bool
	nested bool // it belongs to a nested module
	ast    *ast.File
	fset   *token.FileSet
}

// at is the position of a node, for error messages.
func (s source) at(n ast.Node) string {
	return s.file + ":" + strconv.Itoa(s.fset.Position(n.Pos()).Line)
}

// imports lists the file's import paths.
func (s source) imports() []string {
	paths := make([]string, 0, len(s.ast.Imports))
	for _, spec := range s.ast.Imports {
		p, err := strconv.Unquote(spec.Path.Value)
		if err == nil {
			paths = append(paths, p)
		}
	}
	return paths
}

// goFiles are all Go files of the root module, without nested modules, testdata and hidden folders.
// Tests share them, and only read them.
func goFiles(t *testing.T) []source {
	t.Helper()
	return slices.DeleteFunc(slices.Clone(goFilesOfAllModules(t)), func(s source) bool { return s.nested })
}

func goFilesOfAllModules(t *testing.T) []source {
	t.Helper()
	sources, err := parsedFiles()
	require.NoError(t, err)
	require.NotEmpty(t, sources)
	return sources
}

var parsedFiles = sync.OnceValues(func() ([]source, error) {
	// The output of go list also depends on these; reading them tells the test cache.
	for _, name := range []string{"go.mod", "go.sum"} {
		if _, err := os.ReadFile(filepath.Join(root, name)); err != nil {
			return nil, err
		}
	}
	var sources []source
	var nestedModules []string
	err := filepath.WalkDir(root, func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && name != root && isIgnored(name):
			return fs.SkipDir
		case entry.IsDir() && name != root && isModule(name):
			nestedModules = append(nestedModules, filepath.ToSlash(name))
			return nil
		case entry.IsDir() || !strings.HasSuffix(name, ".go"):
			return nil
		}
		fset := token.NewFileSet()
		parsed, err := parser.ParseFile(fset, name, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		below, err := filepath.Rel(root, name)
		if err != nil {
			return err
		}
		file := filepath.ToSlash(below)
		sources = append(sources, source{
			file:   file,
			dir:    path.Dir(file),
			test:   strings.HasSuffix(file, "_test.go"),
			nested: slices.ContainsFunc(nestedModules, func(dir string) bool { return within(filepath.ToSlash(name), dir) }),
			ast:    parsed,
			fset:   fset,
		})
		return nil
	})
	return sources, err
})

// isIgnored reports whether the go command ignores a folder.
func isIgnored(dir string) bool {
	base := filepath.Base(dir)
	return base == "testdata" || strings.HasPrefix(base, ".") || strings.HasPrefix(base, "_")
}

func isModule(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "go.mod"))
	return err == nil
}

// ours returns the folder of an import path, and whether it is in the root module.
func ours(importPath string) (dir string, ok bool) {
	if importPath == module {
		return ".", true
	}
	return strings.CutPrefix(importPath, module+"/")
}

// within reports whether dir is parent or below it.
func within(dir, parent string) bool {
	return dir == parent || strings.HasPrefix(dir, parent+"/")
}
