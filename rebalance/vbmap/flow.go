package vbmap

// flow is a network for finding a minimum-cost maximum flow. Placing a map's actives and placing
// its replicas are both such problems: vbuckets are the supply, nodes are the demand, and costs
// express the priorities.
//
// Costs must not be negative. Vertices are small integers, starting at 0.
type flow struct {
	vertices int
	edges    []edge

	// The arcs of vertex v are arcs[begin[v]:begin[v+1]].
	begin []int32
	arcs  []arc
	// place maps each edge's number to the index of its arc.
	place []int32

	potential []int64
	distance  []int64
	level     []int32
	current   []int32
	queue     []int32
	heap      []reachedVertex
}

// edge holds the arguments of one call of connect.
type edge struct {
	from, to, room int32
	cost           int64
}

// arc is an edge of the residual network, and room is its remaining capacity. Each arc has a
// reverse arc, through which its flow can be undone.
type arc struct {
	to, room, back int32
	cost           int64
}

const unreached = int64(1) << 62

func newFlow(vertices, edges int) *flow {
	return &flow{vertices: vertices, edges: make([]edge, 0, edges)}
}

// connect adds an edge between two different vertices and returns its number, for [flow.flowOn].
func (f *flow) connect(from, to, room int, cost int64) int {
	f.edges = append(f.edges, edge{int32(from), int32(to), int32(room), cost})
	return len(f.edges) - 1
}

// flowOn returns how much flow [flow.run] has sent over the edge with the given number.
func (f *flow) flowOn(number int) int { return int(f.arcs[f.arcs[f.place[number]].back].room) }

// residual is the number of units that an edge could still carry.
func (f *flow) residual(number int) int { return int(f.arcs[f.place[number]].room) }

// run sends as much as possible from source to sink at the lowest cost, and returns the amount.
// Call it once, after connecting everything.
//
// It uses the primal-dual method: while the sink can be reached, find the cheapest paths, then fill
// all of them at once. There are few different costs, so there are few rounds.
func (f *flow) run(source, sink int) int {
	f.prepare()
	total := 0
	for f.cheapest(int32(source), int32(sink)) {
		for f.layer(int32(source), int32(sink)) {
			copy(f.current, f.begin)
			total += int(f.push(int32(source), int32(sink), 1<<30))
		}
	}
	return total
}

// prepare stores the arcs of each vertex next to each other.
func (f *flow) prepare() {
	f.begin = make([]int32, f.vertices+1)
	for _, e := range f.edges {
		f.begin[e.from+1]++
		f.begin[e.to+1]++
	}
	for v := range f.vertices {
		f.begin[v+1] += f.begin[v]
	}
	next := make([]int32, f.vertices)
	copy(next, f.begin)
	f.arcs = make([]arc, 2*len(f.edges))
	f.place = make([]int32, len(f.edges))
	for number, e := range f.edges {
		present, back := next[e.from], next[e.to]
		next[e.from]++
		next[e.to]++
		f.arcs[present] = arc{to: e.to, room: e.room, back: back, cost: e.cost}
		f.arcs[back] = arc{to: e.from, back: present, cost: -e.cost}
		f.place[number] = present
	}
	f.potential = make([]int64, f.vertices)
	f.distance = make([]int64, f.vertices)
	f.level = make([]int32, f.vertices)
	f.current = make([]int32, f.vertices)
}

// reducedCost returns the cost of an arc, adjusted by the potentials of its two ends. It measures
// how much of a detour the arc is: the result is 0 if the arc lies on a cheapest path from the
// source to the sink.
func (f *flow) reducedCost(from int32, a *arc) int64 {
	return a.cost + f.potential[from] - f.potential[a.to]
}

