package actors

import (
	"runtime"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/asynkron/protoactor-go/actor"
)

// This file spawns a supervised actor and its descendants. Each gets the props that the user
// supplied, changed in three ways: its mailbox is wrapped in an [actorMailbox], it gets a
// [journalWriter] if it is persistent, and its own children are spawned in the same way.

// spawn spawns the actor that the process wraps.
func (ap *actorProcess) spawn() (err error) {
	ap.id = ap.shared.nextID()
	ap.parent, _ = ap.actors.ProcessRegistry.Add(parent{ap}, "parent"+ap.id)
	defer func() {
		if ap.target == nil { // an error, or a panic in the producer or in OnInit
			ap.actors.ProcessRegistry.Remove(ap.parent)
			ap.actors.ProcessRegistry.Remove(ap.actors.NewLocalPID(ap.id))
		}
	}()
	attempt := &spawnAttempt{owner: ap, id: ap.id}
	if ap.pid, err = attempt.run(spawnWithoutGuardian, ap.props, spawner{ap.root, attempt}); err == nil {
		ap.target = ap.process(ap.pid)
	}
	return err
}

// spawnChild is the spawn middleware of the actors that a has spawned.
func (a *spawnAttempt) spawnChild(next actor.SpawnFunc) actor.SpawnFunc {
	return func(_ *actor.ActorSystem, id string, props *actor.Props, parent actor.SpawnerContext) (*actor.PID, error) {
		parentID := parent.Self().Id
		isUnnamed := mayBeGenerated(id, parentID) && isCalledBySpawn()
		child := &spawnAttempt{owner: a.owner, id: id, isUnnamed: isUnnamed || a.hasGenerated(parentID)}
		return child.run(next, props, parent)
	}
}

// mayBeGenerated reports whether Proto.Actor may have generated what id has in addition to base.
// Every ID that it generates contains a dollar sign.
func mayBeGenerated(id, base string) bool {
	return strings.Contains(strings.Replace(id, base, "", 1), "$")
}

// isCalledBySpawn reports whether the current spawn began in a context's Spawn or SpawnPrefix.
// Middleware only gets the ID, and a name that was given to SpawnNamed can contain a dollar sign
// too.
func isCalledBySpawn() bool {
	var callers [64]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers[:])])
	for {
		frame, more := frames.Next()
		method, isProto := strings.CutPrefix(frame.Function, protoModule+"/actor.")
		if isProto && (strings.HasSuffix(method, ".Spawn") || strings.HasSuffix(method, ".SpawnPrefix")) {
			return true
		}
		if !more {
			return false
		}
	}
}

// spawnFromProps spawns an actor with the spawn function of its props. Proto.Actor exposes that
// spawn function only to middleware.
var spawnFromProps = func() (spawn actor.SpawnFunc) {
	new(actor.Props).Configure(actor.WithSpawnMiddleware(func(next actor.SpawnFunc) actor.SpawnFunc {
		spawn = next
		return next
	}))
	return spawn
}()

// spawnWithoutGuardian spawns a supervised actor from its own copy of the props.
func spawnWithoutGuardian(system *actor.ActorSystem, id string, props *actor.Props, parent actor.SpawnerContext) (*actor.PID, error) {
	return spawnFromProps(system, id, props.Configure(actor.WithGuardian(nil)), parent)
}

// spawner is the context in which a supervised actor is spawned.
type spawner struct {
	*actor.RootContext
	attempt *spawnAttempt
}

// Self implements actor.SpawnerContext. A router calls it after it has made its routing state, and
// before anything uses that state, which is the only moment at which the state can be replaced.
func (s spawner) Self() *actor.PID {
	ap := s.attempt.owner
	if err := ap.takeOverRouting(); err != nil {
		s.attempt.refuse(ap.actors.NewLocalPID(ap.id), err)
	}
	return ap.parent
}

