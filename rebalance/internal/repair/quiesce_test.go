package repair

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestQuiescingCountsUnreplicatedChanges(t *testing.T) {
	active := func(high, prepared, completed, persisted uint64) kv.VBucketInfo {
		return kv.VBucketInfo{
			State: mcbp.VBucketActive, HighSeqno: high, HighPreparedSeqno: prepared,
			HighCompletedSeqno: completed, PersistedSeqno: persisted,
		}
	}
	for name, test := range map[string]struct {
		active kv.VBucketInfo
		// The seqnos that n1 and n2 have received; 0 means a copy without a stream.
		n1, n2 uint64
		want   uint64
	}{
		"all is there":                               {active(100, 0, 0, 40), 100, 90, 0},
		"the best replica counts":                    {active(100, 0, 0, 40), 90, 97, 3},
		"more has arrived since the active answered": {active(100, 0, 0, 40), 103, 0, 0},
		"a durable write is undecided":               {active(100, 100, 98, 100), 100, 100, 1},
		"it has to be on disk first":                 {active(100, 98, 98, 99), 100, 100, 1},
		"it cannot be on disk":                       {active(100, 98, 98, 0), 100, 100, 0},
		"nobody is sent anything":                    {active(100, 100, 98, 100), 0, 0, 0},
		"it is drained, but still streams":           {kv.VBucketInfo{State: mcbp.VBucketDead, HighSeqno: 100}, 90, 90, 10},
		"it has become a replica":                    {kv.VBucketInfo{State: mcbp.VBucketReplica, HighSeqno: 100}, 90, 90, 0},
	} {
		t.Run(name, func(t *testing.T) {
			others := map[string]workercmd.Copies{}
			for node, high := range map[string]uint64{"n1": test.n1, "n2": test.n2} {
				others[node] = workercmd.Copies{Copies: map[uint16]workercmd.Copy{1: {HighSeqno: high}}}
				if high > 0 {
					c := others[node]
					c.Streams = map[uint16]string{1: "n0"}
					others[node] = c
				}
			}
			chains := vbmap.Map{{"n1", "n2"}, {"n0", "n1", "n2"}}
			assert.Equal(t, test.want, countUnreplicated(chains, "n0", true, map[uint16]kv.VBucketInfo{1: test.active}, others))
		})
	}
}

func TestQuiescingWaitsOnlyWhileReplicasMakeProgress(t *testing.T) {
	start := time.Unix(0, 0)
	var a catchUp
	assert.False(t, a.isDone(start, 10))
	assert.False(t, a.isDone(start.Add(stallTimeout-1), 9))
	assert.False(t, a.isDone(start.Add(2*stallTimeout-2), 9))
	assert.True(t, a.isDone(start.Add(2*stallTimeout-1), 9), "nothing has come for too long")
	assert.True(t, a.isDone(start.Add(2*stallTimeout-1), 0), "all is there")
}
