// Package handover is the part of a handover that runs on the stopping machine. In a handover, the
// leader moves a node's actives to other nodes before the node's engine stops. Package healing has
// the leader's part, and its documentation describes a whole reboot.
//
// Whoever is about to stop an engine calls [Call.Ask], which leaves a request in a [Mailbox]. The
// agent's [Relay] adds the request to the reports that the agent sends to the leader. A request in
// these reports is called the node's mark. The relay also puts the leader's answers into the
// mailbox, where Ask reads them.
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
	// DefaultTimeout applies if the caller's context has no deadline. It starts again whenever
	// actives have moved, but the whole call takes at most LongestDefault.
	DefaultTimeout = time.Minute
	LongestDefault = 5 * time.Minute
	// Expiry is how long a [Stop] stays valid after its deadline, which gives the engine time to
	// shut down. If the engine is still running after that, the shutdown is assumed to have been
	// called off.
	Expiry = time.Minute

	// maxSilence is how long a call waits without any answer from a leader, unless a leader has
	// already given it a reason to wait.
	maxSilence = 10 * time.Second
	// pollInterval is how often a call reads the mailbox.
	pollInterval = 100 * time.Millisecond
)

// Answer is the leader's answer to the request with the same ID.
type Answer struct {
	ID string `json:"id"`
	// Final means that the leader has finished with the request. Other answers only show that a
	// leader is working on it. After a final answer the engine may stop, except that a Problem
	// denies a request for [Permission].
	Final bool `json:"final,omitempty"`
	// Problem is only set in a final answer. It says why the node hasn't left all its buckets, or
	// why the cluster can't spare the machine now.
	Problem string `json:"problem,omitempty"`
	// CannotFlush is only set in a final answer. It means that the engine is unable to write a
	// bucket's files, and so would hang in a clean stop.
	CannotFlush bool `json:"cannot_flush,omitempty"`
	// IsExpendable is only set in a final answer. It means that the engine has no change that the
	// other nodes lack.
	IsExpendable bool `json:"expendable,omitempty"`
	// Queued says what the handover is waiting for.
	Queued string `json:"queued,omitempty"`
	// Moved counts the actives that this leader has moved off the node. Managers and agents with
	// release 1.4 leave it out, so a call through them keeps its first deadline.
	Moved int `json:"moved,omitempty"`
}

// delivery is an answer as it is kept in a mailbox. The field At is when the agent delivered the
// answer, which lets a caller notice that the same answer has arrived again.
type delivery struct {
	Answer
	At time.Time `json:"at"`
	// Removed means that the node is no longer part of a cluster, and so has nothing to hand over.
	// While it is set, every request to stop succeeds at once, whatever its ID.
	Removed bool `json:"removed,omitempty"`
}

// Call has the options of a request. The zero value is valid.
type Call struct {
	// BySystemd and Kind are as in [Stop].
	BySystemd bool
	Kind      Kind
	// OnQueued is called with each new reason why the handover has to wait.
	OnQueued func(reason string)
	// AgentDone is a channel that is closed when the agent stops. The call then fails, because no
	// answer can arrive.
	AgentDone <-chan struct{}
}

// Ask asks the leader to move the node's actives away, and waits for the final answer. An error
// says why the handover is incomplete, or why the engine shouldn't stop now. Calls that overlap
// share one handover. A deadline of ctx is a hard limit. Without one, [DefaultTimeout] applies.
//
// A call for [Permission] fails if a call of another [Kind] is under way. If its process dies, the
// agent treats the request as ended.
func (c Call) Ask(ctx context.Context, box Mailbox) error {
	if other := pending(box); c.yieldsTo(other.Stop) && !other.HasEnded && time.Now().Before(other.Deadline) {
		return errStoppingAnyway
	}
	ctx, limit := withLimit(ctx)
	defer limit.stop()
	w := waiter{Call: c, box: box, limit: limit}
	if c.Kind == Permission {
		if box.isFull() && len(box.read(AnswerFile)) == 0 {
			return fmt.Errorf("the handover can't be requested: %w", errDiskFull)
		}
		if unlock := box.lock(ctx); unlock != nil {
			defer unlock()
			w.own.IsLocked = true
		}
	}
	if err := w.post(); err != nil {
		return err
	}
	err := w.await(ctx)
	if get[Stop](box, RequestFile).ID != w.own.ID { // the request was cleared, or another call has replaced it
		return err
	}
	// Tell the agent and the leader that we have stopped waiting, by moving the request's deadline
	// to the present.
	w.own.Deadline, w.own.HasEnded = time.Now(), true
	unended := put(box, RequestFile, w.own)
	if err == nil {
		// The handover has succeeded, so it doesn't matter if the write above has failed. The
		// leader's answer already shows that nobody is waiting: see [pending].
		return nil
	}
	return errors.Join(err, unended)
}

