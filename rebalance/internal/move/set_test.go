package move

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// setRun plays the process of a set, whose nodes answer when the test says so.
type setRun struct {
	*Set
	t *testing.T
	// asks and commits are the requests without an answer, oldest first.
	asks    []Ask
	commits []Commit
	// orders has the orders of each batch, by its ID.
	orders   map[int][]workercmd.Order
	requests int
	ready    []uint16
	ended    []uint16
	failures []*Failure
}

// beginSet begins the moves of the given number of vbuckets from [n0 n1] to [n2 n1].
func beginSet(t *testing.T, moves uint16) *setRun {
	r := &setRun{Set: NewSet(workercmd.Token{Epoch: 5, Owner: "rebalance"}, testLimits, VerifyNothing), t: t}
	r.orders = map[int][]workercmd.Order{}
	for vb := range moves {
		plan, _ := NewPlan(vb, vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n2", "n1"})
		r.take(r.Combine(vb, r.Add(plan).Begin()))
	}
	r.take(r.Flush())
	return r
}

func (r *setRun) take(effects []Effect) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case Ask:
			r.asks, r.requests = append(r.asks, e), r.requests+1
			if b, isBatch := e.Command.(workercmd.Batch); isBatch && len(b.Orders) > 0 {
				r.orders[b.ID] = b.Orders
			}
		case Commit:
			r.commits = append(r.commits, e)
		case OfMove:
			switch of := e.Effect.(type) {
			case Ready:
				r.ready = append(r.ready, e.VB)
			case Finished:
				r.ended, r.failures = append(r.ended, e.VB), append(r.failures, of.Failure)
			}
		}
	}
}

func goodAnswer(c workercmd.Command) any {
	switch c.(type) {
	case workercmd.ReadSeqno:
		return workercmd.Seqnos{High: 42, Durable: workercmd.DurablePosition{UUID: 1}}
	case workercmd.ReadBackfill:
		return workercmd.Backfill{Status: "in-memory"}
	case workercmd.AwaitPersisted:
		return workercmd.Persisted{}
	}
	return nil
}

// reply answers the oldest request, and flushes.
func (r *setRun) reply(value any, err error) {
	r.t.Helper()
	require.NotEmpty(r.t, r.asks)
	ask := r.asks[0]
	r.asks = r.asks[1:]
	r.take(r.Answered(ask.ID, value, err))
	r.take(r.Flush())
}

// succeed answers the oldest request. Of a batch, it only answers the given orders, if any.
func (r *setRun) succeed(only ...int) {
	r.t.Helper()
	b, isBatch := r.asks[0].Command.(workercmd.Batch)
	if !isBatch {
		r.reply(goodAnswer(r.asks[0].Command), nil)
		return
	}
	var results workercmd.Results
	for i, order := range r.orders[b.ID] {
		if only == nil || slices.Contains(only, i) {
			results = append(results, workercmd.Result{Order: i, Value: goodAnswer(order.Command)})
		}
	}
	r.reply(results, nil)
}

// untilIdle answers all requests to nodes.
func (r *setRun) untilIdle() {
	for len(r.asks) > 0 {
		r.succeed()
	}
}

func (r *setRun) proceed() {
	for _, vb := range r.ready {
		r.take(r.Combine(vb, r.moves[vb].Proceed()))
	}
	r.ready = nil
	r.take(r.Flush())
}

func (r *setRun) commit(err error) {
	r.take(r.Answered(r.commits[0].ID, nil, err))
	r.commits = r.commits[1:]
	r.take(r.Flush())
}

// pending describes the commands in the requests without an answer.
func (r *setRun) pending() (texts []string) {
	for _, ask := range r.asks {
		orders := []workercmd.Order{{Command: ask.Command}}
		if b, isBatch := ask.Command.(workercmd.Batch); isBatch {
			orders = b.Orders
		}
		for _, order := range orders {
			_, vb := workercmd.ScopeOf(order.Command)
			texts = append(texts, fmt.Sprintf("%s, vb %d: %v", ask.Node, vb, order.Command))
		}
	}
	return texts
}

func TestManyMovesNeedNoMoreRequestsThanOne(t *testing.T) {
	requests := func(moves uint16) int {
		r := beginSet(t, moves)
		r.untilIdle()
		r.proceed()
		r.untilIdle()
		require.Len(t, r.commits, 1)
		require.Len(t, r.commits[0].Plans, int(moves))
		r.commit(nil)
		r.untilIdle()
		require.Equal(t, make([]*Failure, moves), r.failures)
		require.Empty(t, r.moves)
		require.Empty(t, r.sent)
		return r.requests
	}
	assert.Equal(t, 10, requests(1))
	assert.Equal(t, 10, requests(wave))
}

func TestABatchHasALimitedSize(t *testing.T) {
	r := beginSet(t, workercmd.MaxOrders)
	require.Len(t, r.asks, 2, "each move has two commands")
	for _, ask := range r.asks {
		assert.Len(t, ask.Command.(workercmd.Batch).Orders, workercmd.MaxOrders)
	}
}

func TestASlowCommandHoldsUpNoOtherMove(t *testing.T) {
	r := beginSet(t, 2)
	r.succeed(2, 3)
	collect := r.asks[0]
	assert.Empty(t, collect.Command.(workercmd.Batch).Orders, "it asks for the remaining results")
	r.asks = r.asks[1:]
	r.untilIdle()
	assert.Equal(t, []uint16{1}, r.ready)

	r.asks = []Ask{collect}
	r.succeed(0, 1)
	r.untilIdle()
	assert.Equal(t, []uint16{1, 0}, r.ready)
}

