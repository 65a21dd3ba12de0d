package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// pollFor polls a bucket every two seconds. seqnos returns the high and the persisted seqno of each
// copy after the given number of seconds.
func pollFor(b *backlog, d time.Duration, seqnos func(second uint64) [][2]uint64) {
	for second := uint64(0); time.Duration(second)*time.Second <= d; second += 2 {
		copies := map[uint16]workercmd.Copy{}
		for vb, s := range seqnos(second) {
			copies[uint16(vb)] = workercmd.Copy{HighSeqno: s[0], Persisted: s[1]}
		}
		b.observe(workercmd.Copies{Copies: copies}, time.Unix(1e9+int64(second), 0))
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
		b := &backlog{}
		pollFor(b, long, test.seqnos)
		assert.Equal(t, test.age, b.age(), name)
		assert.Equal(t, test.stalled, backlogs{"orders": b}.stalled(), name)
	}
}

func TestAnotherBucketsFlushShowsThatTheDiskWorks(t *testing.T) {
	all := backlogs{"orders": {}, "carts": {}}
	pollFor(all["orders"], time.Hour, func(s uint64) [][2]uint64 { return [][2]uint64{{s + 1, 0}} })
	pollFor(all["carts"], time.Hour, func(s uint64) [][2]uint64 { return [][2]uint64{{s, s}} })
	assert.Zero(t, all.stalled())
	assert.Len(t, all["orders"].marks[0], maxMarks)
}

func TestNothingIsKnownAfterARestartOrAGapInThePolls(t *testing.T) {
	stuck := map[uint16]workercmd.Copy{0: {HighSeqno: 6, Persisted: 5}}
	for load, gap := range map[string]time.Duration{"another load": time.Second, "": time.Minute} {
		b := &backlog{}
		pollFor(b, time.Hour, func(uint64) [][2]uint64 { return [][2]uint64{{6, 5}} })
		b.observe(workercmd.Copies{Copies: stuck, Load: load}, b.polled.Add(gap))
		assert.Zero(t, b.age())
	}
}
