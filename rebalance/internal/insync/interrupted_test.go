package insync

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestAnInterruptedReplicaIsOutOfSyncUntilALaterPollShowsItsStream(t *testing.T) {
	tracker, chains, interrupted := New(), vbmap.Map{{"A", "B"}, {"A", "B"}}, time.Unix(1e9, 0)
	outOfSync := func(after time.Duration, streams map[uint16]string) int {
		active := workercmd.Copy{State: mcbp.VBucketActive, HighSeqno: 1, Complete: 1}
		replica := workercmd.Copy{State: mcbp.VBucketReplica, HighSeqno: 1, Complete: 1}
		in := Poll{At: interrupted.Add(after), Map: chains, Answers: map[string]workercmd.Copies{
			"A": {Admits: true, Copies: map[uint16]workercmd.Copy{0: active, 1: active}},
			"B": {Admits: true, Copies: map[uint16]workercmd.Copy{0: replica, 1: replica}, Streams: streams},
		}}
		tracker.Watch(in, chains.Nodes(), chains, false)
		assert.False(t, tracker.Unsettled(), "an interruption alone must not block a failover")
		return tracker.Safety(in.At, chains, func(string) bool { return true }).OutOfSync
	}
	one, both := map[uint16]string{0: "A"}, map[uint16]string{0: "A", 1: "A"}
	tracker.StreamsInterrupted("B", interrupted)
	assert.Equal(t, 2, outOfSync(-time.Second, both), "the poll began before the interruption")
	assert.Equal(t, 1, outOfSync(time.Second, one))
	assert.Equal(t, 0, outOfSync(3*time.Second, both))
	assert.Equal(t, 0, outOfSync(5*time.Second, one), "from now on, a stream may again be missing from one poll")
}
