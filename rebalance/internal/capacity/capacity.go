// Package capacity decides whether nodes have the memory and disk for the copies that
// they will get.
package capacity

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Bucket describes one bucket, before and after a rebalance.
type Bucket struct {
	Name string
	// Quota is the memory quota with which the bucket is created on a node.
	Quota uint64
	// Map is the current map, and Target the map after the rebalance.
	Map, Target vbmap.Map
	// Nodes has the nodes that answered.
	Nodes map[string]Node
}

// Node describes a bucket on one node.
type Node struct {
	// New means that the node doesn't have the bucket yet.
	New   bool
	Usage health.Usage
	// MachineMemory is the memory available to the engine, 0 if that is unknown.
	MachineMemory uint64
	// Copies are all copies on the node, including those that no chain needs.
	Copies map[uint16]Size
}

// Size is the size of a copy.
type Size struct {
	Items, MemoryBytes, DiskBytes uint64
	// FileBytes includes space that a compaction would free. NonResident counts the documents that
	// are only on disk.
	FileBytes, NonResident uint64
}

// Judge compares the space that the nodes will need after all moves with their capacity. Nodes that
// will need no more space than they use now are left out, even if they are full: the rebalance
// doesn't make them worse. The result is sorted.
//
// A node is only reported as short of space if the shortage is certain. Space that the node could
// free counts as available.
func Judge(buckets []Bucket) []cluster.NodeRoom {
	var all []cluster.NodeRoom
	disks := map[fileSystem]*disk{}
	for _, b := range buckets {
		for node, vbs := range copies(b.Target) {
			has, answered := b.Nodes[node]
			growth := b.growth(node, has, vbs)
			if room, grows := b.memory(node, has, growth); grows || !answered {
				if !answered {
					room.Verdict = cluster.RoomUnknown
				}
				all = append(all, room)
			}
			on := fileSystem{node, has.Usage.Disk.Device}
			if disks[on] == nil {
				disks[on] = &disk{known: true}
			}
			disks[on].add(has, growth, answered)
		}
	}
	for on, d := range disks {
		if d.growth > 0 || !d.known {
			all = append(all, d.room(on.node))
		}
	}
	slices.SortFunc(all, func(a, b cluster.NodeRoom) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(b.Resource, a.Resource),
			cmp.Compare(a.Bucket, b.Bucket), cmp.Compare(a.Left, b.Left))
	})
	return all
}

// copies lists the vbuckets of each node.
func copies(m vbmap.Map) map[string][]uint16 {
	byNode := map[string][]uint16{}
	for vb, chain := range m {
		for _, node := range chain.Members() {
			byNode[node] = append(byNode[node], uint16(vb))
		}
	}
	return byNode
}

// growth is how much more space a node's future copies need than its current ones. It can be
// negative.
type growth struct {
	items, memory, disk int64
	// known is false if the size of any copy is unknown.
	known bool
}

func (b *Bucket) growth(node string, has Node, vbs []uint16) growth {
	g := growth{known: true}
	for _, vb := range vbs {
		size, known := b.size(vb)
		if !known {
			size = has.Copies[vb]
			g.known = false
		}
		if own, exists := has.Copies[vb]; exists && b.Map[vb].Contains(node) && own.Items >= size.Items-size.Items/10 {
			// The node already has this copy, with at least 90 % of the documents, so expect it to
			// keep its size. The active's size could overestimate its memory, because replicas are
			// evicted first.
			size = own
		}
		g.add(size, 1)
	}
	for _, size := range has.Copies {
		g.add(size, -1)
	}
	return g
}

func (g *growth) add(s Size, sign int64) {
	g.items += sign * int64(s.Items)
	g.memory += sign * int64(s.MemoryBytes)
	g.disk += sign * int64(s.DiskBytes)
}

// size returns the size of a vbucket's active. If there is no active, the size is zero, because a
// rebalance will create the vbucket empty.
func (b *Bucket) size(vb uint16) (s Size, known bool) {
	active := b.Map[vb].Active()
	if active == vbmap.Undefined {
		return s, true
	}
	s, known = b.Nodes[active].Copies[vb]
	return s, known
}

// memory checks whether a node has enough memory for its future copies of the bucket. The second
// result reports whether the node may need more memory than it uses now.
func (b *Bucket) memory(node string, has Node, g growth) (r cluster.NodeRoom, grows bool) {
	r = cluster.NodeRoom{Node: node, Resource: cluster.MemoryResource, Bucket: b.Name, Verdict: cluster.RoomEnough}
	m := has.Usage.Memory
	if has.New {
		m = b.newMemory()
	}
	needs := g.memory
	switch m.Ejects {
	case health.EjectsValues:
		needs = int64(float64(g.items) * b.perItem())
	case health.EjectsDocuments:
		needs = 0
	}
	r.Left = m.Full - min(m.Documents, m.Full)
	high := m.Quota / 100 * uint64(m.Ephemeral.HighWatermark)
	switch {
	case needs > 0 && m.Full > 0 && uint64(needs) > r.Left:
		r.Verdict = cluster.RoomShort
	case g.memory > 0 && has.MachineMemory > 0 && min(m.Used+uint64(g.memory), m.Full) > has.MachineMemory:
		// The machine has too little memory, even if the quota is large enough. The engine only
		// ejects data when it nears its quota, so it would be killed for lack of memory before it
		// ejects anything.
		r.Verdict = cluster.RoomShort
		needs = g.memory
		r.Left = has.MachineMemory - min(m.Used, has.MachineMemory)
	case !g.known || m.Full == 0:
		r.Verdict = cluster.RoomUnknown
	case m.IsCache() && g.memory > 0 && m.Used+uint64(g.memory) > high:
		r.Verdict = cluster.RoomEjects
		needs = g.memory
		r.Left = high - min(m.Used, high)
		r.Evicts = b.evictions(node, m, m.Used+uint64(g.memory))
	case m.Ejects != health.EjectsNothing && g.memory > 0 && m.Used+uint64(g.memory) > m.Full:
		r.Verdict = cluster.RoomEjects
		needs = g.memory
		r.Left = m.Full - min(m.Used, m.Full)
	}
	r.Needs = uint64(max(needs, 0))
	return r, max(needs, g.memory) > 0 || !g.known
}

