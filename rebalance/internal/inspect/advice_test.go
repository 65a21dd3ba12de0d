package inspect

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Otherwise the failover would be refused, or lose documents that starting the node
// would bring back.
func TestAFailoverIsOnlyAdvisedIfAnotherNodeHasACopy(t *testing.T) {
	docs := []store.BucketDoc{
		{Name: "orders", Map: vbmap.Map{{"n0", "n1"}, {"n1", "n2"}, {"n2", "n3"}, {"n3", "n0"}}},
		{Name: "carts", Map: vbmap.Map{{"n4", ""}, {"", ""}}},
	}
	for _, c := range []struct {
		down map[string]cluster.NodeProblem
		want []cluster.Remedy
	}{
		{nil, nil},
		{map[string]cluster.NodeProblem{"n1": cluster.NodeLogin}, nil},
		{map[string]cluster.NodeProblem{"n5": cluster.NodeRefused}, nil},
		{
			map[string]cluster.NodeProblem{"n1": cluster.NodeFrozen, "n3": cluster.NodeRefused},
			[]cluster.Remedy{
				{Text: "Start n1 and n3 again. If that takes too long, fail over to the replicas", Command: "shearpin failover n1 n3"},
			},
		},
		{map[string]cluster.NodeProblem{"n4": cluster.NodeRefused}, []cluster.Remedy{
			{Text: `Start n4: no other node has a copy of vb 0 of "carts"`},
		}},
		{
			map[string]cluster.NodeProblem{"n0": cluster.NodeRefused, "n2": cluster.NodeUnreachable, "n4": cluster.NodeRefused},
			[]cluster.Remedy{
				{Text: `Start n4: no other node has a copy of vb 0 of "carts"`},
				{Text: "Start n0 and n2 again. If that takes too long, fail over to the replicas", Command: "shearpin failover n0 n2"},
			},
		},
		{
			map[string]cluster.NodeProblem{
				"n0": cluster.NodeRefused, "n1": cluster.NodeRefused, "n2": cluster.NodeRefused, "n3": cluster.NodeRefused,
			},
			[]cluster.Remedy{{Text: `Start n0, n1, n2 and n3: no other node has a copy of 4 vbuckets (0-3) of "orders"`}},
		},
		{ // n3 could go
			map[string]cluster.NodeProblem{"n1": cluster.NodeRefused, "n2": cluster.NodeRefused, "n3": cluster.NodeRefused},
			[]cluster.Remedy{{Text: `Start n1, n2 and n3: no other node has a copy of 2 vbuckets (1-2) of "orders"`}},
		},
	} {
		var members []cluster.Member
		var statuses []cluster.NodeStatus
		for _, name := range []string{"n0", "n1", "n2", "n3", "n4", "n5"} {
			members = append(members, cluster.Member{Name: name, Membership: cluster.Active})
			status := cluster.NodeStatus{Node: name, State: cluster.NodeUp}
			if problem := c.down[name]; problem != "" {
				status.State, status.Problem = cluster.NodeDown, problem
			}
			statuses = append(statuses, status)
		}
		ways, unsafe, err := adviceForNodesDown(docs, members, statuses, nil, func(nodes []string) (*cluster.UnsafeFailover, error) {
			return withoutCopies(docs, nodes), nil
		})
		require.NoError(t, err)
		if unsafe != nil {
			c.want = append(c.want, problems.Remedy(cluster.ProblemOutage, advice.NeededNodesLost(unsafe.Nodes)))
		}
		for i := range c.want {
			c.want[i].Kind = cluster.ProblemOutage
		}
		assert.Equal(t, c.want, ways, "%v", c.down)
		assert.Equal(t, len(c.want) > 0 && c.want[0].Command == "", unsafe != nil, "for programs")
	}
}

func TestFailoverFromPossiblyServingNodeToSlowNodeIsNotAdvised(t *testing.T) {
	docs := []store.BucketDoc{{Name: "orders", Map: vbmap.Map{{"n0", "n1"}, {"n2", "n0"}}}}
	advised := func(problem cluster.NodeProblem, unpolled string) cluster.Remedy {
		return startOrFailOver(docs, []cluster.NodeStatus{{Node: "n0", State: cluster.NodeDown, Problem: problem}},
			[]string{"n0"}, []string{unpolled})
	}
	assert.Equal(t, "Start n0: a failover may not complete until the manager's connection to n1 works again",
		advised(cluster.NodeFrozen, "n1").String())
	assert.Equal(t, "shearpin failover n0", advised(cluster.NodeFrozen, "n2").Command, "n2 takes nothing over")
	assert.Equal(t, "shearpin failover n0", advised(cluster.NodeRefused, "n1").Command, "n0 serves nothing")
}

