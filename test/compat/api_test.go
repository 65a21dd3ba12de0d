//go:build long

package compat

import (
	"encoding/json"
	"flag"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var released = flag.String("released", "", "replace testdata/api.txt with the names in the manual of the release in this folder")

// Every name that the last release's manual shows still exists, with the same type, unless an
// upgrade step has withdrawn it. A type may have moved, if the old name is an alias of it.
func TestTheNamesInTheManualAreKept(t *testing.T) {
	t.Parallel()
	const file = "testdata/api.txt"
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	kept := strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })
	if *released != "" {
		kept = shownLines(listAPI(t, *released, kept), wordsInManual(t, *released))
		require.NoError(t, os.WriteFile(file, []byte(strings.Join(kept, "\n")+"\n"), 0o644))
	}
	now := map[string]bool{}
	for _, line := range listAPI(t, "../..", kept) {
		now[line] = true
	}
	var missing []string
	for _, line := range kept {
		if !now[line] {
			missing = append(missing, line)
		}
	}
	require.Empty(t, missing, "keep these, or give the step in docs/upgrading.md and remove them from %s", file)
}

// listAPI returns a line for each exported name, field, method and constant of the public packages
// in a folder. Types that were exported before are called by the names that they had.
func listAPI(t *testing.T, folder string, before []string) []string {
	t.Helper()
	l := &listing{names: map[*types.TypeName]string{}}
	files := map[string]string{} // export data by package
	list := exec.CommandContext(t.Context(), "go", "list", "-export", "-deps", "-json=ImportPath,Export,Name,Module", "./...")
	list.Dir, list.Stderr = folder, os.Stderr
	out, err := list.Output()
	require.NoError(t, err)
	var public []string
	for decoder := json.NewDecoder(strings.NewReader(string(out))); ; {
		var p struct {
			ImportPath, Export, Name string
			Module                   *struct{ Main bool }
		}
		err := decoder.Decode(&p)
		if err == io.EOF {
			break
		}
		require.NoError(t, err)
		files[p.ImportPath] = p.Export
		part := strings.TrimPrefix(p.ImportPath, module)
		if p.Module != nil && p.Module.Main && p.Name != "main" &&
			!strings.Contains(part, "/internal/") && !strings.HasPrefix(part, "test/") {
			public = append(public, p.ImportPath)
		}
	}
	slices.Sort(public)
	read := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(files[path]) })
	var scopes []*types.Scope
	for _, p := range public {
		imported, err := read.Import(p)
		require.NoError(t, err)
		scopes = append(scopes, imported.Scope())
	}
	isOld := map[string]bool{}
	for _, line := range before {
		if words := strings.Fields(line); words[0] == "type" && words[2] != "=" {
			isOld[words[1]] = true
		}
	}
	l.nameTypes(scopes, func(name string, _ *types.TypeName) bool { return isOld[name] })
	l.nameTypes(scopes, func(_ string, object *types.TypeName) bool { return !object.IsAlias() })
	l.nameTypes(scopes, func(string, *types.TypeName) bool { return true })
	for _, scope := range scopes {
		for _, name := range scope.Names() {
			if object := scope.Lookup(name); object.Exported() {
				l.object(nameOf(object), object)
			}
		}
	}
	slices.Sort(l.lines)
	return l.lines
}

const module = "github.com/shearpin/shearpin/"

type listing struct {
	// names are the public names of types, wherever they are declared.
	names map[*types.TypeName]string
	lines []string
}

// nameTypes names the types of this module that have no name yet.
func (l *listing) nameTypes(scopes []*types.Scope, wanted func(name string, object *types.TypeName) bool) {
	for _, scope := range scopes {
		for _, name := range scope.Names() {
			object, ok := scope.Lookup(name).(*types.TypeName)
			if !ok || !object.Exported() || !wanted(nameOf(object), object) {
				continue
			}
			if named, ok := types.Unalias(object.Type()).(*types.Named); ok && l.names[named.Obj()] == "" && named.Obj().Pkg() != nil &&
				strings.HasPrefix(named.Obj().Pkg().Path(), module) {
				l.names[named.Obj()] = nameOf(object)
			}
		}
	}
}

