package repair

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// unfinished puts a copy inside a snapshot. The last complete one ended at complete.
func unfinished(c Copy, complete uint64) Copy {
	c.Unfinished, c.Complete = true, complete
	return c
}

// Checks how much history two copies share, with failover logs as engines write them.
func TestHistoryContains(t *testing.T) {
	branch := func(state mcbp.VBucketState, high uint64, entries ...uint64) Copy {
		var log []kv.FailoverEntry
		for i := 0; i < len(entries); i += 2 {
			log = append(log, kv.FailoverEntry{UUID: entries[i], Seqno: entries[i+1]})
		}
		return copyOf(state, high, log)
	}
	const activeState, replicaState, deadState = mcbp.VBucketActive, mcbp.VBucketReplica, mcbp.VBucketDead
	unreadLog := func(c Copy) Copy { c.FailoverLog = nil; return c }
	tests := []struct {
		name        string
		whole, part Copy
		want        verdict
	}{
		{"an empty copy is in anything", branch(deadState, 0, 3, 0), branch(activeState, 0, 4, 0), yes},
		{"a missing copy is in anything", branch(deadState, 0, 3, 0), Copy{}, yes},
		{"nothing is in an empty copy", branch(activeState, 0, 3, 0), branch(replicaState, 1, 4, 0), no},
		{"nothing is in a missing copy", Copy{}, branch(replicaState, 1, 4, 0), no},
		{"same branch, behind", branch(deadState, 9, 3, 0), branch(replicaState, 8, 3, 0), yes},
		{"same branch, level", branch(deadState, 9, 3, 0), branch(deadState, 9, 3, 0), yes},
		{"same branch, ahead", branch(deadState, 9, 3, 0), branch(replicaState, 10, 3, 0), no},
		{"same branch, a dead copy ahead of the active", branch(activeState, 9, 3, 0), branch(deadState, 10, 3, 0), no},
		{"same branch, another active ahead", branch(activeState, 9, 3, 0), branch(activeState, 10, 3, 0), no},
		{"older branch, up to where the newer began", branch(activeState, 20, 4, 10, 3, 0), branch(replicaState, 10, 3, 0), yes},
		{"older branch, beyond where the newer began", branch(activeState, 20, 4, 10, 3, 0), branch(replicaState, 11, 3, 0), no},
		{"newer branch with writes", branch(activeState, 20, 3, 0), branch(deadState, 11, 4, 10, 3, 0), no},
		{"newer branch without writes", branch(activeState, 20, 3, 0), branch(deadState, 10, 4, 10, 3, 0), yes},
		{"two newer branches without writes", branch(activeState, 20, 3, 0), branch(deadState, 10, 5, 10, 4, 10, 3, 0), yes},
		{"newer branch without writes, but the older one is ahead", branch(activeState, 9, 3, 0), branch(deadState, 10, 4, 10, 3, 0), no},
		{"strangers", branch(activeState, 20, 3, 0), branch(deadState, 10, 4, 0), no},
		{"a log that was read and is empty proves nothing", branch(activeState, 20, 3, 0), Copy{
			State: deadState, HighSeqno: 5, UUID: 4, FailoverLog: []kv.FailoverEntry{},
		}, no},
		{"inside a snapshot it has what it had before it", unfinished(branch(replicaState, 20, 3, 0),
			10), branch(replicaState, 10, 3, 0), yes},
		{"and nothing of the snapshot", unfinished(branch(replicaState, 20, 3, 0), 10), branch(replicaState, 11, 3, 0), no},
		{"what it has of the snapshot need not be kept", branch(replicaState,
			10, 3, 0), unfinished(branch(replicaState, 20, 3, 0), 10), yes},
		{"what it had before must be", branch(replicaState, 9, 3, 0), unfinished(branch(replicaState, 20, 3, 0), 10), no},
		{"inside the first snapshot it has nothing", unfinished(branch(replicaState, 20, 3, 0), 0), branch(replicaState, 1, 3, 0), no},
		{"an active that seems behind may have advanced", unreadLog(branch(activeState, 9, 3, 0)), branch(replicaState, 10, 3, 0), unread},
		{"same branch needs no log", unreadLog(branch(activeState, 9, 3, 0)), unreadLog(branch(deadState, 9, 3, 0)), yes},
		{"different branches need the whole's log", unreadLog(branch(activeState, 9, 4, 0)), branch(deadState, 9, 3, 0), unread},
		{"different branches need the part's log", branch(activeState, 9, 4, 0), unreadLog(branch(deadState, 9, 3, 0)), unread},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			assert.Equal(t, test.want, contains(test.whole, test.part))
		})
	}
}
