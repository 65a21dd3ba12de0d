package conditions

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestEverythingBlocksPermissionUnlessItIsExcused(t *testing.T) {
	type bucket = cluster.BucketStatus
	type status = cluster.Status
	warn := func(node string, kind cluster.WarningKind) func(*status, *bucket) {
		return func(s *status, _ *bucket) { s.Warnings = []cluster.NodeWarning{{Node: node, Kind: kind}} }
	}
	problem := func(nodes ...string) func(*status, *bucket) {
		return func(_ *status, b *bucket) { // the text must not matter
			b.Problems, b.ProblemDetails = []string{"on n1"}, []cluster.HealthProblem{{Kind: "new", Nodes: nodes, Text: "on n1"}}
		}
	}
	lockedOut := func(kinds map[string]cluster.ProblemKind) func(*status, *bucket) {
		return func(s *status, _ *bucket) {
			for node, kind := range kinds {
				s.ClientProblems = append(s.ClientProblems, cluster.HealthProblem{Kind: kind, Nodes: strings.Fields(node)})
			}
		}
	}
	type kinds = map[string]cluster.ProblemKind
	const certificate, traffic = cluster.ProblemCertificate, cluster.ProblemTraffic
	unreadable := func(node string) func(*status, *bucket) {
		return func(_ *status, b *bucket) {
			b.Comparison = &cluster.Comparison{Unreadable: []cluster.UnreadableCopy{{Node: node}}}
		}
	}
	fewFiles := func(s *status, _ *bucket) {
		s.Warnings = []cluster.NodeWarning{{Node: "n0", Kind: cluster.WarningConfiguration, Subkind: cluster.WarningOpenFiles}}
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
		"a new problem":         {problem(), "xxx"},
		"a problem of n10":      {problem("n10"), "xxx"},
		"a shared problem":      {problem("n1", "n10"), "xxx"},
		"a problem of its copy": {problem("n1"), "---"},
		"clients can't use n0":  {lockedOut(kinds{"n0": certificate}), "xxx"},
		"clients can't use it":  {lockedOut(kinds{"n1": certificate}), "---"},
		"all have expired":      {lockedOut(kinds{"n0": certificate, "n1": certificate, "": certificate}), "---"},
		"it has left for its reboot": {func(s *status, b *bucket) { // the port of a failed-over node isn't checked
			lockedOut(kinds{"n0": certificate, "n10": certificate})(s, b)
			s.Members[1].Membership = cluster.FailedOver
		}, "---"},
		"n0 has another cause": {lockedOut(kinds{"n0": traffic, "n1": certificate}), "xxx"},
		"the management port":  {lockedOut(kinds{"": cluster.ProblemManagement}), "xxx"},
		"an expiry ahead":      {warn("n0", cluster.WarningCertificate), "---"},
		"no route to n0":       {warn("n0", cluster.WarningUnchecked), "---"},
		"a slow disk":          {warn("n0", cluster.WarningUnpersisted), "---"},
		"a stopped flusher":    {func(s *status, _ *bucket) { s.Nodes[0].Problem = cluster.NodeNotPersisting }, "xxx"},
		"an unreadable copy":   {unreadable("n0"), "xxx"},
		"its own damaged file": {unreadable("n1"), "---"},
		"copies that differ":   {differ, "xxx"},
		"an old loss":          {func(_ *status, b *bucket) { b.Losses = make([]cluster.PossibleLoss, 1) }, "---"},
		"a lagging replica":    {func(_ *status, b *bucket) { b.Map.OutOfSync = 1 }, "xx-"},
		"an imbalance":         {func(_ *status, b *bucket) { b.Map.Moving = 1 }, "x--"},
		"too few nodes":        {func(_ *status, b *bucket) { b.Replicas, b.Map.Short, b.Map.Moving = 3, 4, 4 }, "---"},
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
