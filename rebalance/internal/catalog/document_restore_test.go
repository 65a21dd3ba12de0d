package catalog

import (
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestEveryFieldSaysWhatItMeansAfterARestore(t *testing.T) {
	for file, fields := range map[string]reflect.Type{
		"document.go": reflect.TypeFor[ClusterDocument](), "auto_failover.go": reflect.TypeFor[Healing](),
	} {
		files := token.NewFileSet()
		parsed, err := parser.ParseFile(files, file, nil, parser.ParseComments)
		require.NoError(t, err)
		docs, err := doc.NewFromFiles(files, []*ast.File{parsed}, "catalog")
		require.NoError(t, err)
		i := slices.IndexFunc(docs.Types, func(found *doc.Type) bool { return found.Name == fields.Name() })
		require.GreaterOrEqual(t, i, 0, "%s has moved", fields)
		_, section, _ := strings.Cut(docs.Types[i].Doc, "# After a restore")
		for field := range fields.Fields() {
			assert.Regexp(t, `\b`+field.Name+`\b`, section, "the comment of %s must say what an older copy of the field means", fields)
		}
	}
}
