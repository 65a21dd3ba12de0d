package vbmap

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/test/long"
)

// inGroups returns n nodes, distributed over the groups in turn.
func inGroups(n, groups int) []Node {
	nodes := make([]Node, n)
	for i := range nodes {
		nodes[i] = Node{Name: fmt.Sprintf("n%04d", i), Group: fmt.Sprint("group ", i%groups)}
	}
	return nodes
}

// However large a cluster is, the nodes of a group have equal numbers of replicas, and those of
// different groups differ only as much as the sizes of the groups require.
func TestReplicasAreEvenInClustersOfAnySize(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for _, test := range []struct{ vbuckets, nodes, groups, replicas, apart int }{
		{64, 9, 2, 1, 4}, {4096, 63, 3, 2, 1}, {4096, 65, 3, 2, 10}, {16384, 17, 3, 2, 547}, {2048, 200, 4, 3, 1},
	} {
		if !long.Enabled && test.vbuckets*test.nodes > 4096*63 {
			continue
		}
		t.Run(fmt.Sprintf("%+v", test), func(t *testing.T) {
			t.Parallel()
			p := Params{VBuckets: test.vbuckets, Replicas: test.replicas, Nodes: inGroups(test.nodes, test.groups)}
			check := func(m Map) {
				stats := m.Stats(namesOf(p.Nodes)...)
				assert.LessOrEqual(t, stats.ReplicaRange(), test.apart)
				for group := range test.groups {
					within := Stats{Nodes: map[string]Load{}}
					for i := group; i < len(p.Nodes); i += test.groups {
						within.Nodes[p.Nodes[i].Name] = stats.Nodes[p.Nodes[i].Name]
					}
					assert.LessOrEqual(t, within.ReplicaRange(), 1)
				}
			}
			check(generate(t, p))
			grouped := p.Nodes
			p.Nodes = make([]Node, len(grouped))
			for i, node := range grouped {
				p.Nodes[i].Name = node.Name
			}
			p.Current = generate(t, p)
			p.Nodes = grouped
			check(generate(t, p))
		})
	}
}

// The shares of replicas add up, and none exceeds the number of vbuckets.
func TestReplicaSharesSumToTotal(t *testing.T) {
	for groups := 2; groups <= 5; groups++ {
		for nodes := groups; nodes <= 12; nodes++ {
			for replicas := 1; replicas <= min(MaxReplicas, nodes-1); replicas++ {
				p := planFor(t, Params{VBuckets: 1000, Replicas: replicas, Nodes: inGroups(nodes, groups)})
				sum, actives := 0, 0
				for node, share := range p.share {
					sum += share
					assert.LessOrEqual(t, share+p.activeShare[node], 1000)
				}
				for _, share := range p.groupShare {
					actives += share
				}
				assert.Equal(t, 1000, actives)
				assert.InDelta(t, 1000*replicas-nodes/2, sum, float64(nodes)/2+0.5,
					"%d nodes in %d groups, %d replicas", nodes, groups, replicas)
			}
		}
	}
}
