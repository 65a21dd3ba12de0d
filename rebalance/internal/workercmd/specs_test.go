package workercmd

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"reflect"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Every type in these files with a String method is a command.
func TestEveryCommandHasASpec(t *testing.T) {
	var declared, listed []string
	for _, name := range []string{"command.go", "files.go", "batch.go"} {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		require.NoError(t, err)
		for _, declaration := range file.Decls {
			if method, ok := declaration.(*ast.FuncDecl); ok && method.Recv != nil && method.Name.Name == "String" {
				declared = append(declared, types.ExprString(method.Recv.List[0].Type))
			}
		}
	}
	for _, spec := range Specs {
		listed = append(listed, reflect.TypeOf(spec.Command).Name())
	}
	assert.ElementsMatch(t, declared, listed)
}

func TestSpecsMatchTheirCommands(t *testing.T) {
	for _, spec := range Specs {
		assert.NotNil(t, spec.timeout, "%s: say what limits its time", spec.Name)
		_, fenced := spec.Command.(Change)
		assert.False(t, fenced && (spec.Read || spec.Scope == Unordered), "%s has an epoch, so it is an ordered change", spec.Name)
		if spec.Scope == OneVBucket {
			command := reflect.New(reflect.TypeOf(spec.Command)).Elem()
			command.FieldByName("VB").SetUint(17)
			_, vb := ScopeOf(command.Interface().(Command))
			assert.EqualValues(t, 17, vb, spec.Name)
		}
	}
}
