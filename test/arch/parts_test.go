package arch

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// partFields returns the names of the exported fields in which one part of the manager has another:
// a pointer to a type of a package that works on nodes, on buckets or on the whole cluster.
func partFields(sources []source) map[string]bool {
	names := map[string]bool{}
	for _, s := range sources {
		for n := range ast.Preorder(s.ast) {
			parts, ok := n.(*ast.StructType)
			if !ok {
				continue
			}
			for _, field := range parts.Fields.List {
				pointee, isPointer := strings.CutPrefix(types.ExprString(field.Type), "*")
				from, _, _ := strings.Cut(pointee, ".")
				isPart := layer("rebalance/internal/"+from) >= layer("rebalance/internal/health")
				for _, name := range field.Names {
					names[name.Name] = names[name.Name] || (isPointer && isPart && name.IsExported())
				}
			}
		}
	}
	return names
}

// A part that uses another has a field for it, so that cluster_parts.go shows all dependencies.
func TestNoPartReachesThroughAnother(t *testing.T) {
	sources := slices.DeleteFunc(goFiles(t), func(s source) bool { return s.test || !within(s.dir, "rebalance/internal") })
	isPart := partFields(sources)
	assert.True(t, isPart["Planner"] && isPart["Health"])
	for _, s := range sources {
		methods := map[ast.Expr]bool{} // a method may have the same name as a field elsewhere
		for n := range ast.Preorder(s.ast) {
			if call, ok := n.(*ast.CallExpr); ok {
				methods[call.Fun] = true
			}
			if outer, ok := n.(*ast.SelectorExpr); ok && isPart[outer.Sel.Name] && !methods[outer] {
				inner, ok := outer.X.(*ast.SelectorExpr)
				reaches := ok && isPart[inner.Sel.Name] && inner.Sel.Name != outer.Sel.Name // catalog.Buckets embeds store.Buckets
				assert.Falsef(t, reaches, "%s: %s reaches through a part", s.at(n), types.ExprString(outer))
			}
		}
	}
}
