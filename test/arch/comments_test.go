package arch

import (
	"go/ast"
	"go/types"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// A comment that cites a test offers it as proof. It may cite the start of a name, as -run does.
func TestCommentsCiteOnlyExistingTests(t *testing.T) {
	cited := regexp.MustCompile(`\b(Test|Benchmark|Fuzz)[A-Z_]\w*`)
	sources := goFilesOfAllModules(t)
	var names []string
	for _, pkg := range declarationsOf(sources).packages {
		names = slices.AppendSeq(names, maps.Keys(pkg))
	}
	for _, s := range sources {
		if path.Base(s.file) == "example_test.go" {
			continue // examples name the tests that their readers will write
		}
		for _, comment := range s.ast.Comments {
			for _, test := range cited.FindAllString(comment.Text(), -1) {
				found := slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, test) })
				assert.Truef(t, found, "%s cites %s, which doesn't exist", s.at(comment), test)
			}
		}
	}
}

// go doc prints a dead link as plain text, so nothing else notices one that a rename has missed.
func TestDocLinksResolve(t *testing.T) {
	link := regexp.MustCompile(`(?:^|[\s(])\[\*?([A-Za-z]\w*(?:\.\w+){0,2})\]`)
	code := regexp.MustCompile("(?m)^\t.*$|\"[^\"\n]*\"")
	sources := goFilesOfAllModules(t)
	declared := declarationsOf(sources)
	for _, s := range sources {
		for _, comment := range s.ast.Comments {
			for _, m := range link.FindAllStringSubmatch(code.ReplaceAllString(comment.Text(), ""), -1) {
				assert.Truef(t, declared.resolves(s, strings.Split(m[1], ".")), "%s has the dead link [%s]", s.at(comment), m[1])
			}
		}
	}
}

// declarations indexes the source by name, which is much quicker than checking its types. Packages
// and types that share a name are merged.
type declarations struct {
	packages map[string]map[string]bool // the top-level names of each of our packages
	foreign  map[string]bool            // the other packages that any file imports
	members  map[string][]string        // the fields and methods of each type
	inherits map[string][]string        // the types that each type embeds, or is declared as
}

func declarationsOf(sources []source) declarations {
	d := declarations{
		packages: map[string]map[string]bool{},
		foreign:  map[string]bool{},
		members:  map[string][]string{},
		inherits: map[string][]string{},
	}
	for _, s := range sources {
		for i, imported := range s.imports() {
			if _, ok := ours(imported); ok {
				continue
			}
			d.foreign[path.Base(imported)] = true
			if alias := s.ast.Imports[i].Name; alias != nil {
				d.foreign[alias.Name] = true
			}
		}
		pkg := path.Base(s.dir)
		if d.packages[pkg] == nil {
			d.packages[pkg] = map[string]bool{}
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				if n.Recv == nil {
					d.packages[pkg][n.Name.Name] = true
				} else {
					owner := bareName(n.Recv.List[0].Type)
					d.members[owner] = append(d.members[owner], n.Name.Name)
				}
			case *ast.ValueSpec:
				for _, name := range n.Names {
					d.packages[pkg][name.Name] = true
				}
			case *ast.TypeSpec:
				d.packages[pkg][n.Name.Name] = true
				d.addType(n.Name.Name, n.Type)
			default:
				return true
			}
			return false
		})
	}
	return d
}

func (d declarations) addType(name string, definition ast.Expr) {
	fields := []*ast.Field{{Type: definition}}
	switch definition := definition.(type) {
	case *ast.StructType:
		fields = definition.Fields.List
	case *ast.InterfaceType:
		fields = definition.Methods.List
	}
	for _, field := range fields {
		for _, member := range field.Names {
			d.members[name] = append(d.members[name], member.Name)
		}
		if len(field.Names) == 0 {
			d.inherits[name] = append(d.inherits[name], bareName(field.Type))
		}
	}
}

// bareName is the name of a type without its package, pointer and type arguments.
func bareName(e ast.Expr) string {
	name, _, _ := strings.Cut(types.ExprString(e), "[")
	return name[strings.LastIndexAny(name, "*.")+1:]
}

func (d declarations) resolves(from source, link []string) bool {
	return d.has(path.Base(from.dir), link) || d.has(link[0], link[1:]) || d.foreign[link[0]]
}

func (d declarations) has(pkg string, names []string) bool {
	if len(names) == 0 {
		return d.packages[pkg] != nil
	}
	return d.packages[pkg][names[0]] && (len(names) == 1 || d.hasMember(names[0], names[1], map[string]bool{}))
}

func (d declarations) hasMember(owner, member string, seen map[string]bool) bool {
	seen[owner] = true
	return slices.Contains(d.members[owner], member) || slices.ContainsFunc(d.inherits[owner], func(parent string) bool {
		return parent == member || (!seen[parent] && d.hasMember(parent, member, seen))
	})
}
