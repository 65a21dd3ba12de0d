package arch

import (
	"go/ast"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// All access to a KV engine goes through commands. Only the code that executes them has
// connections, and only agents set the states of vbuckets.
func TestOnlyAgentsReachEngines(t *testing.T) {
	for _, s := range goFiles(t) {
		if s.test || !within(s.dir, "rebalance") || within(s.dir, "rebalance/internal/bucketworker") ||
			within(s.dir, "rebalance/internal/remote") ||
			s.dir == "rebalance/internal/guardrail" || // it runs next to the bucket workers
			s.dir == "rebalance/internal/enginecmd" ||
			s.dir == "rebalance/internal/engineconn" {
			continue
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			if n, ok := n.(*ast.SelectorExpr); ok {
				of, _ := n.X.(*ast.Ident)
				connects := of != nil && of.Name == "engineconn" && (n.Sel.Name == "KV" || n.Sel.Name == "Dial")
				assert.Falsef(t, connects || n.Sel.Name == "SetVBucket", "%s uses %s: send a command instead", s.at(n), n.Sel.Name)
			}
			return true
		})
	}
}

// askedBy maps each check on a node to the only files that may call it. All other code asks the
// guard of package nodes. It also lists the calls that bypass the guard.
var askedBy = map[string][]string{
	"engines.problem":  {"rebalance/internal/nodes/guard.go"},
	"staleness.fact":   {"rebalance/internal/nodes/guard.go"},
	"eraser.Check":     {"rebalance/internal/nodes/guard.go", "rebalance/internal/nodes/staleness.go"},
	"engines.LastSeen": {"rebalance/internal/nodeadmin/engine_check.go"},
	"nodes.Adopt":      {"rebalance/internal/bucketadmin/adopt.go"},
	"nodes.Publish":    {"rebalance/cluster_parts.go"},
	"commands.Send":    {"rebalance/cluster_parts.go"},
}

func TestOnlyTheGateDecidesWhetherANodeMayBeTouched(t *testing.T) {
	found := map[string]bool{}
	for _, s := range goFiles(t) {
		if s.test {
			continue
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			selector, ok := n.(*ast.SelectorExpr)
			if !ok {
				return true
			}
			of := ""
			switch x := selector.X.(type) {
			case *ast.Ident:
				of = x.Name
			case *ast.SelectorExpr:
				of = x.Sel.Name
			}
			what := strings.ToLower(of) + "." + selector.Sel.Name // the field may be exported or not
			if files, limited := askedBy[what]; limited {
				found[what] = true
				assert.Truef(t, slices.Contains(files, s.file), "%s uses %s: ask nodes.Guard", s.at(n), what)
			}
			return true
		})
	}
	assert.Len(t, found, len(askedBy), "a name is no longer used: %v", found)
}
