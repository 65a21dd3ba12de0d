package repair

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

func TestInheritedWritesWaitForBothDisks(t *testing.T) {
	for name, c := range map[string]struct {
		active  workercmd.Copy
		replica uint64
		want    bool
	}{
		"no durable writes":           {workercmd.Copy{Persisted: 10}, 0, true},
		"not even prepared":           {workercmd.Copy{Persisted: 9}, 10, false},
		"waiting for the replica":     {workercmd.Copy{Persisted: 10, HighPrepared: 10, Completed: 8}, 9, false},
		"only later writes wait":      {workercmd.Copy{Persisted: 14, HighPrepared: 14, Completed: 10}, 9, true},
		"raised by an early backfill": {workercmd.Copy{Persisted: 10, HighPrepared: 5}, 10, true},
	} {
		assert.Equal(t, c.want, canCommit(10, c.active, []workercmd.Copy{{Persisted: c.replica}}), name)
	}
}

// A copy confirms nothing behind a write that waits for its disk, but the other copies may.
func TestAWriteThatOthersHaveConfirmedIsAwaitedOnTheNewActivesDisk(t *testing.T) {
	for persisted, want := range map[uint64]bool{5: false, 8: true} {
		assert.Equal(t, want, hasDurableOnDisk(10, workercmd.Copy{HighPrepared: 4, Completed: 8, Persisted: persisted}, nil), persisted)
	}
}

// The leaving node isn't queried, so its copy is the zero value.
func TestOnlyTheRemainingCopiesOfTheSameHistoryMakeAMajority(t *testing.T) {
	for name, c := range map[string]struct {
		slots int
		other workercmd.Copy
		want  bool
	}{
		"two of three":        {3, workercmd.Copy{UUID: 1, HighSeqno: 10, Complete: 10}, true},
		"two of four":         {4, workercmd.Copy{UUID: 1, HighSeqno: 10, Complete: 10}, false},
		"in a snapshot":       {3, workercmd.Copy{UUID: 1, HighSeqno: 10, Complete: 9}, false},
		"another history":     {3, workercmd.Copy{UUID: 2, HighSeqno: 10, Complete: 10}, false},
		"only the active":     {2, workercmd.Copy{}, false},
		"the other is silent": {3, workercmd.Copy{}, false},
	} {
		active := workercmd.Copy{UUID: 1, Topology: [][]string{make([]string, c.slots)}}
		assert.Equal(t, c.want, isOnMajority(10, active, []workercmd.Copy{{}, c.other}), name)
	}
}
