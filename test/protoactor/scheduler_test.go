package protoactor

import (
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/scheduler"

	"github.com/shearpin/shearpin/actors/actortest"
)

// ticker returns an actor that schedules a tick for every second when it starts, and cancels the
// ticks when it gets a message for which cancelsOn is true. The ticks go to another actor.
func (w *world) ticker(cancelsOn func(message any) bool) *actor.Props {
	clock := w.Root.Spawn(actor.PropsFromFunc(obey))
	return actor.PropsFromProducer(func() actor.Actor {
		var cancel scheduler.CancelFunc
		return actor.ReceiveFunc(func(c actor.Context) {
			if _, ok := c.Message().(*actor.Started); ok {
				cancel = scheduler.NewTimerScheduler(c).SendRepeatedly(time.Second, time.Second, clock, func(actor.Context) { w.see("tick") })
				w.t.Cleanup(cancel)
			}
			if cancelsOn(c.Message()) {
				cancel()
			}
			obey(c)
		})
	})
}

func is[M any](message any) bool {
	_, ok := message.(M)
	return ok
}

// tickThroughCrash lets one tick happen before a crash, and one after it.
func (w *world) tickThroughCrash(pid *actor.PID) {
	actortest.Elapse(1500 * time.Millisecond)
	w.see("crash")
	w.send(pid, crash)
	actortest.Elapse(1200 * time.Millisecond)
}

// remind makes an actor schedule a message, and crash before it is due.
func (w *world) remind(to func(c actor.Context) *actor.PID) {
	pid := w.spawn("actor", actor.PropsFromFunc(obey))
	w.send(pid, func(c actor.Context) {
		scheduler.NewTimerScheduler(c).SendOnce(time.Second, to(c), func(actor.Context) { w.see("reminded") })
	})
	w.send(pid, crash)
	actortest.Elapse(2 * time.Second)
	w.ask(pid, ping)
}

var schedulerPrograms = []program{
	{
		name: "scheduler/a timer is cancelled on Restarting and on Stopping", want: "tick, crash, tick",
		run: func(w *world) {
			w.tickThroughCrash(w.spawn("ticker", w.ticker(func(m any) bool { return is[*actor.Restarting](m) || is[*actor.Stopping](m) })))
		},
	},
	{
		name: "scheduler/a timer is only cancelled on Restarting", want: "tick, crash, tick",
		supervised: "tick, crash, tick, tick", exception: newActor,
		run: func(w *world) { w.tickThroughCrash(w.spawn("ticker", w.ticker(is[*actor.Restarting]))) },
	},
	{
		name: "scheduler/another actor's repeated requests", want: "pong, crash, pong",
		run: func(w *world) {
			pid := w.spawn("actor", actor.PropsFromFunc(obey))
			w.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
				switch msg := c.Message().(type) {
				case *actor.Started:
					w.t.Cleanup(scheduler.NewTimerScheduler(c).RequestRepeatedly(time.Second, time.Second, pid, ping))
				case string:
					w.see(msg)
				}
			}))
			w.tickThroughCrash(pid)
		},
	},
	{
		name: "scheduler/a message to the name is due after a crash", want: "reminded, pong",
		run: func(w *world) { w.remind(func(actor.Context) *actor.PID { return w.NewLocalPID("actor") }) },
	},
	{
		name: "scheduler/a message to Self is due after a crash", want: "reminded, pong", supervised: "pong", exception: newID,
		run: func(w *world) { w.remind(actor.Context.Self) },
	},
}
