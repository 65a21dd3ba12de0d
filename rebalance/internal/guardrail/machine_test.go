package guardrail

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// engine returns, for a second of the story, the high and the persisted seqno of an engine's copy
// of vbucket 0, and its count of failed writes. A nil engine doesn't answer.
type engine func(second uint64) (high, persisted, failures uint64)

var (
	working engine = func(s uint64) (uint64, uint64, uint64) { return s + 1, s, 0 }
	// slow finishes a flush every 50 s, and falls further and further behind.
	slow    engine = func(s uint64) (uint64, uint64, uint64) { return s + 1, s / 50, 0 }
	full    engine = func(s uint64) (uint64, uint64, uint64) { return s + 1, 0, s }
	stalled engine = func(s uint64) (uint64, uint64, uint64) { return s + 1, 0, 0 }
	// unfed has a working disk, but its replication has stopped.
	unfed engine = func(uint64) (uint64, uint64, uint64) { return 0, 0, 0 }
	// glitch is slow, and has had a single failure.
	glitch engine = func(s uint64) (uint64, uint64, uint64) { return s + 1, s / 50, min(s/20, 1) }
)

func repairedAt(second uint64, before engine) engine {
	return func(s uint64) (uint64, uint64, uint64) {
		if s < second {
			return before(s)
		}
		_, _, failures := before(second)
		return s + 1, s, failures
	}
}

func (e engine) read(state mcbp.VBucketState, second uint64) *reading {
	if e == nil {
		return nil
	}
	high, persisted, failures := e(second)
	copies := map[uint16]workercmd.Copy{0: {State: state, HighSeqno: high, Persisted: persisted}}
	return &reading{Copies: workercmd.Copies{Copies: copies}, asked: time.Unix(1e9+int64(second), 0), failures: &failures}
}

func TestWritesAreOnlyRefusedWhileNoDiskCanStoreThem(t *testing.T) {
	const end = 300
	for name, test := range map[string]struct {
		active      engine
		replicas    []engine
		isInherited bool
		// Writes are refused from the second from, up to and including the second until.
		from, until uint64
	}{
		"all disks are slow":            {active: slow, replicas: []engine{slow}},
		"a slow disk fails once":        {active: glitch},
		"only the replica is full":      {active: working, replicas: []engine{full}},
		"one replica works":             {active: full, replicas: []engine{full, working}},
		"the replica is only slow":      {active: full, replicas: []engine{slow}},
		"no replica":                    {active: full, from: 12, until: end},
		"both are full":                 {active: full, replicas: []engine{full}, from: 14, until: end},
		"both have stalled":             {active: stalled, replicas: []engine{stalled}, from: 70, until: end},
		"the replica is down":           {active: full, replicas: []engine{nil}, from: 18, until: end},
		"the replica receives nothing":  {active: full, replicas: []engine{unfed}, from: 18, until: end},
		"the active is repaired":        {active: repairedAt(100, full), replicas: []engine{full}, from: 14, until: 98},
		"the replica is repaired":       {active: full, replicas: []engine{repairedAt(100, full)}, from: 14, until: 98},
		"a needless one is taken over":  {active: repairedAt(4, stalled), isInherited: true, from: 2, until: 2},
		"a justified one is taken over": {active: stalled, replicas: []engine{stalled}, isInherited: true, from: 2, until: end},
	} {
		var m machine
		if test.isInherited {
			m.inherit()
		}
		for second := uint64(2); second <= end; second += 2 {
			own := test.active.read(mcbp.VBucketActive, second)
			if !m.needsFailures() {
				own.failures = nil
			}
			if m.handleOwn(*own) {
				readings := map[string]*reading{}
				for i, replica := range test.replicas {
					readings[string(rune('a'+i))] = replica.read(mcbp.VBucketReplica, second)
				}
				m.handlePeers(readings, own.asked)
			}
			if !assert.Equal(t, test.from <= second && second <= test.until, m.refuses, "%s, after %d s", name, second) {
				break
			}
		}
	}
}
