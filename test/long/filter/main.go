// Command filter finds the tests that the build tag "long" adds or changes, so that .ci/run doesn't
// repeat the others after "go test ./...". For each of the given folders that has such tests, it
// prints a line with the folder and a pattern for -run.
//
// A test is chosen if its file needs the tag, or if it uses package long, directly or through other
// declarations in its folder. Names are only compared by their spelling, so it may choose too many.
package main

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const longPackage = `"github.com/shearpin/shearpin/test/long"`

var testName = regexp.MustCompile(`^(Test|Fuzz|Example)`)

func main() {
	for _, dir := range os.Args[1:] {
		pattern, err := patternFor(dir)
		if err != nil {
			fmt.Fprintln(os.Stderr, "filter:", err)
			os.Exit(1)
		}
		if pattern != "" {
			fmt.Fprintln(os.Stdout, dir, pattern)
		}
	}
}

// patternFor returns the pattern for the tests in a folder, or "" if the tag changes none of them.
func patternFor(dir string) (string, error) {
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		return "", err
	}
	f := folder{users: map[string][]string{}, tests: map[string]bool{}}
	for _, path := range paths {
		if err := f.read(path); err != nil {
			return "", err
		}
	}
	affected := f.affected()
	everything := affected["TestMain"] || affected["init"] || affected["_"]
	maps.DeleteFunc(f.tests, func(name string, _ bool) bool { return !affected[name] && !everything })
	if len(f.tests) == 0 {
		return "", nil
	}
	return "^(" + strings.Join(slices.Sorted(maps.Keys(f.tests)), "|") + ")$", nil
}

// folder has the declarations of one folder's test files, by their names.
type folder struct {
	tests map[string]bool
	// direct are the declarations that depend on the tag by themselves.
	direct []string
	// users are the declarations that mention a name.
	users map[string][]string
}

func (f *folder) read(path string) error {
	quick, full := build.Default, build.Default
	full.BuildTags = []string{"long"}
	inFull, err := full.MatchFile(filepath.Split(path))
	if err != nil || !inFull {
		return err
	}
	inQuick, err := quick.MatchFile(filepath.Split(path))
	if err != nil {
		return err
	}
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	long := nameOfLong(file)
	if !strings.HasSuffix(path, "_test.go") {
		if long != "" || !inQuick {
			return fmt.Errorf("%s: only test files may depend on the tag, or tests in other folders would be missed", path)
		}
		return nil
	}
	for _, decl := range file.Decls {
		switch decl := decl.(type) {
		case *ast.FuncDecl:
			if name := decl.Name.Name; decl.Recv == nil && name != "TestMain" && testName.MatchString(name) {
				f.tests[name] = true
			}
			f.add(decl, long, !inQuick)
		case *ast.GenDecl:
			for _, spec := range decl.Specs {
				f.add(spec, long, !inQuick)
			}
		}
	}
	return nil
}

// add notes what a declaration mentions. long is what its file calls package long.
func (f *folder) add(decl ast.Node, long string, needsTag bool) {
	names := namesOf(decl)
	if needsTag { // no other file can use these declarations, so only those that go test calls matter
		for _, name := range names {
			if testName.MatchString(name) || name == "init" {
				f.direct = append(f.direct, name)
			}
		}
		return
	}
	for node := range ast.Preorder(decl) {
		if used, ok := node.(*ast.Ident); ok && used.Name == long {
			f.direct = append(f.direct, names...)
		} else if ok && used.Name != "_" {
			f.users[used.Name] = append(f.users[used.Name], names...)
		}
	}
}

// affected returns the names of all declarations that depend on the tag.
func (f *folder) affected() map[string]bool {
	found := map[string]bool{}
	for next := slices.Clone(f.direct); len(next) > 0; next = next[1:] {
		if name := next[0]; !found[name] {
			found[name] = true
			next = append(next, f.users[name]...)
		}
	}
	return found
}

// namesOf returns the names through which a test can reach a declaration. Another package may call
// an exported method through an interface, so such a method also has the name of its type.
func namesOf(decl ast.Node) (names []string) {
	switch decl := decl.(type) {
	case *ast.FuncDecl:
		names = append(names, decl.Name.Name)
		if decl.Recv != nil && decl.Name.IsExported() {
			for node := range ast.Preorder(decl.Recv.List[0].Type) {
				if name, ok := node.(*ast.Ident); ok {
					names = append(names, name.Name)
				}
			}
		}
	case *ast.TypeSpec:
		names = append(names, decl.Name.Name)
	case *ast.ValueSpec:
		for _, name := range decl.Names {
			names = append(names, name.Name)
		}
	}
	return names
}

// nameOfLong returns the name under which a file imports package long, or "" if it doesn't.
func nameOfLong(file *ast.File) string {
	for _, spec := range file.Imports {
		switch {
		case spec.Path.Value != longPackage:
		case spec.Name != nil:
			return spec.Name.Name
		default:
			return "long"
		}
	}
	return ""
}
