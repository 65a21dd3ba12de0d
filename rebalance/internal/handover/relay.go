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

// EngineConnected must be called when the agent has opened a new connection to its engine. A new
// connection means that the engine has been restarted, so any stop that was requested and answered
// before then is over. From now on, [Relay.Mark] only reports a request if its caller was still
// waiting at this time, or made it later. r may be nil.
func (r *Relay) EngineConnected() {
	if r != nil {
		r.connected.Store(time.Now().UnixNano())
	}
}

// maxReaders limits the concurrent calls of [Relay.Mark]. If the disk hangs, each call blocks a
// thread.
const maxReaders = 16

// Mark returns the request to stop the engine that the agent should report to the leader, or the
// zero value if there is none. The engine only stops after [Call.Ask] has returned, so the request
// is still reported after that: until the engine has restarted, but at most for [Expiry]. r may be
// nil.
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

// pending returns the latest request, if any. If the request has got its final answer, pending
// changes the returned deadline to the time of that answer, to show that the request has ended.
// [Call.Ask] normally writes such a deadline into the request when it returns, but its process may
// have been killed before then.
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