func TestOnlyTheMoveWhoseCommandFailsIsBlamed(t *testing.T) {
	r, broken := beginSet(t, 2), errors.New("broken")
	r.reply(workercmd.Results{{Order: 0}, {Order: 1}, {Order: 2, Err: broken}, {Order: 3, Dropped: true}}, nil)
	assert.Equal(t, []uint16{1}, r.ended)
	assert.Equal(t, "refused at replica on n2: broken", r.failures[0].String())
}

func TestAFailedOrMalformedAnswerFailsAllMovesOfItsBatch(t *testing.T) {
	for name, answer := range map[string]workercmd.Answer{
		"an error": {Err: errors.New("broken")}, "nothing": {}, "no results": {Value: workercmd.Results{}},
		"an unknown order": {Value: workercmd.Results{{Order: 4}}},
	} {
		r := beginSet(t, 2)
		r.reply(answer.Value, answer.Err)
		assert.Equal(t, []uint16{0, 1}, r.ended, name)
		assert.NotContains(t, r.failures, (*Failure)(nil), name)
		assert.Empty(t, r.asks, name)
	}
}

func TestAnAbortedMoveIsUndoneAfterItsEarlierChangesWhileTheOthersGoOn(t *testing.T) {
	r := beginSet(t, 2)
	undo, _ := r.moves[0].Abort()
	r.take(r.Combine(0, undo))
	r.take(r.Flush())
	assert.NotContains(t, r.pending(), "n2, vb 0: close of its stream")
	r.succeed(0, 2, 3)
	assert.NotContains(t, r.pending(), "n2, vb 0: close of its stream", "the stream that was sent ahead may still open")
	r.asks = append(r.asks[1:2], append(r.asks[:1:1], r.asks[2:]...)...) // the request for the last result comes first
	r.succeed(1)
	assert.Contains(t, r.pending(), "n2, vb 0: close of its stream")
	r.untilIdle()
	assert.Equal(t, Aborted, r.failures[0].Why)
	assert.Equal(t, []uint16{1}, r.ready)
}

func TestADroppedCommandIsSentAgain(t *testing.T) {
	r := beginSet(t, 2)
	r.reply(workercmd.Results{{Order: 0, Dropped: true}, {Order: 1, Dropped: true}, {Order: 2}, {Order: 3, Dropped: true}}, nil)
	assert.ElementsMatch(t, []string{
		"n2, vb 0: state replica", "n2, vb 0: stream from n0", "n2, vb 1: stream from n0", "n1, vb 1: stream from n0",
	}, r.pending())
}

func TestAnAgentWithoutBatchesGetsEachCommandOnItsOwn(t *testing.T) {
	r := beginSet(t, 2)
	r.reply(nil, workercmd.ErrNoBatches)
	assert.Equal(t, []string{"n2, vb 0: state replica", "n2, vb 1: state replica"}, r.pending())
	for len(r.asks) > 0 {
		_, isBatch := r.asks[0].Command.(workercmd.Batch)
		assert.Equal(t, r.asks[0].Node != "n2", isBatch)
		r.succeed()
	}
	assert.Equal(t, []uint16{0, 1}, r.ready)
}

func TestACommitOnlyWaitsBrieflyForAnotherTakeover(t *testing.T) {
	r := beginSet(t, 2)
	r.untilIdle()
	r.proceed()
	assert.Equal(t, urgentPatience, r.asks[0].Command.(workercmd.Batch).Patience)
	effects := r.Answered(r.asks[0].ID, workercmd.Results{{Order: 0}, {Order: 1}}, nil)
	assert.Contains(t, fmt.Sprint(effects), "timer poll 20ms")
	r.take(r.Flush())
	assert.Empty(t, r.commits)
	r.Fired(commitsDue)
	r.take(r.Flush())
	require.Len(t, r.commits, 1)
	assert.Len(t, r.commits[0].Plans, 1)
}

func TestTakeoversGoBeforeTheMovesThatHaveYetToSwitch(t *testing.T) {
	for name, release := range map[string]func(*setRun){
		"until their commit": func(r *setRun) { r.commit(nil) },
		"but not for ever":   func(r *setRun) { r.Fired(precedenceOver); r.take(r.Flush()) },
	} {
		r := beginSet(t, 1)
		r.Fired(precedenceOver) // of earlier takeovers
		r.untilIdle()
		r.take(r.Combine(0, r.moves[0].Proceed()))
		plan, _ := NewPlan(1, vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n2", "n1"})
		r.take(r.Combine(1, r.Add(plan).Begin()))
		effects := r.Flush()
		assert.Contains(t, effects, SetTimer{precedenceOver, mostPrecedence}, name)
		r.take(effects)
		assert.NotContains(t, r.pending(), "n2, vb 1: state replica", name)
		r.succeed()
		assert.Empty(t, r.asks, name)
		release(r)
		assert.Contains(t, r.pending(), "n2, vb 1: state replica", name)
	}
}

func TestTheMoveWhoseChainConflictsFailsFirst(t *testing.T) {
	r := beginSet(t, 3)
	r.untilIdle()
	r.proceed()
	r.untilIdle()
	r.commit(&store.ChainConflictError{VB: 2})
	assert.Equal(t, []uint16{2, 1, 0}, r.ended)
}