// cheapest finds the cheapest paths from source to sink, using Dijkstra's algorithm. It records the
// result by adding each vertex's distance, capped at that of the sink, to f.potential. Afterwards,
// [flow.reducedCost] is 0 for every arc on those paths. It returns false if the sink can't be
// reached.
func (f *flow) cheapest(source, sink int32) bool {
	for v := range f.distance {
		f.distance[v] = unreached
	}
	f.distance[source] = 0
	f.heap = append(f.heap[:0], reachedVertex{vertex: source})
	for len(f.heap) > 0 {
		here := f.pop()
		if here.distance > f.distance[here.vertex] {
			continue
		}
		if here.vertex == sink {
			break
		}
		for n := f.begin[here.vertex]; n < f.begin[here.vertex+1]; n++ {
			a := &f.arcs[n]
			if a.room == 0 {
				continue
			}
			if d := here.distance + f.reducedCost(here.vertex, a); d < f.distance[a.to] && d < f.distance[sink] {
				f.distance[a.to] = d
				f.add(reachedVertex{distance: d, vertex: a.to})
			}
		}
	}
	limit := f.distance[sink]
	if limit == unreached {
		return false
	}
	for v, d := range f.distance {
		f.potential[v] += min(d, limit)
	}
	return true
}

// layer sets the level of each vertex to the number of arcs between source and that vertex. It only
// follows arcs that have spare capacity and lie on a cheapest path. It returns false if sink can't
// be reached over such arcs.
func (f *flow) layer(source, sink int32) bool {
	for v := range f.level {
		f.level[v] = -1
	}
	f.level[source] = 0
	f.queue = append(f.queue[:0], source)
	for i := 0; i < len(f.queue); i++ {
		v := f.queue[i]
		for n := f.begin[v]; n < f.begin[v+1]; n++ {
			a := &f.arcs[n]
			if a.room > 0 && f.level[a.to] < 0 && f.reducedCost(v, a) == 0 {
				f.level[a.to] = f.level[v] + 1
				if a.to == sink {
					return true
				}
				f.queue = append(f.queue, a.to)
			}
		}
	}
	return false
}

// push is the depth-first search of Dinic's algorithm. It sends as much flow as it can from v to
// the sink, up to the given limit, and returns the amount sent.
//
// It only follows arcs that lead one step further from the source, according to the levels that
// [flow.layer] has computed. An arc that has led to a dead end isn't tried again until the levels
// are recomputed.
func (f *flow) push(v, sink, most int32) int32 {
	if v == sink {
		return most
	}
	sent := int32(0)
	for ; f.current[v] < f.begin[v+1]; f.current[v]++ {
		a := &f.arcs[f.current[v]]
		if a.room == 0 || f.level[a.to] != f.level[v]+1 || f.reducedCost(v, a) != 0 {
			continue
		}
		passed := f.push(a.to, sink, min(most-sent, a.room))
		a.room -= passed
		f.arcs[a.back].room += passed
		sent += passed
		if sent == most {
			return sent
		}
	}
	return sent
}

// reachedVertex is a vertex to which a path was found.
type reachedVertex struct {
	distance int64
	vertex   int32
}

// add and pop maintain the heap, nearest vertex first.
func (f *flow) add(r reachedVertex) {
	f.heap = append(f.heap, r)
	i := len(f.heap) - 1
	for i > 0 {
		parent := (i - 1) / 2
		if f.heap[parent].distance <= r.distance {
			break
		}
		f.heap[i] = f.heap[parent]
		i = parent
	}
	f.heap[i] = r
}

func (f *flow) pop() reachedVertex {
	top := f.heap[0]
	last := f.heap[len(f.heap)-1]
	f.heap = f.heap[:len(f.heap)-1]
	n := len(f.heap)
	i := 0
	for 2*i+1 < n {
		child := 2*i + 1
		if child+1 < n && f.heap[child+1].distance < f.heap[child].distance {
			child++
		}
		if last.distance <= f.heap[child].distance {
			break
		}
		f.heap[i] = f.heap[child]
		i = child
	}
	if n > 0 {
		f.heap[i] = last
	}
	return top
}