// evictions estimates a node's share of the documents that an ephemeral bucket will delete to get
// down to its low watermark.
//
// Each document is split evenly among the nodes that have a copy of it, so that the sum over all
// nodes counts it once.
func (b *Bucket) evictions(node string, m health.Memory, needed uint64) uint64 {
	var documents float64
	for vb, chain := range b.Target {
		if size, _ := b.size(uint16(vb)); chain.Contains(node) {
			documents += float64(size.Items) / float64(len(chain.Members()))
		}
	}
	low := min(m.Quota/100*uint64(m.Ephemeral.LowWatermark), needed)
	return uint64(math.Ceil(documents * float64(needed-low) / float64(needed)))
}

// newMemory returns the expected memory figures of the bucket on a new node. It takes the eviction
// behaviour and the watermarks from an existing node.
func (b *Bucket) newMemory() health.Memory {
	m := health.Memory{Quota: b.Quota, Full: b.Quota}
	for _, n := range b.Nodes {
		if other := n.Usage.Memory; !n.New && other.Ephemeral.HighWatermark >= m.Ephemeral.HighWatermark {
			m.Ejects, m.Ephemeral = other.Ejects, other.Ephemeral
		}
	}
	return m
}

// perItem returns the average memory that a document uses after its value has been ejected.
func (b *Bucket) perItem() float64 {
	var bytes, items uint64
	for _, n := range b.Nodes {
		if n.Usage.Memory.Ejects == health.EjectsValues {
			bytes += n.Usage.Memory.Documents
			items += n.Usage.Memory.Items
		}
	}
	return float64(bytes) / float64(max(items, 1))
}

// fileSystem identifies a file system. device is 0 if it is unknown.
type fileSystem struct {
	node   string
	device uint64
}

// disk adds up the space that the buckets on a file system need.
type disk struct {
	growth   int64
	reusable uint64
	free     *uint64
	known    bool
}

func (d *disk) add(has Node, g growth, answered bool) {
	d.growth += g.disk
	d.reusable += has.Usage.Disk.Reusable
	if has.Usage.Disk.Free != nil {
		d.free = has.Usage.Disk.Free
	}
	d.known = d.known && g.known && answered
}

func (d *disk) room(node string) cluster.NodeRoom {
	r := cluster.NodeRoom{Node: node, Resource: cluster.DiskResource, Verdict: cluster.RoomEnough, Needs: uint64(max(d.growth, 0))}
	if d.free != nil {
		r.Left = d.reusable + *d.free
	}
	switch {
	case d.free != nil && r.Needs > r.Left:
		r.Verdict = cluster.RoomShort
	case d.free == nil || !d.known:
		r.Verdict = cluster.RoomUnknown
	}
	return r
}

// QuotaWarning says why a quota is too low for the data that a node has now, or returns "".
func QuotaWarning(m health.Memory, quota uint64) string {
	percent := 100 * m.Documents / max(quota, 1)
	switch {
	case m.Ejects == health.EjectsValues && percent > keysShare:
		return fmt.Sprintf("its keys alone take %d%% of the quota, and if they don't fit after a restart, clients are refused", percent)
	case m.Documents > quota:
		return fmt.Sprintf("its documents take %d%% of it, so it refuses writes", percent)
	}
	return ""
}

// keysShare is the percentage of a quota that keys may take. Engines need the rest for hash tables,
// checkpoints and values.
const keysShare = 50

// QuotaForReplicas recommends a higher memory quota if a bucket with all its replicas wouldn't fit
// on the given number of nodes. The recommended quota is rounded up to whole MiB, and leaves 20%
// free. The result is 0 if the current quota is enough.
//
// This is a rougher estimate than that of [Judge]: it assumes that all copies have the same size,
// and so needs no rebalance plan and no queries. It includes the memory of the diverged copies that
// nodes are keeping.
func QuotaForReplicas(b cluster.BucketStatus, nodes int, memoryOn func(node string) health.Memory) int64 {
	diverged, mostDiverged := map[string]int{}, 0
	for _, c := range b.KeptChanges {
		diverged[c.Node]++
		mostDiverged = max(mostDiverged, diverged[c.Node])
	}
	var used, copies float64
	for node, count := range b.Map.Nodes {
		if m := memoryOn(node); m.Full > 0 {
			used += float64(m.Documents) * float64(m.Quota) / float64(m.Full) // engines can't fill their whole quota
			copies += float64(count.Active + count.Replica + diverged[node])
		}
	}
	if copies == 0 || nodes == 0 || b.QuotaBytes == 0 {
		return 0
	}
	wanted := (b.VBuckets - b.Map.Lost) * min(b.Replicas+1, nodes)
	needed := used / copies * (math.Ceil(float64(wanted)/float64(nodes)) + float64(mostDiverged))
	if needed <= float64(b.QuotaBytes) {
		return 0
	}
	return int64(math.Ceil(needed/0.8/(1<<20))) << 20
}
