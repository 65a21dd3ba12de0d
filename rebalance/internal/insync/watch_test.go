package insync

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Once a move has added its chain to the topology, durable writes wait for the new copy too.
func TestAHangingLinkToTheNewCopyOfAMoveShows(t *testing.T) {
	for name, c := range map[string]struct {
		topology [][]string
		silence  time.Duration
		want     Safety
	}{
		"the link works":            {[][]string{{"A", "B"}, {"C", "A"}}, 0, Safety{}},
		"it hangs":                  {[][]string{{"A", "B"}, {"C", "A"}}, 2 * maxLag, Safety{OutOfSync: 1, Lagging: []vbmap.Stream{{Producer: "A", Consumer: "C"}}}},
		"the copy doesn't vote yet": {[][]string{{"A", "B"}}, 2 * maxLag, Safety{}},
	} {
		replica := workercmd.Copies{Admits: true, Copies: map[uint16]workercmd.Copy{0: {State: mcbp.VBucketReplica, HighSeqno: 1, Complete: 1}}, Streams: map[uint16]string{0: "A"}}
		built := replica
		built.Silent = map[string]time.Duration{"A": c.silence}
		active := workercmd.Copies{Admits: true, Copies: map[uint16]workercmd.Copy{0: {State: mcbp.VBucketActive, HighSeqno: 1, Complete: 1, Topology: c.topology}}}
		tracker, in := New(), Poll{At: time.Unix(1e9, 0), Map: vbmap.Map{{"A", "B"}}, Answers: map[string]workercmd.Copies{"A": active, "B": replica, "C": built}}
		for range 2 {
			in.At = in.At.Add(WatchInterval)
			tracker.Watch(in, []string{"A", "B", "C"}, in.Map, false)
		}
		assert.Equal(t, c.want, tracker.Safety(in.At, in.Map, func(string) bool { return true }), name)
	}
}
