package repair

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// powerFailure is a vbucket whose copies both had 15 changes on disk when they crashed. The active
// on n1 has created four collections since, and its agent runs release 1.2, so it reports 0 as
// loaded.
type powerFailure struct {
	load string
	// history is n1's answer to a request for its failover log, and asked counts those requests.
	history func() (workercmd.History, error)
	asked   atomic.Int32
}

var branchedAt15 = []kv.FailoverEntry{{UUID: 2, Seqno: 15}, {UUID: 1}}

func (f *powerFailure) ask(node string, c workercmd.Command) (any, error) {
	if _, ok := c.(workercmd.ReadHistory); ok && node == "n1" {
		f.asked.Add(1)
		return f.history()
	} else if ok {
		return workercmd.History{Entries: branchedAt15[1:], Load: f.load}, nil
	}
	vbCopy := workercmd.Copy{State: mcbp.VBucketReplica, HighSeqno: 15, Complete: 15, Persisted: 15, HighPrepared: 14, UUID: 1}
	answer := workercmd.Copies{Admits: f.load == "first", Load: f.load}
	if node == "n1" {
		vbCopy.State, vbCopy.Topology = mcbp.VBucketActive, [][]string{{"n1", "n2"}}
	}
	if node == "n1" && !answer.Admits {
		vbCopy.HighSeqno, vbCopy.Complete, vbCopy.Persisted, vbCopy.UUID = 19, 19, 19, 2
		answer.Loaded = map[uint16]uint64{0: 0}
	}
	answer.Copies = map[uint16]workercmd.Copy{0: vbCopy}
	return answer, nil
}

// afterPowerFailure returns a run that has seen the copies before their crash.
func afterPowerFailure(t *testing.T) (*powerFailure, *run) {
	f := &powerFailure{load: "first"}
	r := begun(f.ask, vbmap.Chain{"n1", "n2"})
	_, err := observed(t, r)
	require.NoError(t, err)
	f.load = "second"
	f.history = func() (workercmd.History, error) {
		return workercmd.History{Entries: branchedAt15, High: 19, Load: "second"}, nil
	}
	return f, r
}

func observed(t *testing.T, r *run) (*poll, error) {
	p := r.poll(t.Context(), r.ready)
	return p, r.observe(t.Context(), p.asked, p.answers)
}

func TestTheFailoverLogShowsWhatWasLoadedIfAnOlderAgentDoesNot(t *testing.T) {
	f, r := afterPowerFailure(t)
	p, err := observed(t, r)
	require.NoError(t, err)
	d := p.decideAll(t.Context())[0]
	require.Nil(t, d.Hold)
	assert.Equal(t, vbmap.Chain{"n1", "n2"}, d.Chain)
	assert.Empty(t, d.Discarded)

	f.asked.Store(0)
	_, err = observed(t, r)
	require.NoError(t, err)
	assert.Zero(t, f.asked.Load(), "a known incarnation may only be paused for a failover, which must be quick")
}

func TestNothingIsRecordedAsLoadedUntilTheFailoverLogIsRead(t *testing.T) {
	for name, history := range map[string]func() (workercmd.History, error){
		"the node hangs": func() (workercmd.History, error) { return workercmd.History{}, context.DeadlineExceeded },
		"the engine has crashed again": func() (workercmd.History, error) {
			return workercmd.History{Entries: append([]kv.FailoverEntry{{UUID: 3, Seqno: 19}}, branchedAt15...), Load: "third"}, nil
		},
	} {
		f, r := afterPowerFailure(t)
		f.history, history = history, f.history
		_, err := observed(t, r)
		require.Error(t, err, name)

		f.history = history
		_, err = observed(t, r)
		require.NoError(t, err, name)
		loaded, _ := r.known.Unadmitted(insync.Key{Node: "n1"})
		assert.EqualValues(t, 15, loaded, name)
	}
}
