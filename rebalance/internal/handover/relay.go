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
	connected  atomic.Int64
	readers    atomic.Int32
	delivering sync.Mutex
	abandoned  abandoned
}

// NewRelay returns the relay for an engine's folder. If that is empty, the mailbox is in memory.
func NewRelay(folder string) *Relay {
	if folder == "" {
		return &Relay{Mailbox: new(memory)}
	}
	return &Relay{Mailbox: Folder(folder)}
}

// EngineConnected ends the mark of a request that is over: a new connection means that the engine
// has been restarted. r may be nil.
func (r *Relay) EngineConnected() {
	if r != nil {
		r.connected.Store(time.Now().UnixNano())
	}
}

// maxReaders bounds the threads that a hanging disk can block.
const maxReaders = 16

// Mark returns the stop that is under way, or the zero value. r may be nil.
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

// pending returns the latest request, if any. Its final answer ends it, because the caller may have
// been killed before it could do so.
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

// Deliver passes on an answer, unless it is for an earlier request, or was overtaken by the final
// one.
func (r *Relay) Deliver(a Answer) error {
	if !r.delivering.TryLock() { // the disk may hang, and the leader repeats its answers
		return errors.New("the previous answer is still being written")
	}
	defer r.delivering.Unlock()
	if last := get[delivery](r, AnswerFile); get[Stop](r, RequestFile).ID != a.ID || (last.ID == a.ID && last.Final) {
		return nil
	}
	return put(r, AnswerFile, delivery{Answer: a, At: time.Now()})
}

// SetRemoved records whether the node has been removed from its cluster. No leader would answer its
// requests then, and it has nothing to hand over. r may be nil.
func (r *Relay) SetRemoved(isRemoved bool) error {
	if r == nil || get[delivery](r, AnswerFile).Removed == isRemoved {
		return nil
	}
	r.delivering.Lock()
	defer r.delivering.Unlock()
	return put(r, AnswerFile, delivery{At: time.Now(), Removed: isRemoved})
}
