package bucketworker

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	_ "github.com/shearpin/shearpin/test/seeds" // seeds rapid
)

func changeOf(epoch uint64, vb uint16) workercmd.Change {
	return workercmd.DeleteCopy{Epoch: epoch, VB: vb}
}

func changeOfAll(epoch uint64) workercmd.Change {
	return workercmd.Release{Epoch: epoch}
}

func preparedWorker(t *testing.T, epoch uint64) *machine {
	m := &machine{}
	require.Equal(t, []effect{settleReplications{epoch}, armGrace{epoch}}, m.prepare(-1, epoch))
	require.Equal(t, []effect{nowServing{epoch}, answerCaller{ID: -1}}, m.handleReplicationsSettled(epoch, nil))
	return m
}

func stale(id int, got, current uint64) effect {
	return answerCaller{ID: id, Err: &dcp.StaleEpoch{Got: got, Current: current}}
}

func TestUnpreparedWorkerRejectsChanges(t *testing.T) {
	m := &machine{}
	assert.Equal(t, []effect{stale(1, 0, 0)}, m.submit(1, changeOf(0, 7)))
	assert.Equal(t, []effect{stale(2, 4, 0)}, m.submit(2, changeOf(4, 7)))
	assert.Equal(t, []effect{stale(3, 0, 0)}, m.prepare(3, 0))
}

func TestWorkerRunsOnlyChangesOfPreparedEpoch(t *testing.T) {
	m := preparedWorker(t, 5)
	assert.Equal(t, []effect{stale(1, 4, 5)}, m.submit(1, changeOf(4, 7)))
	assert.Equal(t, []effect{stale(2, 6, 5)}, m.submit(2, changeOf(6, 7)))
	assert.Equal(t, []effect{runCommand{3, changeOf(5, 7)}}, m.submit(3, changeOf(5, 7)))
	assert.Equal(t, []effect{stale(4, 4, 5)}, m.prepare(4, 4))
	assert.Equal(t, []effect{answerCaller{ID: 5}}, m.prepare(5, 5), "the epoch is served already")
}

func TestAWorkerOnlySerialisesChangesToTheSameVBucket(t *testing.T) {
	m := preparedWorker(t, 5)
	assert.Equal(t, []effect{runCommand{1, changeOf(5, 7)}}, m.submit(1, changeOf(5, 7)))
	assert.Empty(t, m.submit(2, changeOf(5, 7)))
	assert.Equal(t, []effect{runCommand{3, changeOf(5, 8)}}, m.submit(3, changeOf(5, 8)), "vb 8 does not wait for vb 7")
	assert.Empty(t, m.submit(4, changeOfAll(5)))
	assert.Empty(t, m.submit(5, changeOf(5, 9)), "comes after an order on all")

	assert.Empty(t, m.handleCommandEnd(3))
	assert.Equal(t, []effect{runCommand{2, changeOf(5, 7)}}, m.handleCommandEnd(1))
	assert.Equal(t, []effect{runCommand{4, changeOfAll(5)}}, m.handleCommandEnd(2))
	assert.Equal(t, []effect{runCommand{5, changeOf(5, 9)}}, m.handleCommandEnd(4))
	assert.Empty(t, m.handleCommandEnd(5))
}

func TestPrepareWaitsForRunningCommandsAndRefusesQueuedOnes(t *testing.T) {
	m := preparedWorker(t, 5)
	m.submit(1, changeOf(5, 7))
	m.submit(2, changeOf(5, 7))
	assert.Equal(t, []effect{stale(2, 5, 6), settleReplications{6}, armGrace{6}}, m.prepare(3, 6))
	assert.Equal(t, []effect{stale(4, 5, 6)}, m.submit(4, changeOf(5, 8)), "the old epoch is over")
	assert.Equal(t, []effect{stale(5, 6, 6)}, m.submit(5, changeOf(6, 8)), "the new one has not begun")
	assert.Empty(t, m.prepare(6, 6))
	assert.Empty(t, m.handleReplicationsSettled(6, nil), "an order of the old epoch still runs")
	assert.Equal(t, []effect{nowServing{6}, answerCaller{ID: 3}, answerCaller{ID: 6}}, m.handleCommandEnd(1))
	assert.Equal(t, []effect{runCommand{7, changeOf(6, 8)}}, m.submit(7, changeOf(6, 8)))
}

func TestPrepareResetsNodeOnlyIfCommandsOutlastGracePeriod(t *testing.T) {
	m := preparedWorker(t, 5)
	m.submit(1, changeOf(5, 7))
	m.prepare(2, 6)
	assert.Empty(t, m.graceOver(5), "an earlier epoch's timer")
	assert.Equal(t, []effect{resetNode{}}, m.graceOver(6))
	assert.Empty(t, m.handleCommandEnd(1))
	assert.Empty(t, m.graceOver(6))
	assert.Equal(t, []effect{nowServing{6}, answerCaller{ID: 2}}, m.handleReplicationsSettled(6, nil))
	assert.Empty(t, m.graceOver(6))
}

func TestPrepareIsSupersededByAHigherEpoch(t *testing.T) {
	m := preparedWorker(t, 5)
	m.prepare(1, 6)
	assert.Equal(t, []effect{stale(1, 6, 7), settleReplications{7}, armGrace{7}}, m.prepare(2, 7))
	assert.Empty(t, m.handleReplicationsSettled(6, nil), "the answer of the epoch that was overtaken")
	assert.Equal(t, []effect{nowServing{7}, answerCaller{ID: 2}}, m.handleReplicationsSettled(7, nil))
}

