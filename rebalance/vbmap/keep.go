package vbmap

import (
	"maps"
	"slices"
)

// Often the best plan is to change nothing, or only to replace the leaving nodes with new ones.
// This file tries those two plans.

// keep tries the plan that changes nothing, and uses the current map as it is. It returns false in
// any of these cases:
//
//   - A vbucket has too few or too many copies, not counting those on nodes that are leaving.
//   - The actives are unevenly spread.
//   - A node replicates to more nodes than Params.MaxSlaves allows.
func (p *plan) keep() bool {
	p.active, p.replica = p.was, make([][]int, len(p.held))
	replicaNodes := make([]map[int]bool, len(p.nodes))
	for node := range replicaNodes {
		replicaNodes[node] = map[int]bool{}
	}
	for vb, held := range p.held {
		if p.was[vb] < 0 || len(held) != p.replicas+1 {
			return false
		}
		p.replica[vb] = held[1:]
		for _, node := range held[1:] {
			replicaNodes[p.was[vb]][node] = true
		}
	}
	weights, sum := p.weights()
	for node, actives := range p.byActive() {
		share := p.params.VBuckets * weights[node] / sum
		if len(actives) < share || len(actives) > share+1 || len(replicaNodes[node]) > p.params.replicaNodes() {
			return false
		}
	}
	p.kept = true
	return true
}

// swap tries the plan for a swap rebalance: each new node takes over all copies of one leaving
// node, and nothing else changes. No plan can be cheaper. It returns false if the numbers of new
// and leaving nodes differ, or if [plan.keep] rejects the resulting map.
func (p *plan) swap() bool {
	added := map[string]bool{}
	for _, node := range p.nodes {
		added[node.Name] = true
	}
	var gone []string
	for _, name := range p.params.Current.Nodes() {
		if !added[name] {
			gone = append(gone, name)
		}
		delete(added, name)
	}
	if len(gone) == 0 || len(gone) != len(added) {
		return false
	}
	successor := make(map[string]string, len(gone))
	for i, name := range slices.Sorted(maps.Keys(added)) {
		successor[gone[i]] = name
	}
	swapped := p.params.Current.Clone()
	for _, chain := range swapped {
		for position, name := range chain {
			if next, ok := successor[name]; ok {
				chain[position] = next
			}
		}
	}
	return p.keepOf(swapped)
}

// keepOf is like keep, but uses m instead of the current map. If m is not good enough, the plan
// stays unchanged.
func (p *plan) keepOf(m Map) bool {
	after := *p
	after.read(m)
	if !after.keep() {
		return false
	}
	p.active = after.active
	p.replica = after.replica
	p.share = after.share
	return true
}
