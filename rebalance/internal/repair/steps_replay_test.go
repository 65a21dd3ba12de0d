package repair_test

import (
	"context"
	"hash/maphash"
	"slices"
	"strings"
	"sync"
	"testing/synctest"
	"time"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
)

// A search has to try many continuations of one state, but a goroutine can't be copied. It needn't
// be: what an operation does next depends only on the manager's memory at its beginning, and on the
// replies since. So each such point is computed once, by running the operation with these replies.
// Going one reply further needs no new run.

// request is a command that waits for its reply. index counts the earlier ones for the same
// receiver.
type request struct {
	to string
	command
	silent bool
	index  int
}

// point is how far an operation has got, or the manager between two operations.
type point struct {
	id uint64
	// before is nil at the beginning of an operation. Otherwise this point follows from
	// it by a reply.
	before *point
	to     string
	reply  *reply

	*beginning
	// pending is sorted by receiver, and empty if the operation is over.
	pending []request
	// succeeded and memory are set if it is over. The id then only depends on them.
	succeeded bool
	memory    repair.Memory
}

// beginning is all that an operation starts from.
type beginning struct {
	operation
	remembers repair.Memory
	ticks     uint8
	epoch     uint64
}

// replayer computes points. It must be used in a bubble of synctest.
type replayer struct {
	seed     maphash.Seed
	points   map[uint64]*point
	replies  map[reply]*reply
	running  *execution
	computed int
}

// mostPoints bounds the memory. Points that are forgotten are computed again.
const mostPoints = 300_000

func newReplayer() *replayer {
	return &replayer{seed: maphash.MakeSeed(), points: map[uint64]*point{}, replies: map[reply]*reply{}}
}

// begin returns the first point of an operation that follows another.
func (r *replayer) begin(idle *point, o operation, w *world) *point {
	id := maphash.Comparable(r.seed, struct {
		operation
		memory, epoch uint64
		ticks         uint8
	}{o, idle.id, w.epoch, w.ticks})
	if r.points[id] == nil {
		r.points[id] = r.replay(&point{id: id, beginning: &beginning{o, idle.memory, w.ticks, w.epoch}})
	}
	return r.points[id]
}

// answer returns the point after a reply. The order in which different receivers reply makes no
// difference to the manager.
func (r *replayer) answer(at *point, to request, with *reply) *point {
	id := at.id + maphash.Comparable(r.seed, struct {
		to    string
		index int
		reply
	}{to.to, to.index, *with})
	if next := r.points[id]; next != nil {
		return next
	}
	if r.replies[*with] == nil {
		kept := *with
		r.replies[kept] = &kept
	}
	next := &point{id: id, before: at, to: to.to, reply: r.replies[*with], beginning: at.beginning}
	if r.running != nil && r.running.at == at {
		r.running.answer(next.to, next.reply)
		next = r.settle(next)
	} else {
		next = r.replay(next)
	}
	if r.computed++; len(r.points) >= mostPoints {
		clear(r.points)
	}
	r.points[id] = next
	return next
}

// replay runs an operation from its beginning to a point.
func (r *replayer) replay(to *point) *point {
	r.stop()
	e := &execution{script: map[string][]*reply{}, sent: map[string]int{}, waiting: map[string]chan *reply{}, over: make(chan bool, 1)}
	for at := to; at.before != nil; at = at.before {
		e.script[at.to] = append(e.script[at.to], at.reply)
	}
	ctx, cancel := context.WithCancel(context.Background())
	e.stopped, e.stop = ctx.Done(), cancel
	e.manager = newManager(to.operation, to.remembers, &world{ticks: to.ticks, epoch: to.epoch}, e.send)
	r.running = e
	go func() { e.over <- e.manager.run(ctx) }()
	return r.settle(to)
}

// settle waits until the running operation can do no more, and completes its point.
func (r *replayer) settle(at *point) *point {
	e := r.running
	for synctest.Wait(); len(e.requests()) == 0 && len(e.over) == 0; {
		actortest.Elapse(100 * time.Millisecond) // it pauses
	}
	if len(e.requests()) == 0 {
		r.running = nil
		e.stop()
		memory := repair.MemoryOf(e.manager.Repairer)
		return &point{id: repair.Fingerprint(r.seed, memory), beginning: at.beginning, succeeded: <-e.over, memory: memory}
	}
	e.at, at.pending = at, e.requests()
	slices.SortFunc(at.pending, func(a, b request) int { return strings.Compare(a.to, b.to) })
	return at
}

func (r *replayer) stop() {
	if r.running != nil {
		r.running.stop()
		<-r.running.over
		r.running = nil
	}
}

// execution is an operation that is running.
type execution struct {
	manager *manager
	at      *point
	stop    func()
	stopped <-chan struct{}
	over    chan bool

	mu sync.Mutex
	// script has the replies that are known already, by receiver, the last one first.
	script  map[string][]*reply
	sent    map[string]int
	pending []request
	waiting map[string]chan *reply
}

func (e *execution) send(to string, c command, silent bool) reply {
	e.mu.Lock()
	index, script := e.sent[to], e.script[to]
	e.sent[to]++
	if index < len(script) {
		e.mu.Unlock()
		return *script[len(script)-1-index]
	}
	answered := make(chan *reply, 1)
	e.pending, e.waiting[to] = append(e.pending, request{to, c, silent, index}), answered
	e.mu.Unlock()
	select {
	case r := <-answered:
		return *r
	case <-e.stopped:
		return reply{status: failed, store: stored{chain: "a"}} // reads can't fail, so they need some chain
	}
}

func (e *execution) requests() []request {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.pending)
}

func (e *execution) answer(to string, r *reply) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.pending = slices.DeleteFunc(e.pending, func(q request) bool { return q.to == to })
	e.waiting[to] <- r
}
