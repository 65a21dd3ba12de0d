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

// retryRouter handles a router that crashed while spawning its routees, for example because their
// producer function panicked. Spawning a router blocks until all its routees exist, so retryRouter
// restarts the router, as Proto.Actor would.
//
// If the router keeps crashing, the start of the process fails. Its Init then stays blocked inside
// Proto.Actor's package router, and [System.Lingering] keeps counting it.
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
