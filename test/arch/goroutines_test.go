package arch

import (
	"go/ast"
	"go/types"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// ownsGoroutines reports whether a file may start goroutines without package task. Package actors
// turns their panics into exit reasons. The command, and the embedded node that stands in for an
// engine, should crash like any other program.
func ownsGoroutines(s source) bool {
	exempt := []string{"actors", "rebalance/cmd", "dcp/kvnode", "test", "rebalance/store/storetest"}
	return s.test || slices.ContainsFunc(exempt, func(dir string) bool { return within(s.dir, dir) })
}

// safeCallbacks are the functions that an AfterFunc may call, although its goroutine has no owner.
var safeCallbacks = []string{
	// These recover panics.
	"task.Guard", "kv.Abort", "interrupt", "m.unregister", "others", "ht.expiring.Go",
	// These end a context or a wait.
	"cancel", "s.cancel", "a.sources.cancel", "close", "done", "end", "giveUp", "m.endRenewals", "l.lose", "o.signal", "p.beginStep",
	"time.AfterFunc", "top.Exit",
	// These only update a map.
	"c.holds.add", "system.ProcessRegistry.Remove",
}

// A panic in a goroutine without an owner would end the program that embeds the library.
func TestEveryGoroutineOfTheLibraryHasAnOwner(t *testing.T) {
	unowned := regexp.MustCompile(`^sync\.WaitGroup$|\.handling\.Go$|\.DoChan$`)
	sources := slices.DeleteFunc(slices.Clone(goFiles(t)), ownsGoroutines)
	for _, s := range sources {
		assert.NotContains(t, s.imports(), "golang.org/x/sync/errgroup", "%s: use task.ErrGroup", s.file)
		ast.Inspect(s.ast, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.GoStmt:
				assert.Fail(t, "use task.Start or task.Group", s.at(n))
			case *ast.Field: // a field with this name only counts calls that are in progress
				return len(n.Names) != 1 || n.Names[0].Name != "handling"
			case *ast.SelectorExpr:
				assert.NotRegexp(t, unowned, types.ExprString(n), "%s: use task.Group", s.at(n))
			case *ast.CallExpr:
				if strings.HasSuffix(types.ExprString(n.Fun), ".AfterFunc") {
					assert.Subset(t, safeCallbacks, calledBy(n.Args[1]), "%s: use task.Guard in the callback", s.at(n))
				}
			}
			return true
		})
	}
}

// calledBy lists the outermost calls in a callback, or the callback itself if it is only a name.
func calledBy(callback ast.Expr) (names []string) {
	ast.Inspect(callback, func(n ast.Node) bool {
		call, ok := n.(*ast.CallExpr)
		if ok {
			names = append(names, types.ExprString(call.Fun))
		}
		return !ok
	})
	if names == nil {
		return []string{types.ExprString(callback)}
	}
	return names
}
