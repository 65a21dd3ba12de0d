package inspect

import (
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

// tombstoneProblems says on which servers the tombstones of a bucket leave little room for
// documents.
func (in *Inspector) tombstoneProblems(doc store.BucketDoc) []string {
	full := slices.DeleteFunc(slices.Clone(doc.Servers), func(node string) bool {
		return in.Health.Node(node).State != cluster.NodeUp || !in.Health.Memory(node, doc.Name).IsFullOfTombstones()
	})
	if len(full) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("tombstones fill its memory on %s, where they last %v. Lower its tombstone age, or raise its quota",
		strings.Join(full, ", "), in.Health.Memory(full[0], doc.Name).Ephemeral.TombstoneAge)}
}
