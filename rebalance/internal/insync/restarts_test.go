package insync

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// B was shut down cleanly, and hasn't admitted clients since. So its answers wouldn't show a crash.
func TestAReplicaMayCrashUnnoticedUntilItsNodeAdmitsClients(t *testing.T) {
	chains := vbmap.Map{{"A", "B"}, {"B", "A"}}
	answer := func(active uint16, admits bool) workercmd.Copies {
		return workercmd.Copies{Admits: admits, Streams: map[uint16]string{1 - active: chains[1-active].Active()}, Copies: map[uint16]workercmd.Copy{
			active:     {State: mcbp.VBucketActive, HighSeqno: 100, Complete: 100, Persisted: 100, UUID: 1},
			1 - active: {State: mcbp.VBucketReplica, HighSeqno: 100, Complete: 100, Persisted: 100, UUID: 1},
		}}
	}
	type answers = map[string]workercmd.Copies
	healthy, restarted, alone := answers{"A": answer(0, true), "B": answer(1, true)}, answers{"A": answer(0, true), "B": answer(1, false)}, answers{"B": answer(1, false)}
	for name, c := range map[string]struct {
		polls []answers
		safe  bool
	}{
		"the active has taken writes since the restart": {[]answers{healthy, restarted, alone}, false},
		"the active was lost before the restart":        {[]answers{healthy, alone, alone}, true},
		"the node admits clients again":                 {[]answers{healthy, restarted, restarted, healthy}, true},
	} {
		t.Run(name, func(t *testing.T) {
			tracker := New()
			for i, poll := range c.polls {
				tracker.Observe(Poll{At: time.Unix(int64(i), 0), Map: chains, Answers: poll})
			}
			require.Equal(t, c.safe, tracker.Lacks(0, chains[0], []string{"B"}) == nil)
		})
	}
}