// spawnAttempt is one call of a spawn function. For a pool, it includes the spawns of the routees.
type spawnAttempt struct {
	owner *actorProcess
	id    string
	// isUnnamed means that id contains a counter of Proto.Actor's, because the actor or one of its
	// ancestors below the process was spawned without a name.
	isUnnamed bool
	// failure is set if the spawn must fail.
	failure atomic.Pointer[error]
	at      node[*spawnAttempt]
}

// attemptToSpawn returns the spawn of the actor with this ID, or nil if none is in progress.
func (ap *actorProcess) attemptToSpawn(id string) *spawnAttempt {
	ap.self.mu.Lock()
	defer ap.self.mu.Unlock()
	for n := ap.spawning.first; n != nil; n = n.next {
		if n.item.id == id {
			return n.item
		}
	}
	return nil
}

// hasGenerated reports whether the ID of an actor that a has spawned contains a counter of
// Proto.Actor's. That of a routee always does.
func (a *spawnAttempt) hasGenerated(id string) bool { return a.isUnnamed || mayBeGenerated(id, a.id) }

func (a *spawnAttempt) run(spawn actor.SpawnFunc, props *actor.Props, parent actor.SpawnerContext) (pid *actor.PID, err error) {
	ap, id := a.owner, a.id
	if props, err = a.addHooks(props); err != nil {
		return nil, err
	}
	ap.self.mu.Lock()
	ap.spawning.push(&a.at, a)
	ap.self.mu.Unlock()
	defer func() {
		ap.self.mu.Lock()
		ap.spawning.remove(&a.at)
		ap.self.mu.Unlock()
		if failure := a.failure.Load(); failure != nil {
			if recover() == nil && pid != nil { // a router that couldn't create its routees
				ap.process(pid).Stop(pid)
			}
			pid, err = nil, *failure
		}
	}()
	if pid, err = spawn(ap.actors, id, props, parent); err == nil && id == ap.id && ap.mailbox == nil {
		if err := ap.checkRouting(); err != nil {
			a.failure.CompareAndSwap(nil, &err)
		}
	}
	return pid, err
}

// refuse makes the spawn of self fail with err. It panics, because a hook has no other way out of a
// spawn. [spawnAttempt.run] recovers.
func (a *spawnAttempt) refuse(self *actor.PID, err error) {
	a.failure.CompareAndSwap(nil, &err)
	a.owner.actors.ProcessRegistry.Remove(self)
	panic(err)
}

// addHooks returns a copy of the original props with our changes. Whether an actor is persistent is
// not known until its producer function has created it, so every actor gets all hooks.
func (a *spawnAttempt) addHooks(original *actor.Props) (*actor.Props, error) {
	props := *original
	newMailbox, err := mailboxOf(&props)
	if err != nil {
		return nil, err
	}
	onInit, err := privatePointer[[]func(actor.Context)](&props, "onInit")
	if err != nil {
		return nil, err
	}
	middleware, err := privatePointer[[]actor.SpawnMiddleware](&props, "spawnMiddleware")
	if err != nil {
		return nil, err
	}
	ownHooks := *onInit
	*onInit = []func(actor.Context){func(c actor.Context) { a.initActor(c, ownHooks) }}
	*middleware = slices.Clip(*middleware) // or Configure would append to the original's array
	return props.Configure(actor.WithSpawnMiddleware(a.spawnChild), actor.WithMailbox(func() actor.Mailbox {
		return &actorMailbox{Mailbox: newMailbox(), owner: a.owner, attempt: a}
	})), nil
}

// initActor runs when an actor has been produced, before its first message. ownHooks are the
// actor's OnInit hooks. They may make Proto.Actor apply the context decorators, so they run after
// ours has been added. They may also panic, so they run before the journal is reserved.
func (a *spawnAttempt) initActor(c actor.Context, ownHooks []func(actor.Context)) {
	writer, err := a.owner.preparePersistent(c, a.hasGenerated(c.Self().Id))
	if err != nil {
		a.refuse(c.Self(), err)
	}
	for _, hook := range ownHooks {
		hook(c)
	}
	if writer == nil {
		return
	}
	if err := writer.reserve(); err != nil {
		a.refuse(c.Self(), err)
	}
}
