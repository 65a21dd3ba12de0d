package arch

import (
	"go/ast"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

// rawWriters may write any key of a store, because they handle whole stores, or keys that are
// history.
var rawWriters = []string{
	"rebalance/internal/record/record.go",
	"rebalance/internal/catalog/guarded_store.go", "rebalance/internal/catalog/settling.go",
	"rebalance/store/backup.go", "rebalance/store/migrations.go", "rebalance/store/storetest/storetest.go",
}

// Package record only writes the keys in its table, which says what happens to each record if the
// store goes back in time.
func TestEveryRecordIsWrittenThroughTheTable(t *testing.T) {
	for _, s := range goFiles(t) {
		if s.test || !within(s.dir, "rebalance") || slices.Contains(rawWriters, s.file) {
			continue
		}
		for n := range ast.Preorder(s.ast) {
			if method, ok := n.(*ast.SelectorExpr); ok {
				assert.NotEqualf(t, "CompareAndSet", method.Sel.Name, "%s: add a row to record/table.go, and use record.At", s.at(n))
			}
		}
	}
}
