package arch

import (
	"go/ast"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestEachPublicPackageHasAnExample(t *testing.T) {
	examples := map[string]bool{}
	for _, s := range goFiles(t) {
		if within(s.dir, "test") || within(s.dir, "rebalance/cmd") || strings.Contains(s.dir, "/internal") {
			continue
		}
		found := examples[s.dir]
		for _, d := range s.ast.Decls {
			f, ok := d.(*ast.FuncDecl)
			found = found || (ok && s.test && strings.HasPrefix(f.Name.Name, "Example"))
		}
		examples[s.dir] = found
	}
	assert.Contains(t, examples, "rebalance")
	for dir, found := range examples {
		assert.True(t, found, "%s has no example", dir)
	}
}