func nameOf(object types.Object) string {
	if object.Pkg() == nil {
		return object.Name()
	}
	return strings.TrimPrefix(object.Pkg().Path(), module) + "." + object.Name()
}

func (l *listing) addf(format string, args ...any) {
	l.lines = append(l.lines, fmt.Sprintf(format, args...))
}

func (l *listing) object(name string, object types.Object) {
	switch object := object.(type) {
	case *types.Const:
		if object.Type() == types.Typ[types.UntypedInt] { // a limit, which may change
			l.addf("const %s", name)
		} else {
			l.addf("const %s %s = %s", name, l.text(object.Type()), object.Val().ExactString())
		}
	case *types.Var:
		l.addf("var %s %s", name, l.text(object.Type()))
	case *types.Func:
		l.addf("func %s%s", name, l.call(object.Signature()))
	case *types.TypeName:
		if named, ok := types.Unalias(object.Type()).(*types.Named); ok && l.names[named.Obj()] == name {
			l.listNamedType(name, named)
		} else {
			l.addf("type %s = %s", name, l.text(object.Type()))
		}
	}
}

// listNamedType lists a type with its fields and methods. An interface is one line, because adding
// a method would break its implementations.
func (l *listing) listNamedType(name string, named *types.Named) {
	if under, ok := named.Underlying().(*types.Struct); ok {
		l.addf("type %s struct", name)
		for field := range under.Fields() {
			if field.Exported() {
				l.addf("field %s.%s %s", name, field.Name(), l.text(field.Type()))
			}
		}
	} else {
		l.addf("type %s %s", name, l.text(named.Underlying()))
	}
	if types.Comparable(named) {
		l.addf("comparable %s", name)
	}
	if types.IsInterface(named) {
		return
	}
	for receiver, t := range map[string]types.Type{name: named, "*" + name: types.NewPointer(named)} {
		for method := range types.NewMethodSet(t).Methods() {
			if method.Obj().Exported() {
				l.addf("method (%s).%s%s", receiver, method.Obj().Name(), l.call(method.Type().(*types.Signature)))
			}
		}
	}
}

// text writes a type as [types.TypeString] does, but without the names of parameters, and with the
// names that types are known by.
func (l *listing) text(t types.Type) string {
	switch t := types.Unalias(t).(type) {
	case *types.Named:
		name := l.names[t.Obj()]
		if name == "" {
			name = nameOf(t.Obj())
		}
		var of []string
		for arg := range t.TypeArgs().Types() {
			of = append(of, l.text(arg))
		}
		if len(of) > 0 {
			name += "[" + strings.Join(of, ", ") + "]"
		}
		return name
	case *types.Pointer:
		return "*" + l.text(t.Elem())
	case *types.Slice:
		return "[]" + l.text(t.Elem())
	case *types.Array:
		return fmt.Sprintf("[%d]%s", t.Len(), l.text(t.Elem()))
	case *types.Map:
		return "map[" + l.text(t.Key()) + "]" + l.text(t.Elem())
	case *types.Chan:
		return [...]string{"chan ", "chan<- ", "<-chan "}[t.Dir()] + l.text(t.Elem())
	case *types.Signature:
		return "func" + l.call(t)
	case *types.Interface:
		var methods []string
		for method := range t.Methods() {
			methods = append(methods, method.Name()+l.call(method.Signature()))
		}
		return "interface{" + strings.Join(methods, "; ") + "}"
	default:
		return t.String()
	}
}

func (l *listing) call(s *types.Signature) string {
	list := func(variables *types.Tuple) (all []string) {
		for v := range variables.Variables() {
			all = append(all, l.text(v.Type()))
		}
		return all
	}
	params := list(s.Params())
	if last := len(params) - 1; s.Variadic() {
		params[last] = "..." + strings.TrimPrefix(params[last], "[]")
	}
	return fmt.Sprintf("(%s) (%s)", strings.Join(params, ", "), strings.Join(list(s.Results()), ", "))
}
