package actors

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/asynkron/protoactor-go/actor"
)

// This file has what a supervised router needs beyond a plain actor. A router has no mailbox: it
// picks a routee in the goroutine of the sender. Its routees are managed by a separate actor, whose
// ID is the router's plus routerSuffix.

const routerSuffix = "/router"

// routerState is router.State. Importing that package would add its dependencies to every program.
type routerState interface {
	RouteMessage(message any)
	SetRoutees(routees *actor.PIDSet)
	GetRoutees() *actor.PIDSet
	SetSender(sender actor.SenderContext)
}

// routing takes the place of a supervised router's state. Proto.Actor's own states panic in the
// sender if they have no routees, or if they lose one while they are routing. So routing makes a
// new state of the original type for each set of routees, and none for the empty set.
type routing struct {
	owner     *actorProcess
	stateType reflect.Type
	// current is nil while there are no routees.
	current  atomic.Pointer[routerState]
	draining sync.Once

	// Only the actor that manages the routees uses the remaining fields. manager is its
	// context, and sender is what it has chosen to send the routed messages with.
	manager actor.Context
	sender  actor.SenderContext
	routees *actor.PIDSet
	// isPool means that the router has spawned routees of its own. Otherwise it is a group.
	isPool bool
}

// takeOverRouting installs a [routing] if the actor that is being spawned is a router.
func (ap *actorProcess) takeOverRouting() error {
	process, _ := ap.actors.ProcessRegistry.GetLocal(ap.id)
	if ap.routing != nil || !isRouter(process) {
		return nil
	}
	r := &routing{owner: ap, routees: actor.NewPIDSet()}
	stateType, err := swapRouterState(process, r)
	if err == nil {
		r.stateType, ap.routing = stateType, r
	}
	return err
}

// checkRouting returns an error if the actor that has been spawned is a router, but its managing
// actor doesn't use our [routing].
func (ap *actorProcess) checkRouting() error {
	process, _ := ap.actors.ProcessRegistry.GetLocal(ap.id)
	if isRouter(process) && (ap.routing == nil || ap.routing.manager == nil) {
		return &unsupportedError{field: "router.process.state"}
	}
	return nil
}

// SetSender is called when the managing actor has spawned its routees, before SetRoutees.
func (r *routing) SetSender(sender actor.SenderContext) {
	ap := r.owner
	manager, err := contextOf(ap.process(ap.actors.NewLocalPID(ap.id + routerSuffix)))
	if err != nil {
		ap.self.exit(err)
		return
	}
	r.manager, r.sender, r.isPool = manager, sender, len(manager.Children()) > 0
}

func (r *routing) GetRoutees() *actor.PIDSet { return r.routees.Clone() }

func (r *routing) SetRoutees(routees *actor.PIDSet) {
	if r.manager == nil {
		return // the spawn is failing
	}
	terminated, isLoss := r.manager.Message().(*actor.Terminated)
	if isLoss && !r.isPool && ExitReason(r.owner.actors, terminated.Who) != nil {
		// Some versions of Proto.Actor drop a group's routee when it terminates. But this routee is
		// a process, which its supervisor may restart under the same name.
		return
	}
	r.routees = routees.Clone()
	if !routees.Empty() {
		state := reflect.New(r.stateType).Interface().(routerState) // swapRouterState has checked the type
		state.SetSender(r.sender)
		state.SetRoutees(r.routees)
		r.current.Store(&state)
		return
	}
	// A program that removes the last routee itself may add others later.
	if hadRoutees := r.current.Swap(nil) != nil; hadRoutees && isLoss && r.isPool && !r.owner.isStopping() {
		r.handleEmptyPool(terminated.Who)
	}
}

// handleEmptyPool ends a pool whose last routee has terminated, so that its supervisor can decide
// what to do. The exit is a crash if that routee has crashed.
func (r *routing) handleEmptyPool(last *actor.PID) {
	ap := r.owner
	if reason := ExitReason(ap.actors, last); !IsNormal(reason) {
		ap.abort(fmt.Errorf("the pool's last routee has failed: %w", reason))
		return
	}
	ap.stopReason.CompareAndSwap(nil, new(Normal))
	ap.self.Send(stopActor{})
}

func (r *routing) RouteMessage(message any) {
	if state := r.current.Load(); state != nil {
		(*state).RouteMessage(message)
	} else {
		r.owner.reject(r.owner.pid, message)
	}
}

// drain stops the router once the routees that it has spawned have handled their mailboxes. A
// poisoned router would stop them at once.
func (r *routing) drain() {
	r.draining.Do(func() {
		r.owner.limitStop(childrenStopTimeout)
		p := r.owner.self
		p.launch(p.lifetime(), func(life context.Context) any {
			r.poisonRoutees(life)
			return stopActor{}
		})
	})
}

// poisonRoutees returns when the routees have stopped, or the process has exited.
func (r *routing) poisonRoutees(life context.Context) {
	ap, routees := r.owner, r.children(life)
	stopped := make(chan struct{}, len(routees))
	for _, routee := range routees {
		defer ap.watch(routee, func(*actor.Terminated) { stopped <- struct{}{} }).close()
		ap.actors.Root.Poison(routee)
	}
	for range routees {
		select {
		case <-stopped:
		case <-life.Done():
			return
		}
	}
}

// children lists the routees that the router has spawned. It sends the managing actor a request,
// so that earlier broadcasts reach the routees first, and reads the list in that actor's goroutine.
func (r *routing) children(life context.Context) []*actor.PID {
	ap, list := r.owner, make(chan []*actor.PID, 1)
	answer := ap.newReceiver(func(response any) {
		if _, isAlive := response.(*actor.Touched); isAlive {
			list <- slices.Clone(r.manager.Children())
		}
	})
	defer answer.close()
	ap.actors.Root.RequestWithCustomSender(ap.actors.NewLocalPID(ap.id+routerSuffix), &actor.Touch{}, answer.pid)
	select {
	case children := <-list:
		return children
	case <-life.Done():
		return nil
	}
}

// maxRouterRestarts is how many times retryRouter restarts a router before it gives up.
// Proto.Actor's default supervisor strategy has the same limit.
const maxRouterRestarts = 10

// retryRouter handles the crash of a router that is creating its routees, for example because their
// producer function panicked. It returns false for any other crash.
//
// The call that spawns a router waits until all routees exist, so the router's parent can't handle
// this crash. retryRouter restarts the router, as Proto.Actor does for one without a parent. If the
// router keeps crashing, retryRouter ends the wait, and the spawn fails.
func (ap *actorProcess) retryRouter(failure *actor.Failure) bool {
	id := strings.TrimSuffix(failure.Who.Id, routerSuffix)
	attempt := ap.attemptToSpawn(id)
	if process, _ := ap.actors.ProcessRegistry.GetLocal(id); attempt == nil || !isRouter(process) {
		return false
	}
	manager := ap.process(failure.Who)
	state, created, err := routerInternals(manager)
	if err != nil {
		ap.self.exit(err)
		return true
	}
	state.SetRoutees(actor.NewPIDSet()) // without a set, the router panics when a routee terminates
	failure.RestartStats.Fail()
	outcome := &attempt.failure
	if failure.RestartStats.FailureCount() > maxRouterRestarts {
		outcome.CompareAndSwap(nil, new(crashReason(failure.Reason)))
	}
	if outcome.Load() == nil {
		manager.SendSystemMessage(failure.Who, &actor.Restart{})
	} else {
		created.Done()
	}
	return true
}
