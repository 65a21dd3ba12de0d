package conditions

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/openfiles"
)

func TestEverythingBlocksPermissionUnlessItIsExcused(t *testing.T) {
	type bucket = cluster.BucketStatus
	type status = cluster.Status
	warn := func(node string, kind cluster.WarningKind) func(*status, *bucket) {
		return func(s *status, _ *bucket) { s.Warnings = []cluster.NodeWarning{{Node: node, Kind: kind}} }
	}
	problem := func(text string) func(*status, *bucket) {
		return func(_ *status, b *bucket) { b.Problems = []string{text} }
	}
	unreadable := func(node string) func(*status, *bucket) {
		return func(_ *status, b *bucket) {
			b.Comparison = &cluster.Comparison{Unreadable: []cluster.UnreadableCopy{{Node: node}}}
		}
	}
	fewFiles := func(s *status, _ *bucket) {
		s.Warnings = []cluster.NodeWarning{{Node: "n0", Kind: cluster.WarningConfiguration, Text: openfiles.Advice}}
	}
	differ := func(_ *status, b *bucket) {
		b.Comparison = &cluster.Comparison{Differences: make([]cluster.DifferingCopies, 1)}
	}
	// The letters say whether n1 is blocked when it is in place, when it is out, and in its
	// handover.
	for name, test := range map[string]struct {
		change func(*status, *bucket)
		want   string
	}{
		"nothing":               {func(*status, *bucket) {}, "---"},
		"a slow node":           {func(s *status, _ *bucket) { s.Nodes[0].Problem = cluster.NodeSlow }, "xxx"},
		"its own problem":       {func(s *status, b *bucket) { s.Nodes[1].Problem, b.Map.OutOfSync = cluster.NodeFull, 1 }, "---"},
		"a failed-over node":    {func(s *status, _ *bucket) { s.Members[0].Membership = cluster.FailedOver }, "xxx"},
		"its own failover":      {func(s *status, _ *bucket) { s.Members[1].Membership = cluster.FailedOver }, "---"},
		"a new warning":         {warn("n0", "new"), "xxx"},
		"a refused file":        {warn("n0", cluster.WarningConfiguration), "xxx"},
		"few open files":        {fewFiles, "---"},
		"its own warning":       {warn("n1", "new"), "---"},
		"an old engine":         {warn("n0", cluster.WarningEngine), "---"},
		"a new problem":         {problem("the manifests are in conflict"), "xxx"},
		"a problem of n10":      {problem("tombstones fill its memory on n10"), "xxx"},
		"a shared problem":      {problem("tombstones fill its memory on n1, n10"), "xxx"},
		"a problem of its copy": {problem("tombstones fill its memory on n1, where they last 1h"), "---"},
		"an unreadable copy":    {unreadable("n0"), "xxx"},
		"its own damaged file":  {unreadable("n1"), "---"},
		"copies that differ":    {differ, "xxx"},
		"an old loss":           {func(_ *status, b *bucket) { b.Losses = make([]cluster.PossibleLoss, 1) }, "---"},
		"a lagging replica":     {func(_ *status, b *bucket) { b.Map.OutOfSync = 1 }, "xx-"},
		"an imbalance":          {func(_ *status, b *bucket) { b.Map.Moving = 1 }, "x--"},
		"too few nodes":         {func(_ *status, b *bucket) { b.Replicas, b.Map.Short, b.Map.Moving = 3, 4, 4 }, "---"},
	} {
		s, b := status{State: cluster.Idle}, bucket{Name: "orders", Replicas: 1, Checked: time.Unix(1, 0)}
		for _, node := range []string{"n0", "n1", "n10"} {
			s.Members = append(s.Members, cluster.Member{Node: cluster.Node{Name: node}, Membership: cluster.Active})
			s.Nodes = append(s.Nodes, cluster.NodeStatus{Node: node, State: cluster.NodeUp})
		}
		test.change(&s, &b)
		s.Buckets = []bucket{b}
		before, got := Unmet(s, cluster.Settled), ""
		for _, c := range []Caller{{Node: "n1"}, {Node: "n1", IsOut: true}, {Node: "n1", HasBegun: true}} {
			got += map[bool]string{true: "x", false: "-"}[len(Obstacles(s, c)) > 0]
		}
		assert.Equal(t, test.want, got, name)
		assert.Equal(t, before, Unmet(s, cluster.Settled), "%s: other callers share the status", name)
	}
}