func TestWorkerServesOnlyReadsWhenItsReplicationsCannotBeSettled(t *testing.T) {
	m := preparedWorker(t, 5)
	m.prepare(1, 6)
	broken := errors.New("broken")
	assert.Equal(t, []effect{answerCaller{ID: 1, Err: broken}}, m.handleReplicationsSettled(6, broken))
	assert.Equal(t, []effect{stale(2, 5, 0)}, m.submit(2, changeOf(5, 7)))
	assert.Equal(t, []effect{stale(3, 6, 0)}, m.submit(3, changeOf(6, 7)))
}

// TestWorkerFencing runs random histories and checks on each that no command of another epoch than
// the prepared one starts, that no two commands on one vbucket overlap, that they start in order of
// arrival, that nothing of a lower epoch runs once an epoch is prepared, and that every request is
// answered exactly once.
func TestWorkerFencing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := &workerHistory{t: t, machine: &machine{}, open: map[int]bool{}, running: map[int]workercmd.Change{}}
		for range rapid.IntRange(1, 60).Draw(t, "events") {
			h.event()
		}
		h.drain()
		require.Empty(t, h.open, "every request is answered")
	})
}

type workerHistory struct {
	t        *rapid.T
	machine  *machine
	lastID   int
	open     map[int]bool
	running  map[int]workercmd.Change
	started  []int
	settling []uint64
	serving  uint64
}

func (h *workerHistory) event() {
	h.lastID++
	id := h.lastID
	epoch := uint64(rapid.IntRange(1, 5).Draw(h.t, "epoch"))
	vb := uint16(rapid.IntRange(0, 2).Draw(h.t, "vb"))
	switch rapid.IntRange(0, 5).Draw(h.t, "kind") {
	case 0, 1:
		h.open[id] = true
		h.perform(h.machine.submit(id, changeOf(max(epoch, h.serving), vb)))
	case 2:
		h.open[id] = true
		h.perform(h.machine.submit(id, changeOfAll(epoch)))
	case 3:
		h.open[id] = true
		h.perform(h.machine.prepare(id, epoch))
	case 4:
		h.settle()
	case 5:
		h.end()
	}
}

func (h *workerHistory) settle() {
	if len(h.settling) > 0 {
		epoch := h.settling[0]
		h.settling = h.settling[1:]
		h.perform(h.machine.handleReplicationsSettled(epoch, nil))
	}
}

func (h *workerHistory) end() {
	if len(h.started) > 0 {
		i := rapid.IntRange(0, len(h.started)-1).Draw(h.t, "which")
		id := h.started[i]
		h.started = slices.Delete(h.started, i, i+1)
		delete(h.running, id)
		require.True(h.t, h.open[id])
		delete(h.open, id)
		h.perform(h.machine.handleCommandEnd(id))
	}
}

func (h *workerHistory) drain() {
	for len(h.settling) > 0 || len(h.started) > 0 {
		h.settle()
		h.end()
	}
}

func (h *workerHistory) perform(effects []effect) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case answerCaller:
			require.True(h.t, h.open[e.ID], "answered once")
			delete(h.open, e.ID)
		case settleReplications:
			h.settling = append(h.settling, e.Epoch)
		case nowServing:
			require.Greater(h.t, e.Epoch, h.serving)
			require.Empty(h.t, h.running, "nothing of a lower epoch runs")
			h.serving = e.Epoch
		case runCommand:
			require.Equal(h.t, h.serving, e.Command.UnderEpoch())
			scope, vb := workercmd.ScopeOf(e.Command)
			all := scope == workercmd.WholeBucket
			for id, other := range h.running {
				otherScope, otherVB := workercmd.ScopeOf(other)
				otherAll := otherScope == workercmd.WholeBucket
				require.False(h.t, all || otherAll || vb == otherVB, "overlaps")
				if !all && vb == otherVB {
					require.Less(h.t, id, e.ID)
				}
			}
			h.running[e.ID] = e.Command
			h.started = append(h.started, e.ID)
		}
	}
}

func TestTheNextManagerMustPrepareTheSameEpochAgain(t *testing.T) {
	m := preparedWorker(t, 5)
	assert.Equal(t, []effect{runCommand{1, changeOf(5, 7)}}, m.submit(1, changeOf(5, 7)))
	assert.Empty(t, m.submit(2, changeOf(5, 7)))
	assert.Equal(t, []effect{answerCaller{ID: 2, Err: dcp.ErrSuspended}}, m.suspend())
	assert.Equal(t, []effect{stale(3, 5, 0)}, m.submit(3, changeOf(5, 8)))
	assert.Equal(t, []effect{settleReplications{5}, armGrace{5}}, m.prepare(4, 5))
	assert.Empty(t, m.handleReplicationsSettled(5, nil), "the first command has not ended")

	assert.Equal(t, []effect{answerCaller{ID: 4, Err: dcp.ErrSuspended}}, m.suspend())
	assert.Empty(t, m.handleCommandEnd(1))
	assert.Equal(t, []effect{settleReplications{5}, armGrace{5}}, m.prepare(5, 5))
	assert.Equal(t, []effect{nowServing{5}, answerCaller{ID: 5}}, m.handleReplicationsSettled(5, nil))
	assert.Equal(t, []effect{runCommand{6, changeOf(5, 8)}}, m.submit(6, changeOf(5, 8)))

	assert.Empty(t, m.suspend())
	m.resume()
	assert.Equal(t, []effect{runCommand{7, changeOf(5, 9)}}, m.submit(7, changeOf(5, 9)), "the same manager is back")

	assert.Empty(t, m.suspend())
	m.replace()
	m.resume()
	assert.Equal(t, []effect{stale(8, 5, 0)}, m.submit(8, changeOf(5, 10)), "the next manager is back, which has prepared nothing")
}
