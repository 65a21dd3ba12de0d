package handover

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// Relay is the agent's end of a mailbox. Its methods may be called from any goroutine.
type Relay struct {
	Mailbox
	// connected is when the agent last connected to its engine, in Unix nanoseconds.
	connected atomic.Int64
	// readers counts the calls of [Relay.Mark] that are running.
	readers atomic.Int32
	// delivering is held while an answer is written.
	delivering sync.Mutex
	abandoned  abandoned
}

// NewRelay returns the relay for an engine's folder. If the argument folder is "", the mailbox is
// kept in memory.
func NewRelay(folder string) *Relay {
	if folder == "" {
		return &Relay{Mailbox: new(memory)}
	}
	return &Relay{Mailbox: Folder(folder)}
}

// EngineConnected must be called whenever the agent has opened a new connection to its engine. That
// means that the engine has restarted, so an earlier stop is over. From now on, [Relay.Mark] no
// longer reports requests whose calls ended before this moment. It may be called on a nil Relay.
func (r *Relay) EngineConnected() {
	if r != nil {
		r.connected.Store(time.Now().UnixNano())
	}
}

// maxReaders limits the concurrent calls of [Relay.Mark]. If the disk hangs, each call blocks a
// thread.
const maxReaders = 16

// Mark returns the current request to stop the engine, for the agent to report to the leader. It
// returns the zero value if there is none, or if r is nil.
//
// The engine only begins to stop after [Call.Ask] has returned. So Mark goes on returning the
// request after that, until the engine has restarted or [Expiry] has passed.
func (r *Relay) Mark() (none Stop) {
	if r == nil {
		return none
	}
	defer r.readers.Add(-1)
	if r.readers.Add(1) > maxReaders {
		return none
	}
	r.reserveAnswer()
	asked := pending(r)
	asked.Deadline = r.abandoned.deadline(r, asked)
	if asked.ID == "" || time.Since(asked.Deadline) > Expiry || asked.Deadline.UnixNano() <= r.connected.Load() {
		return none
	}
	return asked.Stop
}

// pending returns the latest request in the mailbox, if any.
//
// A request counts as ended once its deadline has passed, and [Call.Ask] normally moves the
// deadline to the present when it returns. But its process may be killed before it can do that. So
// if the request has had its final answer, pending returns the time of that answer as the deadline.
func pending(box Mailbox) request {
	asked := get[request](box, RequestFile)
	if asked.ID == "" {
		return asked
	}
	if last := get[delivery](box, AnswerFile); last.ID == asked.ID && last.Final && last.At.Before(asked.Deadline) {
		asked.Deadline = last.At
	}
	return asked
}

// Deliver puts an answer into the mailbox. It discards the answer if it isn't for the current
// request, or if that request already has its final answer.
func (r *Relay) Deliver(a Answer) error {
	if !r.delivering.TryLock() { // don't queue up behind a hanging disk: the leader will repeat its answer
		return errors.New("the previous answer is still being written")
	}
	defer r.delivering.Unlock()
	if last := get[delivery](r, AnswerFile); get[Stop](r, RequestFile).ID != a.ID || (last.ID == a.ID && last.Final) {
		return nil
	}
	return put(r, AnswerFile, delivery{Answer: a, At: time.Now()})
}

// SetRemoved records whether the node has been removed from its cluster. While it is removed, all
// calls succeed at once, because the node has nothing to hand over and no leader would answer. r
// may be nil.
func (r *Relay) SetRemoved(isRemoved bool) error {
	if r == nil || get[delivery](r, AnswerFile).Removed == isRemoved {
		return nil
	}
	r.delivering.Lock()
	defer r.delivering.Unlock()
	return put(r, AnswerFile, delivery{At: time.Now(), Removed: isRemoved})
}