// A rebalance is only advised if it would build replicas.
func TestTheStatusAdvisesTheNextStepAfterAFailover(t *testing.T) {
	whole, short, lost := vbmap.Map{{"n0", "n1"}}, vbmap.Map{{"n0", ""}}, vbmap.Map{{"", ""}, {"n0", ""}}
	for name, c := range map[string]struct {
		chains vbmap.Map
		active []string
		failed cluster.NodeState // n9, which was failed over; none if empty
		held   bool
		want   string
	}{
		"nothing is missing":                  {whole, []string{"n0", "n1"}, "", false, ""},
		"the node is still down":              {whole, []string{"n0", "n1"}, cluster.NodeDown, false, ""},
		"the node is up again":                {whole, []string{"n0", "n1"}, cluster.NodeUp, true, "shearpin add-back n9"},
		"it is up, and replicas are missing":  {short, []string{"n0", "n1"}, cluster.NodeUp, false, "shearpin add-back n9"},
		"replicas are missing":                {short, []string{"n0", "n1"}, cluster.NodeDown, false, "shearpin rebalance"},
		"a vbucket is held":                   {short, []string{"n0", "n1"}, cluster.NodeDown, true, ""},
		"there is no node for them":           {short, []string{"n0"}, "", false, "shearpin nodes add NAME=HOST:PORT"},
		"there is none but the one that went": {short, []string{"n0"}, cluster.NodeDown, false, "shearpin add-back n9"},
		"a rebalance would be refused":        {lost, []string{"n0", "n1"}, "", true, ""},
		"the node was added back":             {lost, []string{"n0", "n1", "n2"}, "", true, "shearpin rebalance"},
		"its failover is incomplete": {
			vbmap.Map{{"n9", "n0"}}, []string{"n0", "n1"}, cluster.NodeUp, false, "shearpin add-back n9shearpin failover n9",
		},
		"it may be up": {vbmap.Map{{"n9", "n0"}}, []string{"n0", "n1"}, cluster.NodeUnknown, false, ""},
		"the node may have what is lost": {
			lost, []string{"n0", "n1"}, cluster.NodeDown, true, "shearpin add-back n9shearpin rebalance --allow-loss",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var members []cluster.Member
			var statuses []cluster.NodeStatus
			for _, node := range c.active {
				members = append(members, cluster.Member{Name: node, Membership: cluster.Active})
				statuses = append(statuses, cluster.NodeStatus{Node: node, State: cluster.NodeUp})
			}
			if c.failed != "" {
				members = append(members, cluster.Member{Name: "n9", Membership: cluster.FailedOver})
				statuses = append(statuses, cluster.NodeStatus{Node: "n9", State: c.failed})
			}
			got := ""
			docs := []store.BucketDoc{{Name: "orders", Replicas: 1, Map: c.chains, Servers: []string{"n0", "n1"}}}
			for _, way := range adviceForMissingCopies(docs, members, statuses, c.held, func(string) bool { return true }) {
				got += way.Command
			}
			assert.Equal(t, c.want, got)
		})
	}
}

// The failover would be refused, because the restarting node may have the only other copy.
func TestNoRepeatedFailoverIsAdvisedWhileASurvivorRestarts(t *testing.T) {
	members := []cluster.Member{
		{Name: "n0", Membership: cluster.Active}, {Name: "n9", Membership: cluster.FailedOver},
	}
	statuses := []cluster.NodeStatus{
		{Node: "n0", State: cluster.NodeDown, Problem: cluster.NodeNoBucket}, {Node: "n9", State: cluster.NodeUp},
	}
	docs := []store.BucketDoc{{Name: "orders", Replicas: 1, Map: vbmap.Map{{"n9", "n0"}}, Servers: []string{"n0", "n9"}}}
	ways := adviceForMissingCopies(docs, members, statuses, false, func(string) bool { return true })
	require.Len(t, ways, 1)
	assert.Equal(t, "shearpin add-back n9", ways[0].Command)
}

func TestNoRebalanceIsAdvisedWhileABucketWaitsForAFullDisk(t *testing.T) {
	members := []cluster.Member{{Name: "n9", Membership: cluster.FailedOver}}
	for _, node := range []string{"n0", "n1"} {
		members = append(members, cluster.Member{Name: node, Membership: cluster.Active})
	}
	statuses := []cluster.NodeStatus{{Node: "n9", State: cluster.NodeUp, Problem: cluster.NodeFull}}
	docs := []store.BucketDoc{{Replicas: 1, Map: vbmap.Map{{"n9", ""}}, Servers: []string{"n0", "n1", "n9"}}}
	ways := adviceForMissingCopies(docs, members, statuses, false, func(string) bool { return false })
	require.Len(t, ways, 1)
	assert.Contains(t, ways[0].Text, "Free up space on the disk of n9")
}

func TestAddBackIsNotAdvisedForANodeWithAFullDisk(t *testing.T) {
	for want, active := range map[string][]string{"shearpin rebalance": {"n0", "n1"}, "shearpin nodes add NAME=HOST:PORT": {"n0"}} {
		members := []cluster.Member{{Name: "n9", Membership: cluster.FailedOver}}
		for _, node := range active {
			members = append(members, cluster.Member{Name: node, Membership: cluster.Active})
		}
		statuses := []cluster.NodeStatus{{Node: "n9", State: cluster.NodeUp, Problem: cluster.NodeFull}}
		ways := adviceForMissingCopies([]store.BucketDoc{{Replicas: 1, Map: vbmap.Map{{"n0", ""}}}}, members, statuses, false, nil)
		require.Len(t, ways, 2)
		assert.Equal(t, want, ways[0].Command)
		assert.Equal(t, cluster.Remedy{
			Text: "Free up space on the disk of n9, or repair or replace the disk. Don't add the node back before that",
			Kind: cluster.ProblemFailedOver, Node: "n9",
		}, ways[1])
	}
}

// withoutCopies returns the vbuckets that have no copy outside nodes, or nil.
func withoutCopies(docs []store.BucketDoc, nodes []string) *cluster.UnsafeFailover {
	lost := map[string][]uint16{}
	for _, doc := range docs {
		for vb, chain := range doc.Map {
			if chain.Active() != vbmap.Undefined && len(lists.Exclude(chain, nodes...)) == 0 {
				lost[doc.Name] = append(lost[doc.Name], uint16(vb))
			}
		}
	}
	if len(lost) == 0 {
		return nil
	}
	return &cluster.UnsafeFailover{Nodes: nodes, Lost: lost}
}
