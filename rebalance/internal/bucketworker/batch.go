package bucketworker

import (
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// batch is a [workercmd.Batch] whose caller hasn't got all results yet.
type batch struct {
	workercmd.Batch
	// open counts the orders without a result. results are those that the caller has yet to get.
	open    int
	results workercmd.Results
	// caller is nil while nobody waits for results.
	caller *actors.From
	// isDue means that the results mustn't wait for further ones. The timer patience sets it.
	isDue    bool
	patience actors.Timer
}

// patienceOver is the message of a batch's timer.
type patienceOver struct{ batch *batch }

// handleBatch starts a batch's orders, or lets the caller wait for more results of an earlier
// batch.
func (p *process) handleBatch(c *actors.Context, from actors.From, m workercmd.Batch) {
	b := p.batches[m.ID]
	if err := p.checkBatch(m, b != nil); err != nil {
		from.Reply(workercmd.Answer{Err: err})
		return
	}
	if b == nil {
		b = &batch{Batch: m, open: len(m.Orders)}
		p.batches[m.ID] = b
	}
	b.caller = &from
	for i, order := range m.Orders {
		if i == 0 || !order.Follows {
			p.startOrder(c, b, i)
		}
	}
	p.deliver(b)
}

func (p *process) checkBatch(m workercmd.Batch, isKnown bool) error {
	switch current := p.machine.newestEpoch(); {
	case m.Epoch != current:
		return &dcp.StaleEpoch{Got: m.Epoch, Current: current}
	case len(m.Orders) > workercmd.MaxOrders:
		return &dcp.OverloadedError{What: "commands in a batch", Limit: workercmd.MaxOrders}
	case isKnown && (len(m.Orders) > 0 || p.batches[m.ID].caller != nil):
		return fmt.Errorf("batch %d was sent twice", m.ID)
	case !isKnown && len(m.Orders) == 0:
		return fmt.Errorf("the results of batch %d are lost", m.ID)
	}
	return nil
}

func (p *process) startOrder(c *actors.Context, b *batch, i int) {
	p.start(c, b.Orders[i].Command, func(c *actors.Context, answer workercmd.Answer) {
		p.endOrder(c, b, workercmd.Result{Order: i, Answer: answer, Dropped: errors.Is(answer.Err, dcp.ErrSuspended)})
		p.deliver(b)
	})
}

// endOrder records a result, and starts or drops the order that follows.
func (p *process) endOrder(c *actors.Context, b *batch, r workercmd.Result) {
	if len(b.results) == 0 {
		b.patience = c.SendAfter(b.Patience, patienceOver{b})
	}
	b.results, b.open = append(b.results, r), b.open-1
	b.isDue = b.isDue || r.Err != nil // a failure must stop the rebalance at once
	switch next := r.Order + 1; {
	case next == len(b.Orders) || !b.Orders[next].Follows:
	case r.Err != nil || r.Dropped || p.machine.suspended || p.batches[b.ID] != b:
		p.endOrder(c, b, workercmd.Result{Order: next, Dropped: true})
	default:
		p.startOrder(c, b, next)
	}
}

// deliver gives a batch's caller the results, if they are complete or due.
func (p *process) deliver(b *batch) {
	if b.caller == nil || len(b.results) == 0 || (b.open > 0 && !b.isDue) {
		return
	}
	b.caller.Reply(workercmd.Answer{Value: b.results})
	b.patience.Stop()
	b.caller, b.results, b.isDue = nil, nil, false
	if b.open == 0 {
		delete(p.batches, b.ID)
	}
}

// forgetBatches fails the callers of all batches, because a new epoch begins.
func (p *process) forgetBatches(epoch uint64) {
	for id, b := range p.batches {
		if b.caller != nil {
			b.caller.Reply(workercmd.Answer{Err: &dcp.StaleEpoch{Got: b.Epoch, Current: epoch}})
		}
		b.caller = nil
		delete(p.batches, id)
	}
}
