package protoactor

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/router"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/supervisor"
)

// worker answers a job with the number of jobs that it has had since its start.
type worker struct{ jobs int }

// job is a message that a consistent hash router always sends to the same routee.
type job struct{ crashes bool }

func (job) Hash() string { return "key" }

func newWorker() actor.Actor { return new(worker) }

func (r *worker) Receive(c actor.Context) {
	if j, ok := c.Message().(job); ok {
		if j.crashes {
			crash(c)
		}
		r.jobs++
		c.Respond(r.jobs)
	}
	obey(c)
}

// work sends a router two jobs, one that crashes a routee, and two more.
func (w *world) work(pid *actor.PID) {
	w.ask(pid, job{})
	w.ask(pid, job{})
	w.send(pid, job{crashes: true})
	w.ask(pid, job{})
	w.ask(pid, job{})
}

func (w *world) routees(pid *actor.PID) []*actor.PID {
	response, err := w.Root.RequestFuture(pid, &router.GetRoutees{}, time.Second).Result()
	if err != nil {
		w.see(err)
		return nil
	}
	return response.(*router.Routees).PIDs
}

func poolProgram(name string, newPool func(int, ...actor.PropsOption) *actor.Props, size int, want string) program {
	return program{name: "router/a routee crashes in a " + name + " pool", want: want, run: func(w *world) {
		w.work(w.spawn("pool", newPool(size, actor.WithProducer(newWorker))))
	}}
}

// groupProgram has both the router and its routees supervised.
func groupProgram(name string, newGroup func(...*actor.PID) *actor.Props, size int, want string) program {
	return program{name: "router/a routee crashes in a " + name + " group", want: want, run: func(w *world) {
		var routees []*actor.PID
		for i := range size {
			routees = append(routees, w.spawn(fmt.Sprint("worker", i), actor.PropsFromProducer(newWorker)))
		}
		w.work(w.spawn("group", newGroup(routees...)))
	}}
}

// flakyPool returns a pool whose producer panics the given number of times.
func flakyPool(failures int32) *actor.Props {
	var attempts atomic.Int32
	return router.NewRoundRobinPool(2, actor.WithProducer(func() actor.Actor {
		if attempts.Add(1) <= failures {
			panic("no database")
		}
		return newWorker()
	}))
}

var routerPrograms = []program{
	poolProgram("round robin", router.NewRoundRobinPool, 2, "1, 1, 2, 1"),
	poolProgram("broadcast", router.NewBroadcastPool, 1, "1, 2, 1, 2"),
	poolProgram("random", router.NewRandomPool, 1, "1, 2, 1, 2"),
	poolProgram("consistent hash", router.NewConsistentHashPool, 3, "1, 2, 1, 2"),
	groupProgram("round robin", router.NewRoundRobinGroup, 2, "1, 1, 2, 1"),
	groupProgram("broadcast", router.NewBroadcastGroup, 1, "1, 2, 1, 2"),
	groupProgram("random", router.NewRandomGroup, 1, "1, 2, 1, 2"),
	groupProgram("consistent hash", router.NewConsistentHashGroup, 3, "1, 2, 1, 2"),
	{
		name: "router/a pool is managed and poisoned", want: "3, reached, reached, 2, pool terminated, future: dead letter",
		run: func(w *world) {
			w.restart = supervisor.Transient
			pid := w.spawn("pool", router.NewRoundRobinPool(3, actor.WithProducer(newWorker)))
			w.send(pid, crash)
			routees := w.routees(pid)
			w.see(len(routees))
			w.send(pid, &router.RemoveRoutee{PID: routees[0]})
			w.send(pid, &router.BroadcastMessage{Message: func(actor.Context) { w.see("reached") }})
			actortest.Elapse(time.Second)
			w.see(len(w.routees(pid)))
			w.watch(pid)
			w.send(pid, &actor.PoisonPill{})
			w.ask(w.NewLocalPID("pool"), job{}) // Proto.Actor's old PID would still route, and panic
		},
	},
	{
		name: "router/a pool is the child of an actor that crashes", want: "1, 1",
		run: func(w *world) {
			pool := router.NewRoundRobinPool(1, actor.WithProducer(newWorker))
			pid := w.spawn("boss", actor.PropsFromFunc(obeyAfter(func(c actor.Context) { c.Spawn(pool) })))
			w.ask(pid, toChild(job{}))
			w.send(pid, crash)
			w.ask(pid, toChild(job{}))
		},
	},
	{
		name: "router/the producer of a pool panics once", want: "started true, 2, 1",
		run: func(w *world) {
			pid, err := w.trySpawn("pool", flakyPool(1))
			w.see("started", err == nil)
			w.see(len(w.routees(pid)))
			w.ask(pid, job{})
		},
	},
	{
		name: "router/all routees of a pool fail", want: "the sender panics", fixed: "future: timeout",
		supervised: "1", exception: wholePool,
		run: func(w *world) {
			pid := w.spawn("pool", router.NewRoundRobinPool(1, actor.WithProducer(newWorker)))
			for range 11 { // the router restarts a routee ten times
				w.send(pid, crash)
			}
			defer func() {
				if recover() != nil {
					w.see("the sender panics")
				}
			}()
			w.ask(pid, job{})
		},
	},
	{
		name: "router/a pool is poisoned while a request waits", want: "future: timeout", supervised: "1", exception: wholePool,
		run: func(w *world) {
			pid := w.spawn("pool", router.NewRoundRobinPool(1, actor.WithProducer(newWorker)))
			resumed := make(chan struct{})
			time.AfterFunc(time.Second, func() { close(resumed) }) // Proto.Actor's Poison blocks its sender
			w.send(pid, func(actor.Context) { <-resumed })
			request := w.Root.RequestFuture(pid, job{}, time.Minute)
			w.send(pid, &actor.PoisonPill{})
			w.seeResult(request.Result())
		},
	},
	{
		// A pool drops a routee when it gets Terminated. A group doesn't.
		name: "router/a routee that was added to a pool crashes", want: "2", supervised: "1", exception: newActor,
		run: func(w *world) {
			pid := w.spawn("pool", router.NewRoundRobinPool(1, actor.WithProducer(newWorker)))
			added := w.spawn("worker", actor.PropsFromProducer(newWorker))
			w.send(pid, &router.AddRoutee{PID: added})
			w.send(added, crash)
			w.see(len(w.routees(pid)))
		},
	},
}
