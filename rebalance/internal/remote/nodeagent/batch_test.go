package nodeagent

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

const patience = 50 * time.Millisecond

// batch sends a batch of epoch 3.
func (m *manager) batch(id int, orders ...workercmd.Order) (workercmd.Results, error) {
	name, args, err := wire.EncodeCommand(workercmd.Batch{Epoch: 3, ID: id, Orders: orders, Patience: patience})
	if err != nil {
		return nil, err
	}
	answer, err := m.ask(name, args)
	if err != nil {
		return nil, err
	}
	return wire.DecodeResults(answer.Value, errs)
}

func TestAnOrderOnlyFollowsOneThatHasSucceeded(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m := a.manager("m1", 1)
		m.leads(3)
		results, err := m.batch(1, workercmd.Order{Command: activate(3, 7)}, workercmd.Order{Command: activate(3, 8), Follows: true})
		require.NoError(t, err)
		assert.Equal(t, workercmd.Results{{Order: 0}, {Order: 1}}, results)

		results, err = m.batch(2, workercmd.Order{Command: activate(2, 7)}, workercmd.Order{Command: activate(3, 8), Follows: true})
		require.NoError(t, err)
		assert.Equal(t, workercmd.Results{{Order: 0, Err: &dcp.StaleEpoch{Got: 2, Current: 3}}, {Order: 1, Dropped: true}}, results)
		assert.Equal(t, []string{"7 active", "8 active"}, a.engine.receivedCommands())
	})
}

func TestASlowOrderHoldsUpTheOtherResultsOnlyBriefly(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m, slow := a.manager("m1", 1), make(chan struct{})
		m.leads(3)
		a.engine.slow[7] = slow
		began := time.Now()
		results, err := m.batch(1, workercmd.Order{Command: activate(3, 7)}, workercmd.Order{Command: activate(3, 8)})
		require.NoError(t, err)
		assert.Equal(t, workercmd.Results{{Order: 1}}, results)
		assert.Equal(t, patience, time.Since(began))

		close(slow)
		results, err = m.batch(1)
		require.NoError(t, err)
		assert.Equal(t, workercmd.Results{{Order: 0}}, results)
		_, err = m.batch(1)
		assert.ErrorContains(t, err, "the results of batch 1 are lost", "the worker keeps no finished batch")
	})
}

func TestANewEpochEndsABatch(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m, slow := a.manager("m1", 1), make(chan struct{})
		m.leads(3)
		a.engine.slow[7] = slow
		ended := make(chan error, 1)
		go func() {
			_, err := m.batch(1, workercmd.Order{Command: activate(3, 7)}, workercmd.Order{Command: activate(3, 8), Follows: true})
			ended <- err
		}()
		synctest.Wait()
		prepared := m.later("p", workercmd.Prepare{Epoch: 4})
		assert.ErrorAs(t, <-ended, new(*dcp.StaleEpoch))
		close(slow)
		require.NoError(t, <-prepared)
		assert.Equal(t, []string{"7 active"}, a.engine.receivedCommands())
	})
}

func TestNoOrderFollowsAfterTheSessionHasEnded(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m, slow := a.manager("m1", 1), make(chan struct{})
		m.leads(3)
		a.engine.slow[7] = slow
		time.AfterFunc(time.Minute, func() { close(slow) })
		results, err := m.batch(1, workercmd.Order{Command: activate(3, 7)}, workercmd.Order{Command: activate(3, 8), Follows: true})
		require.NoError(t, err)
		assert.Equal(t, workercmd.Result{Order: 1, Dropped: true}, results[1])
		assert.Equal(t, []string{"7 active"}, a.engine.receivedCommands())
	})
}

func TestEachRequestToStopIsAnnouncedOnce(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		a.server.Stops = handover.NewRelay("")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go a.server.announceStops(ctx)
		for asked := range uint64(3) {
			actortest.Elapse(time.Second)
			assert.Equal(t, asked, a.server.events.number())
			asking, end := context.WithTimeout(ctx, time.Second)
			require.Error(t, handover.Call{}.Ask(asking, a.server.Stops), "no leader answers")
			end()
		}
	})
}
