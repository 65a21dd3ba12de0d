package move

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/schedule"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// begunMover has the moves of vbuckets 0 and 1 from n0 to n3, and of 2 from n1 to n3, in flight.
func begunMover(t *testing.T) *Mover {
	var plans []Plan
	for vb, old := range []vbmap.Chain{{"n0", "n1"}, {"n0", "n2"}, {"n1", "n2"}} {
		plan, ok := NewPlan(uint16(vb), old, vbmap.Chain{"n3", old[1]})
		require.True(t, ok)
		plans = append(plans, plan)
	}
	m := NewMover(plans, schedule.Limits{})
	m.Begin(false)
	require.Len(t, m.inFlight, 3)
	return m
}

func TestACrashIsAttributedToAMove(t *testing.T) {
	m := begunMover(t)
	for _, test := range []struct {
		why                string
		producer, consumer string
		named              []uint16
		want               uint16
		nobody             bool
	}{
		{why: "the vbucket that it names", producer: "n0", consumer: "n3", named: []uint16{1}, want: 1},
		{why: "the first that moves", producer: "n0", consumer: "n3", named: []uint16{9, 1, 0}, want: 1},
		{why: "one that depends on the replication", producer: "n1", consumer: "n3", want: 2},
		{why: "no move names it", producer: "n2", consumer: "n1", named: []uint16{9}, nobody: true},
		{why: "no move depends on it", producer: "n2", consumer: "n1", nobody: true},
	} {
		plan, ok := m.Blame(test.producer, test.consumer, test.named)
		assert.Equal(t, !test.nobody, ok, test.why)
		assert.Equal(t, test.want, plan.VB, test.why)
	}
}

func TestAStopLetsTakeoversFinish(t *testing.T) {
	m := begunMover(t)
	assert.Equal(t, []MoverEffect{StopMove{0}, StopMove{1}, StopMove{2}}, m.Stop(errStopped))
	assert.Empty(t, m.Stop(errStopped))
	assert.Empty(t, m.Failed(0, errStopped))
	assert.Empty(t, m.Fail(errCrashed), "the first reason wins")
	effects := m.Done(1)
	assert.Len(t, effects, 1)
	assert.IsType(t, Progress{}, effects[0])
	assert.Equal(t, []MoverEffect{Over{errStopped}}, m.Failed(2, errors.New("broken")))
	assert.Equal(t, 1, m.done)
}
