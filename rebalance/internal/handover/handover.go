// Package handover is the part of a handover that runs on the stopping machine. Package healing has
// the leader's part.
//
// Whoever is about to stop an engine calls [Call.Ask], which leaves a request in a [Mailbox]. The
// agent's [Relay] adds the request to its machine reports, which marks the node as stopping, and
// puts the leader's answers into the mailbox.
package handover

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

const (
	// DefaultTimeout applies if the caller's context has no deadline.
	DefaultTimeout = time.Minute
	// Expiry is how long a node stays marked after its caller has stopped waiting. If the engine
	// still runs by then, the stop was called off.
	Expiry = time.Minute

	maxSilence   = 10 * time.Second
	pollInterval = 100 * time.Millisecond
)

// Answer is the leader's answer to the request with the same ID.
type Answer struct {
	ID string `json:"id"`
	// Final means that the engine may stop. Other answers only show that a leader is at work.
	Final bool `json:"final,omitempty"`
	// Problem says why the node has not left all its buckets.
	Problem string `json:"problem,omitempty"`
	// Queued says what the handover is waiting for.
	Queued string `json:"queued,omitempty"`
	// Kind repeats the request's, unless the leader or the agent is older than 1.1.
	Kind Kind `json:"kind,omitempty"`
}

// delivery is an answer in a mailbox. At tells repeated answers apart.
type delivery struct {
	Answer
	At time.Time `json:"at"`
	// Removed answers every request: the node has been removed from its cluster.
	Removed bool `json:"removed,omitempty"`
}

// Call has the options of a request. The zero value is valid.
type Call struct {
	// BySystemd and Kind are as in [Stop].
	BySystemd bool
	Kind      Kind
	// OnQueued is called with each new reason why the handover has to wait.
	OnQueued func(reason string)
	// OnUnchecked is called once if an older release treats a call for permission as certain.
	OnUnchecked func()
	// AgentDone ends the call when it is closed.
	AgentDone <-chan struct{}
}

// Ask asks the leader to move the node's actives away, and waits until the engine may stop. An
// error says why the handover is incomplete. Calls that overlap share a handover, except that a
// call for permission yields to any other kind. It also ends if its process dies.
func (c Call) Ask(ctx context.Context, box Mailbox) error {
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, DefaultTimeout)
		defer cancel()
	}
	if other := pending(box); c.yieldsTo(other.Stop) && time.Now().Before(other.Deadline) {
		return errStoppingAnyway
	}
	w := waiter{Call: c, box: box}
	if c.Kind == Permission {
		if box.isFull() && !get[delivery](box, AnswerFile).Removed {
			return fmt.Errorf("the handover can't be requested: %w", errDiskFull)
		}
		if unlock := box.lock(ctx); unlock != nil {
			defer unlock()
			w.own.IsLocked = true
		}
	}
	if err := w.post(ctx); err != nil {
		return err
	}
	err := w.await(ctx)
	if get[Stop](box, RequestFile).ID != w.own.ID { // it was cleared or replaced
		return err
	}
	w.own.Deadline = time.Now()
	unended := put(box, RequestFile, w.own)
	if err == nil { // the final answer ends the request too, and the node is out by now
		return nil
	}
	return errors.Join(err, unended)
}

var errStoppingAnyway = errors.New("another call is stopping the engine without asking for permission. " +
	"Ask again once the engine is back")

// yieldsTo reports whether c must neither hold up another request, nor take its answer for a
// permission.
func (c Call) yieldsTo(other Stop) bool {
	return c.Kind == Permission && other.ID != "" && other.Kind != c.Kind
}

// waiter is a call in progress.
type waiter struct {
	Call
	box Mailbox
	own request
	// last is the latest answer, which arrived at heard.
	last  delivery
	heard time.Time
	// queued is the latest reason to wait. Once there is one, silence doesn't end the call, because
	// the only manager may be on the machine that reboots first.
	queued string
}

func (w *waiter) post(ctx context.Context) error {
	w.own.Stop, w.heard = Stop{ID: rand.Text(), BySystemd: w.BySystemd, Kind: w.Kind}, time.Now()
	w.own.Deadline, _ = ctx.Deadline()
	if err := put(w.box, RequestFile, w.own); err != nil {
		return fmt.Errorf("the handover can't be requested: %w", err)
	}
	return nil
}

func (w *waiter) await(ctx context.Context) error {
	for timing.Sleep(ctx, pollInterval) {
		current := get[Stop](w.box, RequestFile)
		w.read(current.ID)
		isOwn := current.ID == w.own.ID
		switch {
		case w.yieldsTo(current):
			return errStoppingAnyway
		case w.last.Removed, w.last.Final && w.last.Problem == "":
			return nil
		case current.ID == "":
			return errors.New("the request is gone, probably because the engine has restarted" + w.wayOut(askAgain))
		case w.last.Final && w.last.ID == w.own.ID:
			return errors.New(printable.Line(w.last.Problem))
		case !isOwn && (w.last.Final || !time.Now().Before(current.Deadline)): // a later call has failed, and may have had less time
			w.last = delivery{}
			if err := w.post(ctx); err != nil {
				return err
			}
		case w.queued == "" && time.Since(w.heard) >= maxSilence:
			if w.box.isFull() {
				return fmt.Errorf("no answer has arrived for %v, probably because the agent can't write it: %w", maxSilence, errDiskFull)
			}
			return fmt.Errorf("no manager has answered for %v: there is no leader, the agent or the engine is down, "+
				"the node is not a member, or the leader or the agent is older than 0.9%s", maxSilence,
				w.wayOut("If the engine is stopped, there is nothing to hand over: reboot while the other machines are up. "+
					"Otherwise ask again once the status shows a leader and this node's agent"))
		}
		select {
		case <-w.AgentDone:
			return errors.New("the agent has stopped" + w.wayOut(askAgain))
		default:
		}
	}
	if w.last.Queued != "" {
		return fmt.Errorf("the handover was still waiting (%s): %w%s", w.queued, context.Cause(ctx), w.wayOut(askAgain))
	}
	return fmt.Errorf("the handover is not complete: %w%s", context.Cause(ctx), w.wayOut(askAgain))
}

const askAgain = "Ask again when the status shows nothing wrong, and allow enough time"

// wayOut returns a sentence to append to an error, unless the engine stops anyway.
func (c Call) wayOut(text string) string {
	if c.Kind != Permission {
		return ""
	}
	return ". " + text
}

// read takes note of a new answer to the request with the given ID, or to the call's own, which
// an overlapping call may have replaced since.
func (w *waiter) read(id string) {
	next := get[delivery](w.box, AnswerFile)
	isNew := (next.ID == id || next.ID == w.own.ID) && (next.Final || !next.At.Equal(w.last.At))
	if !isNew && !next.Removed {
		return
	}
	w.last, w.heard = next, time.Now()
	if w.OnUnchecked != nil && w.Kind == Permission && next.ID == w.own.ID && next.Kind != w.Kind {
		w.OnUnchecked()
		w.OnUnchecked = nil
	}
	if reason := printable.Line(next.Queued); reason != "" && reason != w.queued {
		w.queued = reason
		if w.OnQueued != nil {
			w.OnQueued(reason)
		}
	}
}
