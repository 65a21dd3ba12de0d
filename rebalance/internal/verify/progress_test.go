package verify

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// seen returns one poll of vb 0, with its active on a and a replica on b.
func seen(active, replica workercmd.Copy) Poll {
	node := func(c workercmd.Copy) workercmd.Copies {
		return workercmd.Copies{Copies: map[uint16]workercmd.Copy{0: c}, Streams: map[uint16]string{0: "a"}}
	}
	return Poll{Map: vbmap.Map{{"a", "b"}}, Answers: map[string]workercmd.Copies{"a": node(active), "b": node(replica)}}
}

func activeAt(seqno uint64) workercmd.Copy {
	return workercmd.Copy{State: mcbp.VBucketActive, HighSeqno: seqno, Complete: seqno, UUID: 1}
}

func replicaAt(seqno uint64) workercmd.Copy {
	return workercmd.Copy{State: mcbp.VBucketReplica, HighSeqno: seqno, Complete: seqno, UUID: 1}
}

func TestReplicasAreComparedWhileOthersWrite(t *testing.T) {
	inside, other, dead := replicaAt(12), replicaAt(10), activeAt(10)
	inside.Complete, other.UUID, dead.State = 5, 2, mcbp.VBucketDead
	silent := seen(activeAt(10), workercmd.Copy{})
	silent.Failed = map[string]error{"b": errors.New("refused")}
	for name, c := range map[string]struct {
		polls  []Poll
		why    Why
		behind uint64
		left   bool // undecided in the end
	}{
		"equal at once": {polls: []Poll{seen(activeAt(10), replicaAt(10))}, why: Equal},
		"empty":         {polls: []Poll{seen(activeAt(0), replicaAt(0))}, why: Equal},
		"it gets to where the active was": {
			polls: []Poll{seen(activeAt(10), replicaAt(7)), seen(activeAt(90), replicaAt(10))}, why: Equal,
		},
		"it does not get there": {
			polls: []Poll{seen(activeAt(10), replicaAt(7)), seen(activeAt(10), replicaAt(7))}, why: Behind, behind: 3,
		},
		"it is on its way": {
			polls: []Poll{seen(activeAt(10), replicaAt(7)), seen(activeAt(10), replicaAt(8))}, why: Behind, behind: 2, left: true,
		},
		"it was asked after the active": {
			polls: []Poll{seen(activeAt(10), replicaAt(11)), seen(activeAt(12), replicaAt(12))}, why: Equal,
		},
		"it has more than its active": {
			polls: []Poll{seen(activeAt(10), replicaAt(11)), seen(activeAt(10), replicaAt(11))}, why: OtherHistory,
		},
		"it lacks parts of a snapshot": {
			polls: []Poll{seen(activeAt(10), inside), seen(activeAt(10), inside)}, why: Behind, behind: 5,
		},
		"another history": {polls: []Poll{seen(activeAt(10), other), seen(activeAt(10), other)}, why: OtherHistory},
		"no replica there": {
			polls: []Poll{seen(activeAt(10), workercmd.Copy{}), seen(activeAt(10), workercmd.Copy{})}, why: Missing,
		},
		"no active there":                   {polls: []Poll{seen(dead, replicaAt(10)), seen(dead, replicaAt(10))}, why: NoActive},
		"no answer":                         {polls: []Poll{silent}, why: NoAnswer},
		"the history changed in a takeover": {polls: []Poll{seen(activeAt(10), other), seen(activeAt(10), replicaAt(10))}, why: Equal},
	} {
		t.Run(name, func(t *testing.T) {
			p, now, again := NewProgress(time.Second), time.Time{}, false
			for _, poll := range c.polls {
				again = p.Add(poll, now)
				now = now.Add(time.Second)
			}
			verdicts := p.Verdicts()
			assert.Len(t, verdicts, 1)
			assert.Equal(t, c.why, verdicts[0].Why)
			assert.Equal(t, c.behind, verdicts[0].Behind)
			assert.Equal(t, c.left, again)
		})
	}
}

func TestMovedReplicaGetsFreshVerdict(t *testing.T) {
	p := NewProgress(time.Second)
	assert.True(t, p.Add(seen(activeAt(10), replicaAt(7)), time.Time{}))
	moved := seen(activeAt(10), replicaAt(10))
	moved.Map = vbmap.Map{{"a", "c"}}
	moved.Answers["c"] = moved.Answers["b"]
	assert.False(t, p.Add(moved, time.Time{}))
	assert.Equal(t, []Verdict{{Active: "a", Node: "c", Why: Equal, Streaming: true}}, p.Verdicts())
}
