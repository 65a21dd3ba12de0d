package protoactor

import (
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/shearpin/shearpin/actors/actortest"
)

// onStopping returns an actor that runs a function when it gets Stopping.
func onStopping(f do) *actor.Props {
	return actor.PropsFromFunc(func(c actor.Context) {
		if _, ok := c.Message().(*actor.Stopping); ok {
			f(c)
		}
	})
}

var stoppingPrograms = []program{
	{
		name: "stopping/a child panics after its parent's crash", want: "future: timeout", supervised: "pong", exception: boundedStop,
		run: func(w *world) {
			pid := w.spawn("parent", w.parentOf(onStopping(crash)))
			w.send(pid, crash)
			w.ask(pid, ping)
		},
	},
	{
		name: "stopping/a child hangs after its parent's crash", want: "future: timeout", supervised: "pong", exception: boundedStop,
		run: func(w *world) {
			stuck := make(chan struct{})
			pid := w.spawn("parent", w.parentOf(onStopping(func(actor.Context) { <-stuck })))
			w.send(pid, crash)
			actortest.Elapse(6 * time.Second)
			w.ask(pid, ping)
			close(stuck)
			synctest.Wait()
		},
	},
}
