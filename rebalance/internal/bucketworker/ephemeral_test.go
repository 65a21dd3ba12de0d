package bucketworker

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

func TestAnEphemeralReplicaStaysCompleteUnlessItMayHaveBeenEmptied(t *testing.T) {
	connection, inside := new(kv.Client), kv.VBucketInfo{UUID: 1, HighSeqno: 12, SnapshotEnd: 15}
	for name, test := range map[string]struct {
		// between runs between the two readings, and during runs while the engine answers the second.
		between, during func(e *ephemeralCopies)
		client          *kv.Client
		now             kv.VBucketInfo
		complete        uint64
	}{
		"it receives the next snapshot": {client: connection, now: inside, complete: 10},
		"the engine was restarted":      {client: new(kv.Client), now: inside},
		"it has another history":        {client: connection, now: kv.VBucketInfo{UUID: 2, HighSeqno: 12, SnapshotEnd: 15}},
		"it has less":                   {client: connection, now: kv.VBucketInfo{UUID: 1, HighSeqno: 9, SnapshotEnd: 15}},
		"it was deleted before":         {client: connection, now: inside, between: func(e *ephemeralCopies) { e.reset()() }},
		"it is deleted meanwhile":       {client: connection, now: inside, during: func(e *ephemeralCopies) { e.reset()() }},
		"it was read during a deletion": {client: connection, now: inside, between: func(e *ephemeralCopies) {
			defer e.reset()()
			e.correct(connection, true, e.resets, map[uint16]kv.VBucketInfo{7: {UUID: 1, HighSeqno: 10, CompleteSeqno: 10}})
		}},
	} {
		var e ephemeralCopies
		e.correct(connection, true, e.resets, map[uint16]kv.VBucketInfo{7: {UUID: 1, HighSeqno: 10, CompleteSeqno: 10}})
		if test.between != nil {
			test.between(&e)
		}
		before, copies := e.resets, map[uint16]kv.VBucketInfo{7: test.now}
		if test.during != nil {
			test.during(&e)
		}
		e.correct(test.client, true, before, copies)
		assert.Equal(t, []uint64{test.complete, test.now.HighSeqno}, []uint64{copies[7].CompleteSeqno, copies[7].PersistedSeqno}, name)
	}
}

func TestCommandsThatMayEmptyACopy(t *testing.T) {
	for _, c := range []workercmd.Change{
		workercmd.DeleteCopy{}, workercmd.Takeover{}, workercmd.LoadFiles{}, workercmd.OpenStreams{}, workercmd.ApplyStates{Delete: []uint16{7}},
	} {
		assert.False(t, keepsData(c), "%#v", c)
	}
	for _, c := range []workercmd.Change{workercmd.EndStreams{}, workercmd.ApplyStates{}, workercmd.OpenStreams{Resume: true}} {
		assert.True(t, keepsData(c), "a failover needs the last reading after %#v", c)
	}
}
