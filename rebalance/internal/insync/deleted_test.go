package insync

import (
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestOnlyTheDeletedCopyIsUnadmittedAfterAnotherCrash(t *testing.T) {
	const oldUUID, heirsUUID = 2, 7
	key, replaced := Key{0, "A"}, vbmap.Map{{"B", "A"}, {"B", "A"}}
	observe := func(tracker *Tracker, load string, c workercmd.Copy, target vbmap.Map) {
		answer := workercmd.Copies{Load: load, Copies: map[uint16]workercmd.Copy{0: c}}
		tracker.Observe(Poll{Map: replaced, Target: target, Answers: answers{"A": answer}})
	}
	onDisk := func(state mcbp.VBucketState, uuid uint64) workercmd.Copy {
		return workercmd.Copy{State: state, UUID: uuid, HighSeqno: 95, Complete: 95, Persisted: 95}
	}
	restarted := loadedAgain(0, "2", oldUUID, 95)
	restarted.Loaded = map[uint16]uint64{0: 90}
	first := observeAll(New(), answers{"A": serving(0, "1"), "B": serving(1, "1")}, answers{"A": restarted})
	first.Deleting(key, oldUUID)
	observe(first, "2", workercmd.Copy{}, nil)
	stored, err := first.TakeRecord("u")
	require.NoError(t, err)
	kept, err := os.ReadFile("testdata/records/deleted.json") // don't adapt it to a change: clusters have such records
	require.NoError(t, err)

	for name, test := range map[string]struct {
		meanwhile func(*Tracker)
		loaded    workercmd.Copy
		target    vbmap.Map
		isOld     bool
	}{
		"the old copy, dead":            {loaded: onDisk(mcbp.VBucketDead, oldUUID), isOld: true},
		"the old copy, being saved":     {loaded: onDisk(mcbp.VBucketReplica, oldUUID), isOld: true},
		"the old copy, active":          {loaded: onDisk(mcbp.VBucketActive, 3), isOld: true},
		"its successor":                 {loaded: onDisk(mcbp.VBucketReplica, heirsUUID)},
		"its successor, after a move":   {loaded: onDisk(mcbp.VBucketActive, 3), target: twoNodes},
		"any copy, with an older store": {loaded: onDisk(mcbp.VBucketActive, 3), meanwhile: (*Tracker).AfterRestore},
		"any copy, once the successor was on disk": {loaded: onDisk(mcbp.VBucketActive, 3), meanwhile: func(tracker *Tracker) {
			observe(tracker, "2", onDisk(mcbp.VBucketReplica, heirsUUID), nil)
		}},
	} {
		for _, record := range [][]byte{stored, kept} {
			tracker, err := Load(store.BucketDoc{UUID: "u", Map: replaced}, record)
			require.NoError(t, err)
			if test.meanwhile != nil {
				test.meanwhile(tracker)
			}
			observe(tracker, "3", test.loaded, test.target)
			loaded, _ := tracker.Unadmitted(key)
			assert.Equal(t, test.isOld, loaded == 90, name)
		}
	}
}
