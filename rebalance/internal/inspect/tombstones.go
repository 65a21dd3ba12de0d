package inspect

import (
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/store"
)

// tombstoneProblems reports the servers on which an ephemeral bucket has little room for documents,
// because its memory is full of tombstones, or of the prepares of durable writes. The engine keeps
// both for as long as the bucket's tombstone age says.
func (in *Inspector) tombstoneProblems(doc store.BucketDoc) (problems []cluster.HealthProblem) {
	check := func(isFull func(health.Memory) bool, format string) {
		full := slices.DeleteFunc(slices.Clone(doc.Servers), func(node string) bool {
			return in.Health.Node(node).State != cluster.NodeUp || !isFull(in.Health.Memory(node, doc.Name))
		})
		if len(full) == 0 {
			return
		}
		lasts := "an unlimited time"
		if age := in.Health.Memory(full[0], doc.Name).Ephemeral.TombstoneAge; age >= 0 {
			lasts = age.String()
		}
		text := fmt.Sprintf(format, strings.Join(full, ", "), lasts) + ". Lower its tombstone age, or raise its quota"
		problems = append(problems, cluster.HealthProblem{Kind: cluster.ProblemTombstones, Nodes: full, Text: text})
	}
	check(health.Memory.IsFullOfTombstones, "tombstones fill its memory on %s, where they last %s")
	if problems == nil {
		check(health.Memory.IsFullOfPrepares, "durable writes fill its memory on %s, where they can't be evicted for %s")
	}
	return problems
}
