package arch

import (
	"go/ast"
	"go/types"
	"path"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Package fmt does not call methods on unexported fields, nor on any field if the verb does not
// suit a pointer. So it would print a password there, whatever methods its type has. A struct with
// a password must hold a pointer to it, which fmt does not follow, or have a Format method.
func TestTypesWithPasswordsImplementFormat(t *testing.T) {
	type named struct{ dir, name string }
	structs := map[named]*ast.StructType{}
	places := map[named]string{}
	formats := map[named]bool{}
	aliases := map[string]map[string]string{} // file, name of an import, folder
	files := map[named]string{}
	for _, s := range goFiles(t) {
		if s.test {
			continue
		}
		aliases[s.file] = map[string]string{}
		for _, imported := range s.imports() {
			if dir, ok := ours(imported); ok {
				aliases[s.file][path.Base(dir)] = dir
			}
		}
		for _, decl := range s.ast.Decls {
			switch decl := decl.(type) {
			case *ast.FuncDecl:
				if decl.Recv != nil && decl.Name.Name == "Format" {
					formats[named{s.dir, receiver(decl)}] = true
				}
			case *ast.GenDecl:
				for _, spec := range decl.Specs {
					spec, ok := spec.(*ast.TypeSpec)
					if !ok {
						continue
					}
					if body, ok := spec.Type.(*ast.StructType); ok {
						n := named{s.dir, spec.Name.Name}
						structs[n], places[n], files[n] = body, s.at(spec), s.file
					}
				}
			}
		}
	}
	// Types that contain a password by value, directly or through other types.
	holds := map[named]bool{}
	for n, body := range structs {
		for _, field := range body.Fields.List {
			for _, name := range field.Names {
				if types.ExprString(field.Type) != "bool" && secret.MatchString(name.Name) {
					holds[n] = true
				}
			}
		}
	}
	held := func(n named, field *ast.Field) (named, bool) {
		typ := field.Type
		for {
			switch inner := typ.(type) {
			case *ast.ArrayType:
				typ = inner.Elt
				continue
			case *ast.MapType:
				typ = inner.Value
				continue
			}
			break
		}
		of := named{n.dir, types.ExprString(typ)}
		if selector, ok := typ.(*ast.SelectorExpr); ok {
			of = named{aliases[files[n]][types.ExprString(selector.X)], selector.Sel.Name}
		}
		return of, holds[of]
	}
	for grown := true; grown; {
		grown = false
		for n, body := range structs {
			for _, field := range body.Fields.List {
				if _, yes := held(n, field); yes && !holds[n] {
					holds[n], grown = true, true
				}
			}
		}
	}
	for _, known := range []named{
		{"dcp/kv", "Credentials"},
		{"dcp/kv", "Endpoint"},
		{"dcp/kvnode", "Options"},
		{"dcp/kvnode", "Node"},
		{"rebalance/cluster", "Config"},
	} {
		require.True(t, holds[known], "%v: the search is blind", known)
	}
	for n := range holds {
		assert.Truef(t, formats[n], "%s: %s holds a password by value and has no Format method", places[n], n.name)
	}
}

// secret matches the names of fields with a password.
var secret = regexp.MustCompile(`(?i)passw|passphrase|secret`)

// receiver is the name of a method's type.
func receiver(f *ast.FuncDecl) string {
	typ := f.Recv.List[0].Type
	if star, ok := typ.(*ast.StarExpr); ok {
		typ = star.X
	}
	return types.ExprString(typ)
}
