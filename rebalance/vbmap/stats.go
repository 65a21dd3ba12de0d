package vbmap

// Load is the number of copies on one node.
type Load struct {
	Actives, Replicas int
}

// Total is the number of actives plus replicas.
func (l Load) Total() int { return l.Actives + l.Replicas }

// Stats sums up the copies in a map.
type Stats struct {
	// Nodes has an entry for every node that was passed to [Map.Stats] or has a copy.
	Nodes map[string]Load
	// Lost is the number of vbuckets without an active.
	Lost int
	// Missing is the number of empty slots in the chains, including the chains of lost vbuckets.
	Missing int
}

// Stats counts the copies in the map. The given nodes are listed even if they have none.
func (m Map) Stats(nodes ...string) Stats {
	stats := Stats{Nodes: make(map[string]Load, len(nodes))}
	for _, node := range nodes {
		stats.Nodes[node] = Load{}
	}
	for _, chain := range m {
		if chain.Active() == Undefined {
			stats.Lost++
		}
		for position, node := range chain {
			if node == Undefined {
				stats.Missing++
				continue
			}
			load := stats.Nodes[node]
			if position == 0 {
				load.Actives++
			} else {
				load.Replicas++
			}
			stats.Nodes[node] = load
		}
	}
	return stats
}

// ActiveRange is the difference between the largest and smallest number of actives on a node.
func (s Stats) ActiveRange() int {
	return s.spread(func(l Load) int { return l.Actives })
}

// ReplicaRange is the difference between the largest and smallest number of replicas on a node.
func (s Stats) ReplicaRange() int {
	return s.spread(func(l Load) int { return l.Replicas })
}

func (s Stats) spread(of func(Load) int) int {
	first := true
	var least, most int
	for _, load := range s.Nodes {
		n := of(load)
		if first {
			least = n
			most = n
			first = false
		}
		least, most = min(least, n), max(most, n)
	}
	return most - least
}

// balancedReplicaRange is the largest difference between two nodes' replica counts that doesn't
// call for a rebalance. [Generate] gets the difference down to 1 where possible, but a difference
// within this range is not worth moving data for.
const balancedReplicaRange = 5

// Balanced reports whether the map needs no rebalance to serve exactly these nodes, assuming equal
// weights. That is the case if no other node has copies, no copy is missing that a node could hold,
// the nodes' active counts differ by at most 1, and their replica counts differ by at most 5.
func (m Map) Balanced(nodes ...string) bool {
	if Validate(m, Rules{Nodes: nodes, Complete: true}) != nil {
		return false
	}
	stats := m.Stats(nodes...)
	return stats.ActiveRange() <= 1 && stats.ReplicaRange() <= balancedReplicaRange
}
