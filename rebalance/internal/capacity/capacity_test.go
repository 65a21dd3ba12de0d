package capacity

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	_ "github.com/shearpin/shearpin/test/seeds" // seeds rapid
)

const size = 100

// has returns a node with copies of size bytes, a quota, and free disk space, which is nil if the
// node doesn't report it.
func has(quota uint64, free *uint64, ejects health.Ejection, vbs ...uint16) Node {
	n := Node{Copies: map[uint16]Size{}}
	for _, vb := range vbs {
		n.Copies[vb] = Size{Items: 10, MemoryBytes: size, DiskBytes: size}
	}
	used := uint64(len(vbs)) * size
	m := health.Memory{Used: used, Quota: quota, Full: quota, Items: uint64(len(vbs)) * 10, Documents: used, Ejects: ejects}
	switch ejects {
	case health.EjectsValues:
		m.Documents = used / 5
	case health.EjectsDocuments:
		m.Documents = 0
	}
	n.Usage = health.Usage{Memory: m, Disk: health.Disk{Used: used, Data: used, Free: free}}
	return n
}

// moving takes vb 0 and 1 from a to b and c, which have one copy each.
func moving(b, c Node) Bucket {
	return Bucket{
		Name: "orders", Quota: 150,
		Map:    vbmap.Map{{"a"}, {"a"}, {"b"}, {"c"}},
		Target: vbmap.Map{{"b"}, {"c"}, {"b"}, {"c"}},
		Nodes:  map[string]Node{"a": has(1000, nil, b.Usage.Memory.Ejects, 0, 1), "b": b, "c": c},
	}
}

// joining takes everything from a to b, which has nothing yet.
func joining() Bucket {
	return Bucket{
		Name: "orders", Quota: 150, Map: vbmap.Map{{"a"}, {"a"}}, Target: vbmap.Map{{"b"}, {"b"}},
		Nodes: map[string]Node{"a": has(1000, nil, health.EjectsNothing, 0, 1), "b": {New: true}},
	}
}

func TestJudge(t *testing.T) {
	const nothing, values, documents = health.EjectsNothing, health.EjectsValues, health.EjectsDocuments
	memory := func(node string, verdict cluster.RoomVerdict, needs, left uint64) cluster.NodeRoom {
		return cluster.NodeRoom{Node: node, Resource: cluster.MemoryResource, Bucket: "orders", Verdict: verdict, Needs: needs, Left: left}
	}
	disk := func(node string, verdict cluster.RoomVerdict, needs, left uint64) cluster.NodeRoom {
		return cluster.NodeRoom{Node: node, Resource: cluster.DiskResource, Verdict: verdict, Needs: needs, Left: left}
	}
	for name, test := range map[string]struct {
		bucket Bucket
		want   []cluster.NodeRoom
	}{
		"each node by itself": {moving(has(200, new(uint64(100)), nothing, 2), has(199, new(uint64(99)), nothing, 3)), []cluster.NodeRoom{
			memory("b", cluster.RoomEnough, 100, 100), disk("b", cluster.RoomEnough, 100, 100),
			memory("c", cluster.RoomShort, 100, 99), disk("c", cluster.RoomShort, 100, 99),
		}},
		"no engine tells its free disk space": {moving(has(200, nil, nothing, 2), has(200, nil, nothing, 3)), []cluster.NodeRoom{
			memory("b", cluster.RoomEnough, 100, 100), disk("b", cluster.RoomUnknown, 100, 0),
			memory("c", cluster.RoomEnough, 100, 100), disk("c", cluster.RoomUnknown, 100, 0),
		}},
		"values that can be ejected need no room": {
			moving(has(40, new(uint64(900)), values, 2), has(39, new(uint64(900)), values, 3)), []cluster.NodeRoom{
				memory("b", cluster.RoomEjects, 100, 0), disk("b", cluster.RoomEnough, 100, 900),
				memory("c", cluster.RoomShort, 20, 19), disk("c", cluster.RoomEnough, 100, 900),
			},
		},
		"nor do documents": {moving(has(1, new(uint64(900)), documents, 2), has(1000, new(uint64(900)), documents, 3)), []cluster.NodeRoom{
			memory("b", cluster.RoomEjects, 100, 0), disk("b", cluster.RoomEnough, 100, 900),
			memory("c", cluster.RoomEnough, 0, 1000), disk("c", cluster.RoomEnough, 100, 900),
		}},
		"copies from an earlier time are there already": {
			moving(has(200, new(uint64(0)), nothing, 0, 2), has(100, new(uint64(0)), nothing, 1, 3)), []cluster.NodeRoom{},
		},
		"copies that go make room": {
			moving(has(300, new(uint64(0)), nothing, 2, 8, 9), has(200, new(uint64(0)), nothing, 3, 9)), []cluster.NodeRoom{},
		},
		"a node that doesn't have the bucket gets its quota": {
			joining(), []cluster.NodeRoom{memory("b", cluster.RoomShort, 200, 150), disk("b", cluster.RoomUnknown, 200, 0)},
		},
	} {
		t.Run(name, func(t *testing.T) {
			assert.ElementsMatch(t, test.want, Judge([]Bucket{test.bucket}))
		})
	}
}

