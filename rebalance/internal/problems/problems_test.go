package problems

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// withNodeDown returns the status of a cluster in which n1 is down, and n0 has a wrong clock.
func withNodeDown(advice ...cluster.Remedy) cluster.Status {
	return cluster.Status{
		State: cluster.Idle, Advice: advice,
		Members: []cluster.Member{{Name: "n0", Membership: cluster.Active}, {Name: "n1", Membership: cluster.Active}},
		Nodes: []cluster.NodeStatus{
			{Node: "n0", State: cluster.NodeUp, Problem: cluster.NodeWrongClock},
			{Node: "n1", State: cluster.NodeDown, Problem: cluster.NodeRefused},
		},
		Buckets: []cluster.BucketStatus{{
			Name: "orders", Checked: time.Unix(1, 0), Map: cluster.MapSummary{Nodes: map[string]cluster.CopyCount{"n1": {Active: 2}}},
		}},
	}
}

func TestEachProblemHasOnlyItsOwnRemedies(t *testing.T) {
	start := cluster.Remedy{Kind: cluster.ProblemOutage, Text: "start n1"}
	clock := cluster.Remedy{Kind: cluster.ProblemNode, Node: "n0", Text: "set the clock"}
	restart := cluster.Remedy{Kind: cluster.ProblemRollingRestart, Text: "continue the restart"}
	type row struct {
		kind     cluster.ProblemKind
		level    cluster.ProblemLevel
		prevents cluster.Condition
		nodes    []string
		remedies []cluster.Remedy
	}
	var rows []row
	for _, p := range Of(withNodeDown(start, clock, restart), time.Time{}).Public() {
		rows = append(rows, row{p.Kind, p.Level, p.Prevents, p.Nodes, p.Remedies})
	}
	assert.Equal(t, []row{
		{cluster.ProblemOutage, cluster.LevelCritical, "", []string{"n1"}, []cluster.Remedy{start}},
		{cluster.ProblemNode, cluster.LevelWarning, cluster.Healthy, []string{"n0"}, []cluster.Remedy{clock}},
		{cluster.ProblemNode, cluster.LevelCritical, cluster.Healthy, []string{"n1"}, []cluster.Remedy{start}},
		{cluster.ProblemNoActive, cluster.LevelCritical, cluster.Healthy, nil, []cluster.Remedy{start}},
		{cluster.ProblemBackup, cluster.LevelNote, "", nil, nil},
		{cluster.ProblemRollingRestart, cluster.LevelNote, "", nil, []cluster.Remedy{restart}},
	}, rows)
}

// A manager with release 1.4 sends advice without kinds.
func TestAnOlderManagersStatusShowsTheSameProblemsAndItsAdvice(t *testing.T) {
	old := withNodeDown(cluster.Remedy{Text: "start n1"})
	all := Of(old, time.Time{})
	require.Equal(t, Of(withNodeDown(), time.Time{}).Summary(), all.Summary())
	assert.Len(t, all.Summary().Only(cluster.ProblemOutage, cluster.ProblemNode), 3)
	assert.Equal(t, old.Advice, all.Advice(old.Advice))
}
