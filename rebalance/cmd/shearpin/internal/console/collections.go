package console

import (
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Collections prints a bucket's collections, and its empty scopes.
func (c *Console) Collections(scopes []cluster.Scope) {
	rows := [][]string{{"COLLECTION", "MAX TTL"}}
	for _, scope := range scopes {
		if len(scope.Collections) == 0 {
			rows = append(rows, []string{scope.Name + " (empty scope)", "-"})
		}
		for _, collection := range scope.Collections {
			limit, isWord := map[int64]string{0: "bucket", -1: "none"}[collection.MaxTTL]
			if !isWord {
				limit = fmt.Sprint(collection.MaxTTL, "s")
			}
			rows = append(rows, []string{collection.Name, limit})
		}
	}
	c.printFittedTable(rows)
}