func TestBucketsShareTheDisk(t *testing.T) {
	orders := moving(has(900, new(uint64(150)), health.EjectsNothing, 2), has(900, new(uint64(900)), health.EjectsNothing, 3))
	items := orders
	items.Name = "items"
	for _, room := range Judge([]Bucket{orders, items}) {
		want := cluster.RoomEnough
		if room.Node == "b" && room.Resource == cluster.DiskResource {
			want = cluster.RoomShort
			assert.EqualValues(t, 200, room.Needs)
		}
		assert.Equal(t, want, room.Verdict, room)
	}
}

// That includes the verdicts for the nodes that get its copies. A shortage that is certain is still
// reported.
func TestUnresponsiveNodeMakesCapacityVerdictsUnknown(t *testing.T) {
	b := moving(has(200, new(uint64(100)), health.EjectsNothing, 2), has(200, new(uint64(100)), health.EjectsNothing, 3))
	delete(b.Nodes, "a")
	for _, room := range Judge([]Bucket{b}) {
		assert.Equal(t, cluster.RoomUnknown, room.Verdict, room)
	}
	b = moving(has(200, new(uint64(100)), health.EjectsNothing, 2), has(10, new(uint64(10)), health.EjectsNothing, 3))
	delete(b.Nodes, "b")
	verdicts := map[string]cluster.RoomVerdict{}
	for _, room := range Judge([]Bucket{b}) {
		verdicts[room.Node+" "+string(room.Resource)] = room.Verdict
	}
	assert.Equal(t, map[string]cluster.RoomVerdict{
		"b memory": cluster.RoomUnknown, "b disk": cluster.RoomUnknown, "c memory": cluster.RoomShort, "c disk": cluster.RoomShort,
	}, verdicts)
}

// A node that receives no copies is never short.
func TestANodeLacksCapacityExactlyIfItsFutureCopiesDoNotFit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		names := []string{"a", "b", "c"}
		chain := rapid.Custom(func(t *rapid.T) vbmap.Chain { return rapid.Permutation(names).Draw(t, "chain")[:2] })
		count := rapid.IntRange(1, 12).Draw(t, "vbuckets")
		b := Bucket{Name: "orders", Nodes: map[string]Node{}}
		b.Map = rapid.SliceOfN(chain, count, count).Draw(t, "map")
		b.Target = rapid.SliceOfN(chain, count, count).Draw(t, "target")
		before, after := copies(b.Map), copies(b.Target)
		want := map[string]bool{}
		for _, name := range names {
			room := rapid.Uint64Range(1, 12).Draw(t, "room")
			b.Nodes[name] = has(room*size, new(uint64(1<<40)), health.EjectsNothing, before[name]...)
			if uint64(len(after[name])) > room && len(after[name]) > len(before[name]) {
				want[name] = true
			}
		}
		got := map[string]bool{}
		for _, room := range Judge([]Bucket{b}) {
			if room.Verdict == cluster.RoomShort {
				got[room.Node] = true
			}
		}
		if !maps.Equal(want, got) {
			t.Fatalf("short are %v, not %v", slices.Sorted(maps.Keys(got)), slices.Sorted(maps.Keys(want)))
		}
	})
}

// Such a node would be killed before it ejects anything.
func TestAQuotaBeyondPhysicalMemoryAddsNoCapacity(t *testing.T) {
	for machine, want := range map[uint64]cluster.RoomVerdict{0: cluster.RoomEnough, 199: cluster.RoomShort, 200: cluster.RoomEnough} {
		b := has(1000, nil, health.EjectsValues, 2)
		b.MachineMemory = machine
		room := Judge([]Bucket{moving(b, has(1000, nil, health.EjectsValues, 3))})[0]
		assert.Equal(t, []any{"b", cluster.MemoryResource, want}, []any{room.Node, room.Resource, room.Verdict}, machine)
	}
}

func TestBucketsShareDiskSpaceOnlyWithinFileSystem(t *testing.T) {
	on := func(device uint64) Bucket {
		b := has(1000, new(uint64(size)), health.EjectsNothing, 2)
		b.Usage.Disk.Device = device
		return moving(b, has(1000, nil, health.EjectsNothing, 3))
	}
	short := func(r cluster.NodeRoom) bool { return r.Verdict == cluster.RoomShort }
	assert.True(t, slices.ContainsFunc(Judge([]Bucket{on(1), on(1)}), short))
	assert.False(t, slices.ContainsFunc(Judge([]Bucket{on(1), on(2)}), short))
}

func TestANodeThatOnlyDropsCopiesReceivesNothing(t *testing.T) {
	replicas := has(size, new(uint64(0)), health.EjectsDocuments, 0, 1, 2)
	for vb := range replicas.Copies {
		replicas.Copies[vb] = Size{Items: 10, MemoryBytes: 1, DiskBytes: size, NonResident: 10}
	}
	assert.Empty(t, Judge([]Bucket{{
		Map: vbmap.Map{{"a", "b"}, {"a", "b"}, {"a", "b"}}, Target: vbmap.Map{{"a", "b"}, {"b", "a"}, {"a", ""}},
		Nodes: map[string]Node{"a": has(1000, new(uint64(0)), health.EjectsDocuments, 0, 1, 2), "b": replicas},
	}}))
}
