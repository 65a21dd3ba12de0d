package actors

import "github.com/asynkron/protoactor-go/actor"

// This file has what a supervised router needs beyond a plain actor. A router has no mailbox: it
// picks a routee in the goroutine of the sender. Its routees are managed by a separate actor, whose
// ID is the router's plus "/router".

// sendToRouter passes a message to the router, or makes it a dead letter if the router is stopping.
//
// A pool router loses its routees as it stops, and routing panics once none are left. Routing runs
// in the sender's goroutine, so senders could otherwise crash whenever a supervisor restarts the
// router.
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

// maxRouterRestarts is how many times retryRouter restarts a router before it gives up.
// Proto.Actor's default supervisor strategy has the same limit.
const maxRouterRestarts = 10

// retryRouter restarts a router that crashed while creating its routees, for example because their
// producer function panicked. Proto.Actor would do the same. Without a restart, the call that
// spawns the router would block forever, because it waits until all routees exist.
//
// If the router keeps crashing, retryRouter gives up and the process fails to start. The goroutine
// that runs Init then stays blocked in the spawn call, and [System.Lingering] keeps counting it.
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
