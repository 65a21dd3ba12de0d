package settings

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestIneffectiveSettingsCauseWarning(t *testing.T) {
	type given = cluster.AutoFailoverSettings
	replicas := func(a, b int) map[string]int { return map[string]int{"a": a, "b": b} }
	for name, c := range map[string]struct {
		given given
		shape Shape
		want  string
	}{
		"three nodes":               {given{}, Shape{Nodes: 3, Replicas: replicas(1, 1)}, `^$`},
		"off":                       {given{Mode: cluster.AutoFailoverOff}, Shape{Nodes: 2}, `^$`},
		"one node":                  {given{}, Shape{Nodes: 1, Shared: true}, `^mode: .*never act with a single node$`},
		"two nodes":                 {given{After: 1}, Shape{Nodes: 2}, `^mode: .*never act with 2 nodes.*$`},
		"the watch of two nodes":    {given{Mode: cluster.AutoFailoverWatch}, Shape{Nodes: 2}, `^mode: `},
		"two nodes and etcd":        {given{}, Shape{Nodes: 2, Shared: true, Replicas: replicas(1, 1)}, `^$`},
		"a bucket without replicas": {given{}, Shape{Nodes: 5, Replicas: replicas(1, 0)}, `^mode: .*bucket "b".*$`},
		"and one that fails over":   {given{After: 2}, Shape{Nodes: 5, Replicas: replicas(1, 0)}, `^mode: .*bucket "b".*\nafter: .*$`},
		"a manager beside a node":   {given{}, Shape{Nodes: 3, ManagerOn: "n0"}, `^mode: .*machine of n0.*$`},
		"a short delay":             {given{After: 2}, Shape{Nodes: 3}, `^after: a delay of 2s .* takes 5s .*$`},
		"a short limits.frozen":     {given{After: 2}, Shape{Nodes: 3, Frozen: 2 * time.Second}, `^$`},
		"two of three":              {given{MaxNodes: 2}, Shape{Nodes: 3}, `^max_nodes: .*no more than 1 .*3 nodes$`},
		"two of four":               {given{MaxNodes: 2}, Shape{Nodes: 4, Replicas: replicas(1, 1)}, `^$`},
		"two without a rebuild": {
			given{MaxNodes: 2, RebuildAfter: cluster.Never},
			Shape{Nodes: 6, Replicas: replicas(1, 2)},
			`^max_nodes: .*no more than 1 .*not rebuilt.*$`,
		},
		"a group without a rebuild": {
			given{MaxNodes: 2, RebuildAfter: cluster.Never}, Shape{Nodes: 6, Grouped: true, Replicas: replicas(1, 2)}, `^$`,
		},
		"copies on all nodes":       {given{}, Shape{Nodes: 3, Replicas: replicas(2, 2)}, `^$`},
		"one bucket can be rebuilt": {given{}, Shape{Nodes: 3, Replicas: replicas(1, 2)}, `^$`},
	} {
		var lines []string
		for _, w := range AutoFailoverWarnings(MergeAutoFailover(c.given, given{Mode: cluster.AutoFailoverOn}), c.shape) {
			lines = append(lines, w.Key+": "+w.Text)
		}
		assert.Regexp(t, c.want, strings.Join(lines, "\n"), name)
	}
}
