package handover

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// Relay lets the agent pass requests to stop the engine from a [Mailbox] to the leader, and pass
// the leader's answers back. Its methods may be called from any goroutine.
type Relay struct {
	Mailbox
	// connected is when the agent last connected to its engine.
	connected atomic.Pointer[time.Time]
	// readers counts the calls of [Relay.Mark] that are running.
	readers atomic.Int32
	// delivering is held while an answer is written.
	delivering sync.Mutex
	ending     ending
}

// NewRelay returns a [Relay] whose [Mailbox] is in the given folder of the engine, or in memory if
// the path is empty.
func NewRelay(folder string) *Relay {
	if folder == "" {
		return &Relay{Mailbox: new(memory)}
	}
	return &Relay{Mailbox: Folder(folder)}
}

// EngineConnected must be called whenever the agent has opened a new connection for its engine's
// health checks. That is taken as a sign that the engine has restarted, so [Relay.Mark] no longer
// returns a [Stop] whose deadline has already passed. r may be nil.
func (r *Relay) EngineConnected() {
	if r != nil {
		r.connected.Store(new(time.Now()))
	}
}

// maxReaders limits the concurrent calls of [Relay.Mark]. Each call reads files, and so blocks a
// thread if the disk hangs.
const maxReaders = 16

// Mark returns the current request to stop the engine, for the agent to report to the leader. It
// returns the zero value if there is none, or if r is nil.
//
// The leader needs to know that the node is stopping even after [Call.Ask] has returned, because
// that is when the shutdown begins. So a request remains current until the engine has restarted, or
// until [Expiry] after its deadline.
func (r *Relay) Mark() (none Stop) {
	if r == nil {
		return none
	}
	defer r.readers.Add(-1)
	if r.readers.Add(1) > maxReaders {
		return none
	}
	r.reserve(RequestFile)
	r.reserve(AnswerFile)
	asked := pending(r)
	if asked.ID == "" {
		return none
	}
	asked.Deadline = r.ending.deadline(r, asked)
	if connected := r.connected.Load(); time.Since(asked.Deadline) > Expiry || (connected != nil && !asked.Deadline.After(*connected)) {
		return none
	}
	asked.Deadline = asked.Deadline.UTC()
	return asked.Stop
}

// LatestID returns the ID of the latest request, whether or not it is current. It is cheaper than
// [Relay.Mark].
func (r *Relay) LatestID() string { return get[Stop](r, RequestFile).ID }

// pending returns the latest request in the [Mailbox], if any.
//
// If the request has had its final answer, pending sets its Deadline to the time of that answer, so
// that it counts as ended. The requesting process normally does this, but may have been killed.
func pending(box Mailbox) request {
	asked := get[request](box, RequestFile)
	if asked.ID == "" {
		return asked
	}
	if last := get[delivery](box, AnswerFile); last.ID == asked.ID && last.Final && last.At.Before(asked.Deadline) {
		asked.Deadline, asked.HasEnded = last.At, true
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

// SetRemoved records whether the node has been removed from its cluster. While it is removed,
// [Call.Ask] succeeds at once, because the node has no vbuckets to move and no leader would answer.
// r may be nil.
func (r *Relay) SetRemoved(isRemoved bool) error {
	if r == nil || get[delivery](r, AnswerFile).Removed == isRemoved {
		return nil
	}
	r.delivering.Lock()
	defer r.delivering.Unlock()
	return put(r, AnswerFile, delivery{At: time.Now(), Removed: isRemoved})
}
