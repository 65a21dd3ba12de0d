package arch

import (
	"go/ast"
	"go/token"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

// advised matches a command in a text, or a placeholder for one.
var advised = regexp.MustCompile(`\bshearpin (%s|[a-z]+)`)

// notAdvised are texts that only look like advice: the command's own help, a file's origin, and a
// name in certificates.
var notAdvised = []string{"shearpin %s", "shearpin at", "shearpin managers"}

// plans are the files whose commands are run or recorded, not advised.
var plans = regexp.MustCompile(`/layout/(deploy/\w+|history)\.go$`)

// All advice is in one place, where it can be read in one go, and where its test finds it.
func TestAllCommandAdviceIsDefinedInOnePlace(t *testing.T) {
	for _, s := range goFiles(t) {
		if s.test || !within(s.dir, "rebalance") || s.dir == "rebalance/internal/advice" || plans.MatchString(s.file) {
			continue
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.Field:
				return n.Tag == nil // the help of a flag
			case *ast.BasicLit:
				if found := advised.FindString(n.Value); n.Kind == token.STRING && found != "" {
					assert.Truef(t, slices.Contains(notAdvised, found),
						"%s advises %q: that belongs to rebalance/internal/advice", s.at(n), found)
				}
			}
			return true
		})
	}
}
