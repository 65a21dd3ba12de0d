package vbmap

import (
	"flag"
	"fmt"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// Properties of maps are tried on a sample by default, and thoroughly with -rapid.checks.
func TestMain(m *testing.M) {
	if err := flag.Set("rapid.checks", "30"); err != nil {
		panic(err)
	}
	debug.SetGCPercent(800) // a map is small, and thousands of them are made
	m.Run()
}

// generate is Generate for valid parameters.
func generate(t require.TestingT, p Params) Map {
	m, err := Generate(p)
	require.NoError(t, err)
	require.NoError(t, Validate(m, Rules{VBuckets: p.VBuckets, Copies: p.Replicas + 1, Nodes: namesOf(p.Nodes), Complete: true}))
	return m
}

// named returns n nodes, numbered from first (n00), all in one group.
func named(first, n int) []Node {
	nodes := make([]Node, n)
	for i := range nodes {
		nodes[i].Name = fmt.Sprintf("n%02d", first+i)
	}
	return nodes
}

func namesOf(nodes []Node) []string {
	names := make([]string, len(nodes))
	for i, node := range nodes {
		names[i] = node.Name
	}
	return names
}

// replicaNodesOf has, by node, those that hold replicas of its actives.
func replicaNodesOf(m Map) map[string]map[string]bool {
	replicaNodes := map[string]map[string]bool{}
	for _, chain := range m {
		for _, replica := range chain.Replicas() {
			if replicaNodes[chain.Active()] == nil {
				replicaNodes[chain.Active()] = map[string]bool{}
			}
			replicaNodes[chain.Active()][replica] = true
		}
	}
	return replicaNodes
}

// drawMap draws a map that an operator may meet: generated, after a failover, or completely random,
// with undefined members.
func drawMap(t *rapid.T, p Params, nodes []Node) Map {
	names := namesOf(nodes)
	kind := rapid.SampledFrom([]string{"none", "generated", "failed over", "anything"}).Draw(t, "current map")
	switch kind {
	case "none":
		return nil
	case "anything":
		members := rapid.Custom(func(t *rapid.T) Chain {
			copies := rapid.IntRange(0, min(len(names), p.Replicas+1)).Draw(t, "copies")
			return Chain(rapid.Permutation(names).Draw(t, "members")[:copies]).Aligned(p.Replicas + 1)
		})
		return rapid.SliceOfN(members, p.VBuckets, p.VBuckets).Draw(t, "chains")
	}
	p.Nodes, p.Current, p.Seed = nodes, nil, p.Seed+1
	m, err := Generate(p)
	if err != nil {
		t.Fatal(err)
	}
	if kind == "failed over" {
		return Failover(m, rapid.SampledFrom(names).Draw(t, "failed node"))
	}
	return m
}
