package actors

import (
	"slices"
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
	props, attempt := *ap.props, &spawnAttempt{owner: ap}
	props.Configure(actor.WithGuardian(nil))
	if ap.pid, err = attempt.run(propsSpawner(), ap.id, &props, spawner{actor.NewRootContext(ap.actors, nil), attempt}); err == nil {
		ap.target = ap.process(ap.pid)
	}
	return err
}

// spawnChild is the spawn middleware of the actor and its descendants.
func (ap *actorProcess) spawnChild(next actor.SpawnFunc) actor.SpawnFunc {
	return func(_ *actor.ActorSystem, id string, props *actor.Props, parent actor.SpawnerContext) (*actor.PID, error) {
		return (&spawnAttempt{owner: ap}).run(next, id, props, parent)
	}
}

// propsSpawner returns a function that spawns an actor with the spawn function of its props.
// Proto.Actor exposes that spawn function only to middleware.
func propsSpawner() (spawn actor.SpawnFunc) {
	new(actor.Props).Configure(actor.WithSpawnMiddleware(func(next actor.SpawnFunc) actor.SpawnFunc {
		spawn = next
		return next
	}))
	return spawn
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
	// failure is set if the spawn must fail.
	failure atomic.Pointer[error]
}

func (a *spawnAttempt) run(spawn actor.SpawnFunc, id string, props *actor.Props, parent actor.SpawnerContext) (pid *actor.PID, err error) {
	ap := a.owner
	if props, err = a.addHooks(props); err != nil {
		return nil, err
	}
	ap.spawning.Store(id, a)
	defer func() {
		ap.spawning.Delete(id)
		if failure := a.failure.Load(); failure != nil {
			if recover() == nil && pid != nil { // a router that couldn't create its routees
				ap.process(pid).Stop(pid)
			}
			pid, err = nil, *failure
		}
	}()
	if pid, err = spawn(ap.actors, id, props, parent); err == nil && id == ap.id {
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
	return props.Configure(actor.WithSpawnMiddleware(a.owner.spawnChild), actor.WithMailbox(func() actor.Mailbox {
		return &actorMailbox{Mailbox: newMailbox(), owner: a.owner, attempt: a}
	})), nil
}

// initActor runs when an actor has been produced, before its first message. ownHooks are the
// actor's OnInit hooks. They may make Proto.Actor apply the context decorators, so they run after
// ours has been added. They may also panic, so they run before the journal is reserved.
func (a *spawnAttempt) initActor(c actor.Context, ownHooks []func(actor.Context)) {
	writer, err := a.owner.preparePersistent(c)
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