var errStoppingAnyway = errors.New("another call is stopping the engine without asking for permission. " +
	"Ask again once the engine is back")

// yieldsTo reports whether c must fail to make way for another request to stop the same engine,
// since only one request can be pending. A request for [Permission] gives way to any other [Kind],
// because those stops may happen regardless, and must not be delayed.
//
// Failing also keeps c from mistaking the other request's answer for its own permission.
func (c Call) yieldsTo(other Stop) bool {
	return c.Kind == Permission && other.ID != "" && other.Kind != c.Kind
}

// waiter is a call in progress.
type waiter struct {
	Call
	box   Mailbox
	own   request
	limit *limit
	// last is the leader's latest answer. The field heard is when we last received an answer or
	// sent a request, and is the starting point for [maxSilence].
	last  delivery
	heard time.Time
	// queued is the latest reason that a leader has given for a delay. Once it is set, [maxSilence]
	// no longer applies: we may be queued behind the reboot of the only manager's machine, during
	// which no answers arrive.
	queued string
	// moved is the last [Answer].Moved for which the call has been prolonged.
	moved int
}

// prolong gives a handover that makes progress more time, and tells the leader if the request in
// the mailbox is this call's.
func (w *waiter) prolong(isOwn bool) {
	w.moved = w.last.Moved
	if w.moved > 0 && w.limit.restart() && isOwn {
		w.own.Deadline = w.limit.deadline
		_ = put(w.box, RequestFile, w.own) // the leader then answers by the earlier deadline
	}
}

func (w *waiter) post() error {
	w.own.Stop, w.heard = Stop{ID: rand.Text(), BySystemd: w.BySystemd, Kind: w.Kind}, time.Now()
	w.own.Deadline = w.limit.deadline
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
		case !isOwn && (w.last.Final || !time.Now().Before(current.Deadline)):
			// Another caller's request has replaced ours in the mailbox, and has failed. That
			// caller may just have had an earlier deadline, so post our request again.
			w.last = delivery{}
			if err := w.post(); err != nil {
				return err
			}
		case w.last.Moved != w.moved:
			w.prolong(isOwn)
		case w.queued == "" && time.Since(w.heard) >= maxSilence:
			if w.box.isFull() {
				return fmt.Errorf("no answer has arrived for %v, probably because the agent can't write it: %w", maxSilence, errDiskFull)
			}
			return fmt.Errorf("no manager has answered for %v: there is no leader, the agent or the engine is down, "+
				"or the node is not a member%s", maxSilence,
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

// wayOut formats advice on how to get [Permission] to stop the engine, for appending to an error
// message. It returns "" if the call doesn't ask for permission, because the stop can then go ahead
// anyway.
func (c Call) wayOut(text string) string {
	if c.Kind != Permission {
		return ""
	}
	return ". " + text
}

// read checks the [Mailbox] for a new answer, and records it.
//
// The argument is the ID of the latest request, which may come from a concurrent call of
// [Call.Ask]. Concurrent calls share one handover, so an answer to either that request or w's own
// is accepted.
func (w *waiter) read(id string) {
	next := get[delivery](w.box, AnswerFile)
	isNew := (next.ID == id || next.ID == w.own.ID) && (next.Final || !next.At.Equal(w.last.At))
	if !isNew && !next.Removed {
		return
	}
	w.last, w.heard = next, time.Now()
	if reason := printable.Line(next.Queued); reason != "" && reason != w.queued {
		w.queued = reason
		if w.OnQueued != nil {
			w.OnQueued(reason)
		}
	}
}
