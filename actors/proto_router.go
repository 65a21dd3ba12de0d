package actors

import "github.com/asynkron/protoactor-go/actor"

// This file has what a supervised router needs beyond a plain actor. A router has no mailbox: it
// picks a routee in the goroutine of the sender. Its routees are managed by a separate actor, whose
// ID is the router's plus "/router".

// sendToRouter routes a message, or makes it a dead letter if the router is stopping. A pool loses
// its routees while it stops, and panics once it has none. Without this check, every restart by a
// supervisor could crash the senders.
func (ap *actorProcess) sendToRouter(message any) {
	routed := false
	defer func() {
		if !routed && ap.isStopping() {
			_ = recover() // the stop may have begun after the check below
			ap.adapter.toDeadLetters(&letter{to: ap.pid, message: message})
		}
	}()
	if !ap.isStopping() {
		ap.target.SendUserMessage(ap.pid, message)
		routed = true
	}
}

func (ap *actorProcess) isStopping() bool {
	return ap.stopReason.Load() != nil || !ap.adapter.process.Alive()
}

// maxRouterRestarts is the limit of Proto.Actor's default strategy.
const maxRouterRestarts = 10

// retryRouter handles the crash of a router that was spawning its routees, as when their producer
// panics. The spawn of a router only returns once it has all its routees, so the router is
// restarted, as Proto.Actor would do. If it keeps crashing, the start fails. Init then stays
// blocked inside package router, and counts as lingering.
func (ap *actorProcess) retryRouter(failure *actor.Failure, reason error) {
	router := ap.process(failure.Who)
	failure.RestartStats.Fail()
	if failure.RestartStats.FailureCount() <= maxRouterRestarts {
		router.SendSystemMessage(failure.Who, &actor.Restart{})
		return
	}
	router.Stop(failure.Who)
	ap.unregister()
	ap.adapter.process.exit(reason)
}
