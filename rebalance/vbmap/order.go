package vbmap

// A failover promotes the first of several equally good replicas. So the order of the replicas
// decides how a failed node's actives are shared among the others.

// orderTolerance sets how uneven the order may stay. Among the chains of a node with n actives, one
// replica may come first 2 + n/orderTolerance times more often than another.
const orderTolerance = 32

// firstReplicas counts, for each node, how often each other node is the first replica of its
// actives.
type firstReplicas struct {
	chains  Map
	counts  map[[2]string]int
	actives map[string]int
	weights map[string]int
}

// evenOutOrder reorders the replicas in m, so that each node's actives would fail over evenly to
// the nodes that have their replicas. It begins with the chains that a rebalance changes anyway,
// because any other chain costs a move.
func (p Params) evenOutOrder(m Map) {
	if p.Replicas < 2 {
		return
	}
	f := firstReplicas{chains: m, counts: map[[2]string]int{}, actives: map[string]int{}, weights: map[string]int{}}
	for _, node := range p.Nodes {
		f.weights[node.Name] = max(node.Weight, 1)
	}
	var moving, all []int
	for vb, chain := range m {
		f.counts[[2]string{chain[0], chain[1]}]++
		f.actives[chain[0]]++
		if all = append(all, vb); p.Current != nil && !chain.Equal(p.Current[vb]) {
			moving = append(moving, vb)
		}
	}
	f.level(moving, func(string) int { return 0 })
	f.level(all, func(active string) int { return 1 + f.actives[active]/orderTolerance })
}

// level moves replicas to the front in the chains of the given vbuckets, as long as that reduces a
// difference that is greater than the tolerance for their active. Each change lowers the weighted
// sum of the counts' squares, so the loop ends.
func (f *firstReplicas) level(vbs []int, tolerance func(active string) int) {
	for hasChanged := true; hasChanged; {
		hasChanged = false
		for _, vb := range vbs {
			chain := f.chains[vb]
			for i := 2; i < len(chain) && chain[i] != Undefined; i++ {
				first, other := [2]string{chain[0], chain[1]}, [2]string{chain[0], chain[i]}
				if (f.counts[other]+1+tolerance(chain[0]))*f.weights[chain[1]] <= (f.counts[first]-1)*f.weights[chain[i]] {
					f.counts[first]--
					f.counts[other]++
					chain[1], chain[i], hasChanged = chain[i], chain[1], true
				}
			}
		}
	}
}
