package backlog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// pollFor polls a bucket every two seconds. seqnos returns the high and the persisted seqno of each
// copy after the given number of seconds.
func pollFor(b *Backlog, d time.Duration, seqnos func(second uint64) [][2]uint64) {
	for second := uint64(0); time.Duration(second)*time.Second <= d; second += 2 {
		copies := map[uint16]workercmd.Copy{}
		for vb, s := range seqnos(second) {
			copies[uint16(vb)] = workercmd.Copy{HighSeqno: s[0], Persisted: s[1]}
		}
		b.Observe(workercmd.Copies{Copies: copies}, time.Unix(1e9+int64(second), 0))
	}
}

func TestTheAgeOfUnpersistedChanges(t *testing.T) {
	const long = 10 * time.Minute
	for name, test := range map[string]struct {
		seqnos       func(second uint64) [][2]uint64
		age, stalled time.Duration
	}{
		"an idle node":           {func(uint64) [][2]uint64 { return [][2]uint64{{5, 5}} }, 0, 0},
		"a busy node":            {func(s uint64) [][2]uint64 { return [][2]uint64{{s + 1, s}} }, 0, 0},
		"a stopped flusher":      {func(s uint64) [][2]uint64 { return [][2]uint64{{s + 1, 0}} }, long, long},
		"one write, never saved": {func(uint64) [][2]uint64 { return [][2]uint64{{6, 5}} }, long, long},
		"a write after a rest":   {func(s uint64) [][2]uint64 { return [][2]uint64{{5 + s/596, 5}} }, 4 * time.Second, 4 * time.Second},
		"a disk that lags":       {func(s uint64) [][2]uint64 { return [][2]uint64{{s + 401, s}} }, 6*time.Minute + 32*time.Second, 0},
		"only one copy waits":    {func(s uint64) [][2]uint64 { return [][2]uint64{{6, 5}, {s, s}} }, long, 0},
		"a rollback":             {func(s uint64) [][2]uint64 { return [][2]uint64{{9 - s/590, 5}} }, 10 * time.Second, 10 * time.Second},
	} {
		b := &Backlog{}
		pollFor(b, long, test.seqnos)
		assert.Equal(t, test.age, b.Age(), name)
		assert.Equal(t, test.stalled, b.Standstill(), name)
		assert.Equal(t, test.stalled >= StallTimeout, b.HasStalled(), name)
	}
}

func stalled(t *testing.T) *Backlog {
	b := &Backlog{}
	pollFor(b, time.Hour, func(s uint64) [][2]uint64 { return [][2]uint64{{6 + s, 5}, {3, 3}} })
	require.True(t, b.HasStalled())
	require.Len(t, b.marks[0], maxMarks)
	return b
}

func TestAStallLastsUntilItsChangesAreWrittenOrGone(t *testing.T) {
	type copies = map[uint16]workercmd.Copy
	for name, test := range map[string]struct {
		next          workercmd.Copies
		lasts, stands bool
	}{
		"nothing happens":         {workercmd.Copies{Copies: copies{0: {HighSeqno: 4000, Persisted: 5}}}, true, true},
		"a part is written":       {workercmd.Copies{Copies: copies{0: {HighSeqno: 4000, Persisted: 6}}}, true, false},
		"the changes are written": {workercmd.Copies{Copies: copies{0: {HighSeqno: 4000, Persisted: 3700}}}, false, false},
		"the engine restarts":     {workercmd.Copies{Copies: copies{0: {HighSeqno: 4000, Persisted: 5}}, Load: "new"}, false, false},
		"the copy is deleted":     {workercmd.Copies{Copies: copies{1: {HighSeqno: 4, Persisted: 3}}}, false, false},
	} {
		b := stalled(t)
		evidence, later := b.Stall(), b.Polled().Add(time.Hour)
		for who, follower := range map[string]*Backlog{"after a pause": b, "after a restart": Resume(evidence, later)} {
			require.True(t, follower.HasStalled(), "%s, %s", name, who)
			follower.Observe(test.next, later)
			assert.Equal(t, test.lasts, follower.HasStalled(), "%s, %s", name, who)
			assert.Equal(t, test.stands, follower.Standstill() == 2*time.Hour, "%s, %s", name, who)
		}
		newcomer := &Backlog{}
		newcomer.Observe(test.next, later)
		assert.Equal(t, test.stands, newcomer.Confirms(evidence), name)
	}
}

func TestAStallFromAClockThatWasAheadStillCounts(t *testing.T) {
	b := stalled(t)
	now := b.Polled().Add(-24 * time.Hour)
	resumed := Resume(b.Stall(), now)
	resumed.Observe(workercmd.Copies{Copies: b.copies}, now.Add(time.Second))
	assert.Equal(t, StallTimeout+time.Second, resumed.Standstill())
}
