package insync

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A has decided a durable write with seqno 5. Each replica is given as its complete, confirmed and
// persisted seqnos.
func TestWhenDurableWritesWaitForTheDiskOfAReplica(t *testing.T) {
	for name, c := range map[string]struct {
		replicas [][3]uint64
		polls    int
		want     map[string]int
	}{
		"the backfill is in memory":        {[][3]uint64{{9, 0, 0}}, 2, map[string]int{"B": 1}},
		"the write may be newer than that": {[][3]uint64{{9, 0, 0}}, 1, nil},
		"the write is confirmed":           {[][3]uint64{{9, 5, 0}}, 2, nil},
		"the write is on disk":             {[][3]uint64{{9, 0, 5}}, 2, nil},
		"the write hasn't arrived":         {[][3]uint64{{4, 0, 0}}, 2, nil},
		"another replica confirms":         {[][3]uint64{{9, 0, 0}, {9, 5, 0}}, 2, nil},
		"both replicas wait":               {[][3]uint64{{9, 0, 0}, {9, 0, 0}}, 2, map[string]int{"B": 1}},
	} {
		chain := vbmap.Chain{"A", "B", "C"}[:1+len(c.replicas)]
		active := workercmd.Copy{
			State: mcbp.VBucketActive, HighSeqno: 9, Complete: 9, HighPrepared: 5, Completed: 5, Topology: [][]string{chain},
		}
		in := Poll{At: time.Unix(1e9, 0), Map: vbmap.Map{chain}, Answers: map[string]workercmd.Copies{
			"A": {Admits: true, Copies: map[uint16]workercmd.Copy{0: active}},
		}}
		for i, has := range c.replicas {
			replica := workercmd.Copy{
				State: mcbp.VBucketReplica, HighSeqno: has[0], Complete: has[0], HighPrepared: has[1], Persisted: has[2],
			}
			in.Answers[chain[1+i]] = workercmd.Copies{
				Admits: true, Copies: map[uint16]workercmd.Copy{0: replica}, Streams: map[uint16]string{0: "A"},
			}
		}
		tracker := New()
		for range c.polls {
			in.At = in.At.Add(WatchInterval)
			tracker.Watch(in, chain, in.Map, false)
		}
		assert.Equal(t, c.want, tracker.Safety(in.At, in.Map, func(string) bool { return true }).AwaitingDisk, name)
	}
}

// Once a move has added its chain to the topology, durable writes wait for the new copy too.
func TestAHangingLinkToANewCopyIsReported(t *testing.T) {
	for name, c := range map[string]struct {
		topology [][]string
		silence  time.Duration
		want     Safety
	}{
		"the link works": {[][]string{{"A", "B"}, {"C", "A"}}, 0, Safety{}},
		"it hangs": {
			[][]string{{"A", "B"}, {"C", "A"}}, 2 * maxLag, Safety{OutOfSync: 1, Lagging: []vbmap.Stream{{Producer: "A", Consumer: "C"}}},
		},
		"the copy doesn't vote yet": {[][]string{{"A", "B"}}, 2 * maxLag, Safety{}},
	} {
		replica := workercmd.Copies{Admits: true, Copies: map[uint16]workercmd.Copy{
			0: {State: mcbp.VBucketReplica, HighSeqno: 1, Complete: 1},
		}, Streams: map[uint16]string{0: "A"}}
		built := replica
		built.Silent = map[string]time.Duration{"A": c.silence}
		active := workercmd.Copies{Admits: true, Copies: map[uint16]workercmd.Copy{
			0: {State: mcbp.VBucketActive, HighSeqno: 1, Complete: 1, Topology: c.topology},
		}}
		tracker, in := New(), Poll{
			At: time.Unix(1e9, 0), Map: vbmap.Map{{"A", "B"}}, Answers: map[string]workercmd.Copies{"A": active, "B": replica, "C": built},
		}
		for range 2 {
			in.At = in.At.Add(WatchInterval)
			tracker.Watch(in, []string{"A", "B", "C"}, in.Map, false)
		}
		assert.Equal(t, c.want, tracker.Safety(in.At, in.Map, func(string) bool { return true }), name)
	}
}
