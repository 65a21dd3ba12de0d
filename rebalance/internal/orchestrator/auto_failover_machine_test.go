package orchestrator

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
)

// Each test of testdata/auto_failover is a cluster and what happens to it: a time, a node, and its problem or "up". The result has all
// decisions with their times. Every set of nodes as large as a chain has a vbucket, unless two of them are in the same group.
func TestAutoFailoverDecisions(t *testing.T) {
	datadriven.RunTest(t, "testdata/auto_failover", func(t *testing.T, d *datadriven.TestData) string {
		c := watched{t: t, replicas: 1, groups: 1 << 10, settings: cluster.AutoFailoverSettings{Mode: cluster.AutoFailoverWatch, After: 30, MaxNodes: 1}}
		nodes, length := 5, 100
		for _, arg := range d.CmdArgs {
			value := 0
			if len(arg.Vals) > 0 {
				var err error
				value, err = strconv.Atoi(arg.Vals[0])
				require.NoError(t, err)
			}
			switch arg.Key {
			case "nodes":
				nodes = value
			case "replicas":
				c.replicas = value
			case "groups":
				c.groups = value
			case "max":
				c.settings.MaxNodes = value
			case "for":
				length = value
			case "etcd":
				c.shared = true
			default:
				t.Fatalf("unknown argument %q", arg.Key)
			}
		}
		for i := range nodes {
			c.statuses = append(c.statuses, cluster.NodeStatus{Node: fmt.Sprintf("n%d", i+1), State: cluster.NodeUp})
		}
		return c.watch(strings.Split(strings.TrimSpace(d.Input), "\n"), length)
	})
}

type watched struct {
	t                *testing.T
	replicas, groups int
	shared           bool
	settings         cluster.AutoFailoverSettings
	statuses         []cluster.NodeStatus
	maintenance      bool
	frozen           bool
}

func (c *watched) watch(story []string, length int) string {
	var m autoFailoverMachine
	var told *cluster.AutoFailoverDecision
	var b strings.Builder
	began := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	for second := range length {
		for len(story) > 0 && c.happens(second, story[0]) {
			story = story[1:]
		}
		if c.frozen {
			continue
		}
		f := frame{At: began.Add(time.Duration(second) * time.Second), Maintenance: c.maintenance, HalfIsEnough: c.shared}
		for _, is := range c.statuses {
			f.Members = append(f.Members, is.Node)
		}
		f.Up, f.Down = standing(f.Members, c.statuses, func(node string) bool { return node != "n5" }) // n5 has only replicas
		if nodes := m.see(f, c.settings); nodes != nil {
			m.answered(nodes, c.check(nodes, f.Up))
		}
		if m.decision != told {
			told = m.decision
			switch {
			case told == nil:
				fmt.Fprintf(&b, "%d s: nothing to decide\n", second)
			case told.Refused == "":
				fmt.Fprintf(&b, "%d s: fail over %s\n", second, strings.Join(told.Nodes, " "))
			default:
				fmt.Fprintf(&b, "%d s: not %s: %s\n", second, strings.Join(told.Nodes, " "), told.Refused)
			}
		}
	}
	require.Empty(c.t, story)
	if b.Len() == 0 {
		return "nothing\n"
	}
	return b.String()
}

// happens reports whether the first line of the story is due, and does what it says.
func (c *watched) happens(second int, line string) bool {
	words := strings.Fields(line)
	at, err := strconv.Atoi(words[0])
	require.NoError(c.t, err)
	if at > second {
		return false
	}
	what := words[len(words)-1]
	for _, node := range words[1 : len(words)-1] {
		switch node {
		case "maintenance":
			c.maintenance = what == "on"
			continue
		case "manager":
			c.frozen = what == "frozen"
			continue
		}
		i := slices.IndexFunc(c.statuses, func(is cluster.NodeStatus) bool { return is.Node == node })
		require.GreaterOrEqual(c.t, i, 0, node)
		c.statuses[i].State, c.statuses[i].Problem = cluster.NodeDown, cluster.NodeProblem(what)
		if what == "up" || what == "slow" {
			c.statuses[i].State = cluster.NodeUp
		}
	}
	return true
}

// check stands for that of the failover itself.
func (c *watched) check(nodes, up []string) error {
	var waiting error
	for _, chain := range c.chains(c.replicas + 1) {
		left := lists.Exclude(chain, nodes...)
		switch {
		case len(left) == len(chain):
		case len(left) == 0:
			return &cluster.UnsafeFailover{Nodes: nodes, Lost: map[string][]uint16{"orders": {7}}}
		case len(left) < len(chain)-len(chain)/2:
			return &cluster.UnsafeFailover{Nodes: nodes, Incomplete: map[string][]cluster.PossibleLoss{"orders": {{VBuckets: []uint16{7}}}}}
		case len(lists.Exclude(left, up...)) > 0:
			waiting = &cluster.WaitingForNodes{}
		}
	}
	return errors.Join(waiting)
}

// chains returns all sets of n nodes without two of the same group.
func (c *watched) chains(n int) (all [][]string) {
	var grow func(chain []string, from int)
	grow = func(chain []string, from int) {
		if len(chain) == n {
			all = append(all, slices.Clone(chain))
			return
		}
		for i := from; i < len(c.statuses); i++ {
			if !slices.ContainsFunc(chain, func(node string) bool { return c.group(node) == c.group(c.statuses[i].Node) }) {
				grow(append(chain, c.statuses[i].Node), i+1)
			}
		}
	}
	grow(nil, 0)
	return all
}

func (c *watched) group(node string) int {
	i := slices.IndexFunc(c.statuses, func(is cluster.NodeStatus) bool { return is.Node == node })
	return i % c.groups
}
