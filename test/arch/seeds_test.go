package arch

import (
	"go/ast"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

// "go test" tries the same cases each time, so that it can't fail for a change that has nothing to
// do with the failure.
func TestRandomTestsAreSeeded(t *testing.T) {
	properties, seeded := map[string]bool{}, map[string]bool{}
	for _, s := range goFiles(t) {
		if !s.test {
			continue
		}
		imports := s.imports()
		properties[s.dir] = properties[s.dir] || slices.Contains(imports, "pgregory.net/rapid")
		seeded[s.dir] = seeded[s.dir] || slices.Contains(imports, module+"/test/seeds")
		if !slices.Contains(imports, "math/rand/v2") {
			continue
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			if use, ok := n.(*ast.SelectorExpr); ok {
				from, _ := use.X.(*ast.Ident)
				global := from != nil && from.Name == "rand" && !slices.Contains(only["rand"], use.Sel.Name)
				assert.Falsef(t, global, "%s uses rand.%s: use seeds.Rand", s.at(n), use.Sel.Name)
			}
			return true
		})
	}
	for dir, uses := range properties {
		assert.Falsef(t, uses && !seeded[dir], "%s uses rapid, and must import test/seeds", dir)
	}
}
